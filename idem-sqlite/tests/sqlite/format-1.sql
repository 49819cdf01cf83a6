-- A store of format 1, with one result that expires in 2255. Never edit this file.
PRAGMA application_id = 1768187245;
PRAGMA user_version = 1;
CREATE TABLE idem_records (
    id INTEGER PRIMARY KEY,
    identity TEXT NOT NULL UNIQUE,
    expires_at INTEGER NOT NULL,
    record BLOB NOT NULL
);
CREATE INDEX idem_records_expiry ON idem_records (expires_at);
INSERT INTO idem_records VALUES (1, 'orders.ship::order-1', 9000000000000,
    CAST('1Cj1--5GBwCWhO---1-any-arguments--------"parcel of order-1"' AS BLOB));
