-- What idem needs in your database. Take it over as a migration: nothing is created at run time. Running it
-- again changes nothing.

CREATE TABLE IF NOT EXISTS idem_records (
    -- "C": an upgrade of the system can't change its order, and so can't break the index.
    identity   text COLLATE "C" PRIMARY KEY,
    record     bytea NOT NULL,
    expires_at timestamptz NOT NULL
);
CREATE INDEX IF NOT EXISTS idem_records_expiry ON idem_records (expires_at);

-- Takes the turn of this identity until the transaction ends, and tells what is known. In this order: what another
-- transaction committed before it gave back the turn is seen. Without the setting, a plan that was made while the table was
-- empty would read all of it on every call.
CREATE OR REPLACE FUNCTION idem_claim(wanted text, OUT record bytea, OUT life bigint, OUT turn boolean)
LANGUAGE plpgsql SET enable_seqscan = off AS $$
BEGIN
    turn := pg_try_advisory_xact_lock(hashtextextended(wanted, 0));
    SELECT known.record, extract(epoch FROM known.expires_at - clock_timestamp()) * 1000 INTO record, life
    FROM idem_records AS known WHERE known.identity = wanted;
END $$;

-- Deletes the expired records, a batch in each transaction. Call it every hour or so: CALL idem_sweep()
CREATE OR REPLACE PROCEDURE idem_sweep()
LANGUAGE plpgsql AS $$
BEGIN
    LOOP
        DELETE FROM idem_records WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM idem_records WHERE expires_at < now()
            ORDER BY expires_at LIMIT 10000 FOR UPDATE SKIP LOCKED));
        EXIT WHEN NOT FOUND;
        COMMIT;
    END LOOP;
END $$;

-- The latest version of a thing that has no row of its own to keep it in.
CREATE TABLE IF NOT EXISTS idem_versions (
    thing   text COLLATE "C" PRIMARY KEY,
    version bigint NOT NULL
);

-- Whether this version is newer than all before it. Ask first in the transaction of the effect: another transaction that asks
-- for the same thing waits for this one to end.
CREATE OR REPLACE FUNCTION idem_advance(thing text, version bigint) RETURNS boolean
LANGUAGE sql AS $$
    WITH advanced AS (
        INSERT INTO idem_versions VALUES ($1, $2)
        ON CONFLICT ON CONSTRAINT idem_versions_pkey DO UPDATE SET version = excluded.version
        WHERE idem_versions.version < excluded.version
        RETURNING true)
    SELECT EXISTS (SELECT FROM advanced)
$$;
