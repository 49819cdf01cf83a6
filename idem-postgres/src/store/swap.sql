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
    || coalesce((TABLE seen), '') FROM gate
