-- idem's tables and routines, for Postgres 14 or later. This script installs or upgrades them in the first schema of the
-- search_path. It is safe to run repeatedly, concurrently and under load.
DO $install$
DECLARE
    prefix text := quote_ident(current_schema()) || '.';
    routines oid[];
    version int;
    other_schema text;
    -- Supabase gives these roles every privilege on new tables, and lets clients on the internet assume them.
    api_roles text := (
        SELECT string_agg(name, ', ') FROM unnest('{anon,authenticated}'::text[]) AS name
        WHERE to_regrole(name) IS NOT NULL AND name <> current_user);
BEGIN
    -- Serialize installers. The first number is "idem" in ASCII.
    PERFORM pg_advisory_xact_lock(1768187245, hashtext(prefix));

    -- Check before each CREATE: even with IF NOT EXISTS, it needs privileges and can wait for a table lock.
    IF to_regclass(prefix || 'idem_records') IS NULL THEN
        -- Parse the search_path, because current_schemas() omits a schema on which the role has lost USAGE. A table
        -- that the role cannot write to belongs to another service.
        SELECT quote_ident(nspname) INTO other_schema
        FROM regexp_matches(current_setting('search_path'), '"((?:[^"]|"")*)"|([^[:space:],]+)', 'g') AS path (entry),
            coalesce(replace(entry[1], '""', '"'), lower(entry[2] COLLATE "C")) AS listed,
            pg_namespace JOIN pg_class ON relnamespace = pg_namespace.oid
        WHERE nspname = CASE listed WHEN '$user' THEN current_user ELSE listed::name END AND nspname <> current_schema()
            AND relname = 'idem_records' AND has_any_column_privilege(pg_class.oid, 'INSERT');
        IF FOUND THEN
            RAISE 'a new table %idem_records would take the place of %.idem_records, so duplicates would run again; '
                'to keep those records, put % first on the search_path and check the role''s USAGE on it, or to start '
                'without them, take it off the path', prefix, other_schema, other_schema;
        END IF;
        CREATE TABLE IF NOT EXISTS idem_records (
            -- The "C" collation keeps the index valid across operating system upgrades.
            identity   text COLLATE "C" PRIMARY KEY,
            record     bytea NOT NULL,
            expires_at timestamptz NOT NULL
        );
        IF api_roles IS NOT NULL THEN
            EXECUTE 'REVOKE ALL ON idem_records FROM ' || api_roles;
        END IF;
    END IF;
    IF to_regclass(prefix || 'idem_records_expiry') IS NULL THEN
        CREATE INDEX IF NOT EXISTS idem_records_expiry ON idem_records (expires_at);
    END IF;
    IF to_regclass(prefix || 'idem_versions') IS NULL THEN
        CREATE TABLE IF NOT EXISTS idem_versions (
            thing   text COLLATE "C" PRIMARY KEY,
            version bigint NOT NULL
        );
        IF api_roles IS NOT NULL THEN
            EXECUTE 'REVOKE ALL ON idem_versions FROM ' || api_roles;
        END IF;
    END IF;

    -- The version is part of idem_claim's source, so it disappears if schema 1's script replaces the routines. It counts
    -- only if no routine is missing.
    routines := ARRAY(
        SELECT to_regproc(prefix || name) FROM unnest('{idem_claim,idem_swap,idem_sweep,idem_advance}'::text[]) AS name);
    IF array_position(routines, NULL) IS NULL THEN
        version := substring(pg_get_functiondef(routines[1]) FROM 'idem schema ([0-9]+)')::int;
    END IF;
    IF version >= 3 THEN
        RETURN;
    END IF;

    -- Replace all routines or none.
    BEGIN
        IF version = 2 THEN
            PERFORM FROM pg_proc WHERE oid = ANY (routines)
                AND (prosecdef OR NOT proconfig <@ '{enable_seqscan=off,plan_cache_mode=force_generic_plan,lock_timeout=100ms}');
            IF FOUND THEN
                RAISE 'an upgrade would remove SECURITY DEFINER or a custom setting from a routine';
            END IF;
        END IF;

        -- Tries to lock an identity until the transaction ends, and reads its record. Locking first makes the previous holder's
        -- commit visible. Disabling sequential scans keeps a plan that was cached for an empty table from reading a full one.
        CREATE OR REPLACE FUNCTION idem_claim(wanted text, OUT record bytea, OUT life bigint, OUT turn boolean)
        LANGUAGE plpgsql SET enable_seqscan = off AS $$
        DECLARE
            version CONSTANT text := 'idem schema 3';
        BEGIN
            turn := pg_try_advisory_xact_lock(hashtextextended(wanted, 'idem_records'::regclass::oid::bigint));
            SELECT known.record, extract(epoch FROM known.expires_at - clock_timestamp()) * 1000 INTO record, life
            FROM idem_records AS known WHERE known.identity = wanted;
        END $$;

        -- The compare-and-swap of PostgresStore. Returns whether it wrote, whether the key was free of open transactions, and
        -- the row as it was before. That row may change before the write, so each write has a condition of its own.
        CREATE OR REPLACE FUNCTION idem_swap(bytea, bytea, bytea, bytea, bytea) RETURNS SETOF bytea
        LANGUAGE plpgsql SET enable_seqscan = off SET plan_cache_mode = force_generic_plan SET lock_timeout = '100ms' AS $$
        DECLARE
            wanted CONSTANT text := convert_from($1, 'UTF8');
            expected ALIAS FOR $2;   -- The row's xmin or its record. Empty if no row is expected.
            action ALIAS FOR $3;     -- 'read', 'delete', 'put' or 'claim'.
            new_record ALIAS FOR $4; -- Empty to change only the TTL.
            ttl_millis ALIAS FOR $5;
            seen bytea;
        BEGIN
            -- Fail wherever a write would, even if this request needs none. The store then leaves a read-only server, and
            -- never starts a call whose result it could not store. Postgres raises the error itself, for empty writes.
            IF action = 'read' OR current_setting('transaction_read_only') = 'on'
                OR NOT has_table_privilege('idem_records'::regclass, 'INSERT')
                OR NOT has_table_privilege('idem_records'::regclass, 'UPDATE')
                OR NOT has_table_privilege('idem_records'::regclass, 'DELETE')
            THEN
                INSERT INTO idem_records (identity, record, expires_at) SELECT '', '', now() WHERE false;
                UPDATE idem_records SET record = '', expires_at = now() WHERE false;
                DELETE FROM idem_records WHERE false;
            END IF;

            SELECT xidsend(xmin) || int8send((date_part('epoch', expires_at - clock_timestamp()) * 1000)::bigint) || record
            INTO seen FROM idem_records WHERE identity = wanted;
            IF action = 'read' OR (FOUND AND expected = '') THEN
                RETURN NEXT boolsend(false) || boolsend(true) || coalesce(seen, '');
                RETURN;
            END IF;

            -- A claim is a put that yields to the lock of idem_claim, in this schema and in schema 1.
            IF action = 'claim' AND NOT (pg_try_advisory_xact_lock_shared(hashtextextended(wanted, 0))
                AND pg_try_advisory_xact_lock_shared(hashtextextended(wanted, 'idem_records'::regclass::oid::bigint)))
            THEN
                RETURN NEXT boolsend(false) || boolsend(false) || coalesce(seen, '');
                RETURN;
            END IF;

            IF current_setting('synchronous_commit') = 'off' THEN
                SET LOCAL synchronous_commit = on;
            END IF;
            IF action = 'delete' THEN
                DELETE FROM idem_records WHERE identity = wanted AND xidsend(xmin) = expected;
            ELSIF expected = '' THEN
                INSERT INTO idem_records (identity, record, expires_at)
                VALUES (wanted, new_record, clock_timestamp() + encode(ttl_millis, 'escape')::bigint * interval '1 millisecond')
                ON CONFLICT DO NOTHING;
            ELSE
                UPDATE idem_records SET record = coalesce(nullif(new_record, ''), record),
                    expires_at = clock_timestamp() + encode(ttl_millis, 'escape')::bigint * interval '1 millisecond'
                WHERE identity = wanted AND (xidsend(xmin) = expected
                    OR (record = expected AND expires_at > clock_timestamp()));
            END IF;
            RETURN NEXT boolsend(FOUND) || boolsend(true) || coalesce(seen, '');
        END $$;

        -- Deletes the records that had expired when it started, one batch per transaction.
        CREATE OR REPLACE PROCEDURE idem_sweep()
        LANGUAGE plpgsql AS $$
        DECLARE
            cutoff CONSTANT timestamptz := clock_timestamp();
            -- Each batch resumes here, because an open snapshot keeps the deleted rows in the index.
            reached timestamptz := '-infinity';
        BEGIN
            WHILE reached IS NOT NULL LOOP
                COMMIT;
                SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
                -- Without statistics, the planner would sort all remaining rows for each batch.
                SET LOCAL enable_sort = off;
                WITH deleted AS (
                    DELETE FROM idem_records WHERE identity = ANY (ARRAY(
                        SELECT identity FROM idem_records WHERE expires_at >= reached AND expires_at < cutoff
                        ORDER BY expires_at LIMIT 10000 FOR UPDATE SKIP LOCKED))
                    RETURNING expires_at)
                SELECT max(expires_at) INTO reached FROM deleted;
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
    EXCEPTION WHEN OTHERS THEN
        -- The routines are unchanged. Schema 2 is only slower, so its upgrade may fail.
        IF version IS DISTINCT FROM 2 THEN
            RAISE;
        END IF;
        RAISE NOTICE 'idem keeps schema 2: %', SQLERRM;
    END;
END $install$;
