CREATE TABLE orders (
    id text PRIMARY KEY,
    email text NOT NULL,
    cents bigint NOT NULL,
    paid boolean NOT NULL DEFAULT false,
    UNIQUE (id, cents)
);

-- The foreign keys below include the total, so it cannot change once an order is pending or credited.

-- The seller's balance is the sum of these rows.
CREATE TABLE credits (
    order_id text NOT NULL,
    cents bigint NOT NULL,
    FOREIGN KEY (order_id, cents) REFERENCES orders (id, cents)
);
CREATE INDEX ON credits (order_id);

-- One row for each try to pay, until the job has seen how that try ended.
CREATE TABLE pending (
    id bigserial PRIMARY KEY,
    order_id text NOT NULL,
    cents bigint NOT NULL,
    created_at timestamptz NOT NULL DEFAULT now(),
    due_at timestamptz NOT NULL DEFAULT now() + '1 minute',
    FOREIGN KEY (order_id, cents) REFERENCES orders (id, cents)
);
CREATE INDEX ON pending (order_id);
CREATE INDEX ON pending (due_at);
