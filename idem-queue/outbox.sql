-- The transactional outbox, for Postgres 13 or later. This script installs it in the first schema of the search_path.
-- It is safe to run repeatedly, concurrently and under load.
DO $install$
DECLARE
    prefix text := quote_ident(current_schema()) || '.';
    -- Supabase gives these roles every privilege on new tables, and lets clients on the internet assume them.
    api_roles text := (
        SELECT string_agg(name, ', ') FROM unnest('{anon,authenticated}'::text[]) AS name
        WHERE to_regrole(name) IS NOT NULL AND name <> current_user);
BEGIN
    -- Serialize installers. The first number is "idem" in ASCII.
    PERFORM pg_advisory_xact_lock(1768187245, hashtext(prefix));

    -- Check before each CREATE: even with IF NOT EXISTS, it needs privileges and can wait for a table lock.
    IF to_regclass(prefix || 'idem_outbox') IS NULL THEN
        -- A table that the role cannot write to belongs to another service.
        PERFORM FROM unnest((current_schemas(false))[2:]) AS name
        WHERE has_any_column_privilege(to_regclass(quote_ident(name) || '.idem_outbox'), 'INSERT');
        IF FOUND THEN
            RAISE 'a new table %idem_outbox would hide another on the search_path, whose rows would not be published; '
                'put that schema first on the path to keep its table, or take it off to start a new one', prefix;
        END IF;
        CREATE TABLE IF NOT EXISTS idem_outbox (
            id            bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
            -- The stream, topic or routing key.
            destination   text NOT NULL CHECK (octet_length(destination) BETWEEN 1 AND 255),
            -- Consumers deduplicate on this column, because `id` would collide between databases.
            message_id    text NOT NULL DEFAULT gen_random_uuid() CHECK (octet_length(message_id) BETWEEN 1 AND 255),
            key           bytea,
            payload       bytea NOT NULL,
            header_names  text[] NOT NULL DEFAULT '{}' CHECK (array_position(header_names, NULL) IS NULL),
            header_values bytea[] NOT NULL DEFAULT '{}' CHECK (array_position(header_values, NULL) IS NULL),
            created_at    timestamptz NOT NULL DEFAULT clock_timestamp(),
            -- The relay updates these three columns after a failed publish.
            failures      integer NOT NULL DEFAULT 0,
            retry_at      timestamptz NOT NULL DEFAULT '-infinity',
            last_error    text,
            CONSTRAINT idem_outbox_header_pairs CHECK (cardinality(header_names) = cardinality(header_values))
        );
        IF api_roles IS NOT NULL THEN
            EXECUTE format('REVOKE ALL ON idem_outbox, %s FROM %s',
                pg_get_serial_sequence('idem_outbox', 'id'), api_roles);
        END IF;
    END IF;
    IF to_regclass(prefix || 'idem_outbox_due') IS NULL THEN
        CREATE INDEX IF NOT EXISTS idem_outbox_due ON idem_outbox (retry_at, id);
    END IF;
END $install$;
