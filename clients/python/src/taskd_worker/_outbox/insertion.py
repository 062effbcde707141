"""Inserts a row on the application's connection, and therefore in its transaction."""

from __future__ import annotations

import hashlib
import inspect
import json
import os
import re
import sys
from datetime import datetime
from typing import Any

from .. import _trace
from .._submit import Call
from .schema import FRAGMENTS, Dialect

# A delay counts from the database's time, so the clock of this machine does not matter.
_INSERT = """
    INSERT INTO taskd_outbox (id, kind, priority, lane, state, due_at, document)
    VALUES (:id, :kind, :priority, :lane, :state, {greatest}(
        {now} + CAST(:delay AS double precision) * {ms}, {epoch} + CAST(:at AS double precision) * {ms}
    ), :document)"""

_PARAMETER = re.compile(r":([a-z_]+)")

_EXPECTED = "expected the psycopg, sqlite3, SQLAlchemy or Django connection or session of your transaction"


def row_of(call: Call) -> dict[str, Any]:
    """Returns the parameters of the insertion."""
    document, options = f"{{{call.members(_trace.outgoing())}}}", json.loads(f"{{{call.fields}}}")
    at, delay, fair = options.get("at"), options.get("delay"), options.get("fair")
    return {
        "id": os.urandom(16).hex(),
        "kind": call.spec.kind,
        "priority": options.get("priority", 0),
        # Unlike the key, its hash always fits into the index.
        "lane": hashlib.sha256(fair.encode()).hexdigest()[:16] if fair else "",
        "state": "scheduled" if at or delay else "ready",
        "delay": float(delay.removesuffix("ms")) if delay else 0.0,
        "at": time_ms(at) if at else 0.0,
        "document": document,
    }


def time_ms(text: str) -> float:
    return datetime.fromisoformat(text.replace("Z", "+00:00")).timestamp() * 1000


def is_async(connection: Any) -> bool:
    return inspect.iscoroutinefunction(getattr(connection, "execute", None))


def insert(connection: Any, row: dict[str, Any]) -> Any:
    """Executes the insertion. Returns an awaitable if the connection is async."""
    if _is(connection, "sqlite3", "Connection"):
        return connection.execute(render(_INSERT, "sqlite"), row)
    if _is(connection, "psycopg", "Connection", "AsyncConnection"):
        return connection.execute(pyformat(render(_INSERT, "postgresql")), row)
    if _is(connection, "sqlalchemy.orm", "Session", "scoped_session") or _is(
        connection, "sqlalchemy.ext.asyncio", "AsyncSession", "async_scoped_session"
    ):
        return _with_sqlalchemy(connection, connection.get_bind().dialect.name, row)
    if _is(connection, "sqlalchemy", "Connection") or _is(
        connection, "sqlalchemy.ext.asyncio", "AsyncConnection"
    ):
        return _with_sqlalchemy(connection, connection.dialect.name, row)
    if hasattr(connection, "in_atomic_block"):
        with connection.cursor() as cursor:
            return cursor.execute(pyformat(render(_INSERT, dialect_of(connection.vendor))), row)
    # An engine or a pool would insert the row in a transaction of its own.
    raise TypeError(f"{_EXPECTED}, but got {type(connection).__module__}.{type(connection).__qualname__}")


def dialect_of(name: str) -> Dialect:
    for dialect in FRAGMENTS:
        if dialect == name:
            return dialect
    raise ValueError(f"the outbox requires PostgreSQL or SQLite, but the database is {name}")


def render(statement: str, dialect: Dialect) -> str:
    return statement.format_map(FRAGMENTS[dialect])


def pyformat(statement: str) -> str:
    return _PARAMETER.sub(r"%(\1)s", statement)


def _with_sqlalchemy(connection: Any, name: str, row: dict[str, Any]) -> Any:
    return connection.execute(sys.modules["sqlalchemy"].text(render(_INSERT, dialect_of(name))), row)


def _is(value: object, module: str, *names: str) -> bool:
    """Checks the type without importing a driver that the application does not use."""
    return any(isinstance(value, getattr(sys.modules.get(module), name, ())) for name in names)
