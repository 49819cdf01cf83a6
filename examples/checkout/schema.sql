-- IF NOT EXISTS can still fail if two instances start at the same time.
SELECT pg_advisory_xact_lock(hashtext('checkout_schema'));

CREATE TABLE IF NOT EXISTS checkout_orders (
    id          text PRIMARY KEY,
    cents       bigint NOT NULL CHECK (cents >= 0),
    payment     text UNIQUE,
    reserved_at timestamptz NOT NULL DEFAULT now(),
    paid_cents  bigint,
    is_mailed   boolean NOT NULL DEFAULT false
);

CREATE INDEX IF NOT EXISTS checkout_orders_unsettled ON checkout_orders (id)
    WHERE payment IS NOT NULL AND NOT is_mailed;

-- A product without a row here cannot be reserved.
CREATE TABLE IF NOT EXISTS checkout_stock (
    product text PRIMARY KEY,
    units   bigint NOT NULL CONSTRAINT in_stock CHECK (units >= 0)
);

INSERT INTO checkout_stock VALUES ('kettle', 100) ON CONFLICT DO NOTHING;

CREATE TABLE IF NOT EXISTS checkout_shipments (
    order_id text PRIMARY KEY REFERENCES checkout_orders
);

CREATE TABLE IF NOT EXISTS checkout_returns (
    payment   text,
    number    integer,
    cents     bigint NOT NULL,
    status    text NOT NULL DEFAULT 'open' CHECK (status IN ('open', 'closed', 'flagged')),
    opened_at timestamptz NOT NULL DEFAULT now(),
    PRIMARY KEY (payment, number)
);

CREATE INDEX IF NOT EXISTS checkout_returns_open ON checkout_returns (opened_at)
    WHERE status = 'open';

-- A copy of the provider's refunds, by the provider's IDs. (payment, number) is not
-- unique, so that a refund that was made twice has two rows.
CREATE TABLE IF NOT EXISTS checkout_refunds (
    id      text PRIMARY KEY,
    payment text NOT NULL,
    number  integer,
    cents   bigint NOT NULL,
    status  text NOT NULL CHECK (status IN ('pending', 'succeeded', 'failed'))
);

CREATE INDEX IF NOT EXISTS checkout_refunds_payment ON checkout_refunds (payment);
