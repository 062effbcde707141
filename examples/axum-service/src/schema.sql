-- These statements form one transaction, and the lock lets several instances start together.
SELECT pg_advisory_xact_lock(1);

CREATE TABLE IF NOT EXISTS orders (
    id bigint PRIMARY KEY,
    cents bigint NOT NULL
);

CREATE TABLE IF NOT EXISTS invoices (
    order_id bigint PRIMARY KEY REFERENCES orders,
    total_cents bigint NOT NULL
);
