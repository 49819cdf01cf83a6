-- The transactional outbox. Requires Postgres 13 or later. Running this file again changes nothing.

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

CREATE INDEX IF NOT EXISTS idem_outbox_due ON idem_outbox (retry_at, id);
