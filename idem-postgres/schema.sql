-- idem's tables and routines, for Postgres 14 or later. This script installs or upgrades them in the first schema of the
-- search_path. It is safe to run repeatedly, concurrently and under load.
DO $install$
DECLARE
    prefix text := quote_ident(current_schema()) || '.';
BEGIN
    -- Serialize installers. The first number is "idem" in ASCII.
    PERFORM pg_advisory_xact_lock(1768187245, hashtext(prefix));

    -- Check before each CREATE: even with IF NOT EXISTS, it needs privileges and can wait for a table lock.
    IF to_regclass(prefix || 'idem_records') IS NULL THEN
        CREATE TABLE IF NOT EXISTS idem_records (
            -- The "C" collation keeps the index valid across operating system upgrades.
            identity   text COLLATE "C" PRIMARY KEY,
            record     bytea NOT NULL,
            expires_at timestamptz NOT NULL
        );
    END IF;
    IF to_regclass(prefix || 'idem_records_expiry') IS NULL THEN
        CREATE INDEX IF NOT EXISTS idem_records_expiry ON idem_records (expires_at);
    END IF;
    IF to_regclass(prefix || 'idem_versions') IS NULL THEN
        CREATE TABLE IF NOT EXISTS idem_versions (
            thing   text COLLATE "C" PRIMARY KEY,
            version bigint NOT NULL
        );
    END IF;

    -- The version is part of idem_claim's source, so it disappears if schema 1's script replaces the routines.
    IF substring(pg_get_functiondef(to_regproc(prefix || 'idem_claim')) FROM 'idem schema ([0-9]+)')::int >= 2
        AND (SELECT count(to_regproc(prefix || name)) = 3 FROM unnest('{idem_swap,idem_sweep,idem_advance}'::text[]) AS name)
    THEN
        RETURN;
    END IF;

    -- Tries to lock an identity until the transaction ends, and reads its record. Locking first makes the previous holder's
    -- commit visible. Disabling sequential scans keeps a plan that was cached for an empty table from reading a full one.
    CREATE OR REPLACE FUNCTION idem_claim(wanted text, OUT record bytea, OUT life bigint, OUT turn boolean)
    LANGUAGE plpgsql SET enable_seqscan = off AS $$
    DECLARE
        version CONSTANT text := 'idem schema 2';
    BEGIN
        turn := pg_try_advisory_xact_lock(hashtextextended(wanted, 'idem_records'::regclass::oid::bigint));
        SELECT known.record, extract(epoch FROM known.expires_at - clock_timestamp()) * 1000 INTO record, life
        FROM idem_records AS known WHERE known.identity = wanted;
    END $$;

    -- The compare-and-swap of PostgresStore. Arguments: identity, expected row, action, new record, TTL in milliseconds.
    CREATE OR REPLACE FUNCTION idem_swap(bytea, bytea, bytea, bytea, bytea) RETURNS SETOF bytea
    LANGUAGE plpgsql SET enable_seqscan = off SET plan_cache_mode = force_generic_plan SET lock_timeout = '100ms' AS $$
    BEGIN
        RETURN QUERY
        WITH seen AS (
            SELECT xidsend(xmin) || int8send((extract(epoch FROM expires_at - clock_timestamp()) * 1000)::bigint) || record AS state
            FROM idem_records WHERE identity = convert_from($1, 'UTF8')
        ), gate AS (
            SELECT CASE WHEN current_setting('synchronous_commit') = 'off' THEN set_config('synchronous_commit', 'on', true) END,
                clock_timestamp() + encode($5, 'escape')::bigint * interval '1 millisecond' AS expiry,
                CASE WHEN $3 <> 'claim' OR ($2 = '' AND EXISTS (SELECT FROM seen)) THEN true ELSE (
                    SELECT bool_and(pg_try_advisory_xact_lock_shared(hashtextextended(convert_from($1, 'UTF8'), seed)))
                    FROM unnest(ARRAY[0, 'idem_records'::regclass::oid::bigint]) AS seed
                ) END AS free
        ), inserted AS (
            INSERT INTO idem_records (identity, record, expires_at) SELECT convert_from($1, 'UTF8'), $4, expiry FROM gate
            WHERE free AND $3 IN ('claim', 'put') AND $2 = '' AND NOT EXISTS (SELECT FROM seen)
            ON CONFLICT DO NOTHING RETURNING 1
        ), updated AS (
            UPDATE idem_records SET record = coalesce(nullif($4, ''), record), expires_at = (SELECT expiry FROM gate)
            WHERE (SELECT free FROM gate) AND $3 IN ('claim', 'put') AND $2 <> '' AND identity = convert_from($1, 'UTF8')
                AND (xidsend(xmin) = $2 OR (record = $2 AND expires_at > clock_timestamp()))
            RETURNING 1
        ), deleted AS (
            DELETE FROM idem_records WHERE $3 = 'delete' AND identity = convert_from($1, 'UTF8') AND xidsend(xmin) = $2
            RETURNING 1
        )
        SELECT boolsend(EXISTS (TABLE inserted UNION ALL TABLE updated UNION ALL TABLE deleted)) || boolsend(free)
            || coalesce((TABLE seen), '') FROM gate;
    END $$;

    -- Deletes the records that had expired when it started, one batch per transaction.
    CREATE OR REPLACE PROCEDURE idem_sweep()
    LANGUAGE plpgsql AS $$
    DECLARE
        cutoff CONSTANT timestamptz := clock_timestamp();
    BEGIN
        LOOP
            COMMIT;
            SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
            DELETE FROM idem_records WHERE identity = ANY (ARRAY(
                SELECT identity FROM idem_records WHERE expires_at < cutoff
                ORDER BY expires_at LIMIT 10000 FOR UPDATE SKIP LOCKED));
            EXIT WHEN NOT FOUND;
        END LOOP;
    END $$;

    -- Records a version and returns whether it is newer than all earlier ones. Another transaction that passes the same
    -- thing waits until this one ends.
    CREATE OR REPLACE FUNCTION idem_advance(thing text, version bigint) RETURNS boolean
    LANGUAGE sql AS $$
        WITH advanced AS (
            INSERT INTO idem_versions VALUES ($1, $2)
            ON CONFLICT ON CONSTRAINT idem_versions_pkey DO UPDATE SET version = excluded.version
            WHERE idem_versions.version < excluded.version
            RETURNING true)
        SELECT EXISTS (SELECT FROM advanced)
    $$;
END $install$;
