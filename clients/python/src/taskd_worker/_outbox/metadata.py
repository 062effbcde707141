"""Describes the tables of the outbox to SQLAlchemy, and thereby to Alembic.

`test_outbox_python.py` checks that PostgreSQL gets the same tables from this description as from the SQL.
"""

from __future__ import annotations

import importlib
from typing import Any

_STORAGE = {
    "fillfactor": 90,
    "autovacuum_vacuum_scale_factor": 0.01,
    "autovacuum_vacuum_threshold": 10000,
    "vacuum_index_cleanup": "on",
}


def define_tables(metadata: Any, schema: str | None) -> Any:
    """Adds the tables to `metadata` unless it has them, and returns `taskd_outbox`."""
    key = f"{schema}.taskd_outbox" if schema else "taskd_outbox"
    if key not in metadata.tables:
        sa = importlib.import_module("sqlalchemy")
        # The statements of the outbox ignore a default schema of the metadata.
        _define_outbox(sa, metadata, schema or sa.BLANK_SCHEMA)
        _define_lease(sa, metadata, schema or sa.BLANK_SCHEMA)
    return metadata.tables[key]


def _define_outbox(sa: Any, metadata: Any, schema: object) -> None:
    name = sa.Text(collation="C").with_variant(sa.Text(), "sqlite")
    sa.Table(
        "taskd_outbox",
        metadata,
        sa.Column("id", name),
        sa.Column("kind", name, nullable=False),
        sa.Column("priority", sa.Integer, nullable=False),
        sa.Column("lane", name, nullable=False),
        sa.Column("state", name, nullable=False),
        sa.Column("due_at", _time(sa), nullable=False),
        sa.Column("attempted_at", _time(sa)),
        sa.Column("done_at", _time(sa)),
        sa.Column("task_id", sa.Text),
        sa.Column("error", sa.Text),
        sa.Column("document", sa.Text, nullable=False),
        sa.PrimaryKeyConstraint("id", name="taskd_outbox_pkey"),
        _check(sa, "taskd_outbox_id_check", "id ~ '^[0-9a-f]+$' AND length(id) = 32"),
        _check(sa, "taskd_outbox_kind_check", "kind ~ '^[A-Za-z0-9._-]+$' AND length(kind) <= 64"),
        _index(sa, "taskd_outbox_lanes", "kind", "priority", "lane", "due_at", where="state = 'ready'"),
        _index(sa, "taskd_outbox_states", "state", sa.text("coalesce(done_at, due_at)")),
        _index(sa, "taskd_outbox_due", "kind", "priority", "due_at", where="state = 'scheduled'"),
        schema=schema,
        **_storage(sa),
    )


def _define_lease(sa: Any, metadata: Any, schema: object) -> None:
    sa.Table(
        "taskd_outbox_lease",
        metadata,
        sa.Column("id", sa.Integer, autoincrement=False),
        sa.Column("holder", sa.Text, nullable=False),
        sa.Column("expires_at", _time(sa), nullable=False),
        sa.Column("checks", sa.BigInteger, nullable=False),
        sa.Column("problem", sa.Text),
        sa.PrimaryKeyConstraint("id", name="taskd_outbox_lease_pkey"),
        _check(sa, "taskd_outbox_lease_id_check", "id = 1"),
        schema=schema,
    )


def _time(sa: Any) -> Any:
    return sa.DateTime(timezone=True).with_variant(sa.REAL(), "sqlite")


def _check(sa: Any, name: str, condition: str) -> Any:
    # `conv` exempts a name from the naming convention of the metadata.
    return sa.CheckConstraint(condition, name=sa.schema.conv(name)).ddl_if(dialect="postgresql")


def _index(sa: Any, name: str, *columns: object, where: str | None = None) -> Any:
    options = {"postgresql_where": sa.text(where), "sqlite_where": sa.text(where)} if where else {}
    return sa.Index(sa.schema.conv(name), *columns, **options)


def _storage(sa: Any) -> dict[str, object]:
    """Returns the storage parameters, if this version of SQLAlchemy can express them."""
    arguments = dict(importlib.import_module("sqlalchemy.dialects.postgresql").dialect.construct_arguments)
    return {"postgresql_with": _STORAGE} if "with" in arguments[sa.Table] else {}
