"""The tables of the outbox. The TypeScript SDK uses the same ones. See docs/reference/outbox.md."""

from typing import Literal

Dialect = Literal["postgresql", "sqlite"]

_POSTGRESQL = [
    """\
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
)""",
    "CREATE INDEX taskd_outbox_lanes ON taskd_outbox (kind, priority, lane, due_at) WHERE state = 'ready'",
    "CREATE INDEX taskd_outbox_states ON taskd_outbox (state, coalesce(done_at, due_at))",
    "CREATE INDEX taskd_outbox_due ON taskd_outbox (kind, priority, due_at) WHERE state = 'scheduled'",
    """\
CREATE TABLE taskd_outbox_lease (
    id integer PRIMARY KEY CHECK (id = 1),
    holder text NOT NULL,
    expires_at timestamptz NOT NULL,
    checks bigint NOT NULL,
    problem text
)""",
]

# Times are in milliseconds since 1970.
_SQLITE = [
    """\
CREATE TABLE taskd_outbox (
    id text PRIMARY KEY,
    kind text NOT NULL,
    priority integer NOT NULL,
    lane text NOT NULL,
    state text NOT NULL,
    due_at real NOT NULL,
    attempted_at real,
    done_at real,
    task_id text,
    error text,
    document text NOT NULL
)""",
    *_POSTGRESQL[1:3],
]

STATEMENTS: dict[Dialect, list[str]] = {"postgresql": _POSTGRESQL, "sqlite": _SQLITE}

# The parts of statements that differ. `ms` is the unit of time arithmetic, and `pairs` expands a JSON object.
FRAGMENTS: dict[Dialect, dict[str, str]] = {
    "postgresql": {
        "now": "statement_timestamp()",
        "epoch": "timestamptz 'epoch'",
        "ms": "interval '1 millisecond'",
        "in_ms": "1000 * extract(epoch FROM",
        "greatest": "greatest",
        "bytes": "octet_length",
        "pairs": "json_each_text",
        "skip_locked": "FOR UPDATE OF taskd_outbox SKIP LOCKED",
    },
    "sqlite": {
        "now": "((julianday('now') - 2440587.5) * 86400000)",
        "epoch": "0",
        "ms": "1",
        "in_ms": "(",
        "greatest": "max",
        "bytes": "length",
        "pairs": "json_each",
        "skip_locked": "",
    },
}


def script(dialect: Dialect) -> str:
    return "".join(f"{statement};\n" for statement in STATEMENTS[dialect])
