// The tables of the outbox. The Python SDK uses the same ones. See docs/reference/outbox.md.

export const SCHEMA = `\
CREATE TABLE taskd_outbox (
    id text COLLATE "C" PRIMARY KEY CHECK (id ~ '^[0-9a-f]+$' AND length(id) = 32),
    kind text COLLATE "C" NOT NULL CHECK (kind ~ '^[A-Za-z0-9._-]+$' AND length(kind) <= 64),
    priority integer NOT NULL,
    lane text COLLATE "C" NOT NULL,
    state text COLLATE "C" NOT NULL,
    due_at timestamptz NOT NULL,
    attempted_at timestamptz,
    done_at timestamptz,
    task_id text,
    error text,
    document text NOT NULL
) WITH (
    fillfactor = 90,
    autovacuum_vacuum_scale_factor = 0.01,
    autovacuum_vacuum_threshold = 10000,
    vacuum_index_cleanup = on
);
CREATE INDEX taskd_outbox_lanes ON taskd_outbox (kind, priority, lane, due_at) WHERE state = 'ready';
CREATE INDEX taskd_outbox_states ON taskd_outbox (state, coalesce(done_at, due_at));
CREATE INDEX taskd_outbox_due ON taskd_outbox (kind, priority, due_at) WHERE state = 'scheduled';
CREATE TABLE taskd_outbox_lease (
    id integer PRIMARY KEY CHECK (id = 1),
    holder text NOT NULL,
    expires_at timestamptz NOT NULL,
    checks bigint NOT NULL,
    problem text
);
`;
