"""Inserts a row on the application's connection, and therefore in its transaction."""

from __future__ import annotations

import inspect
import json
import os
import sys
from typing import Any

from .. import _trace
from .._submit import Call
from . import rows
from .sql import DIALECTS, Dialect, Statements, pyformat

_EXPECTED = "expected the psycopg, sqlite3, SQLAlchemy or Django connection or session of your transaction"


def row_of(call: Call) -> dict[str, Any]:
    """Returns the parameters of the insertion."""
    document, options = f"{{{call.members(_trace.outgoing())}}}", json.loads(f"{{{call.fields}}}")
    id = os.urandom(16).hex()
    return {"id": id, "document": document, "rows": f"[{rows.encode(id, call.spec.kind, options, document)}]"}


def is_async(connection: Any) -> bool:
    return inspect.iscoroutinefunction(getattr(connection, "execute", None))


def insert(statements: Statements, connection: Any, row: dict[str, Any]) -> Any:
    """Executes the insertion. Returns an awaitable if the connection is async."""
    if _is(connection, "sqlite3", "Connection"):
        return connection.execute(statements.text("insert", "sqlite"), row)
    if _is(connection, "psycopg", "Connection", "AsyncConnection"):
        return connection.execute(pyformat(statements.text("insert", "postgresql")), row)
    if _is(connection, "sqlalchemy.orm", "Session", "scoped_session") or _is(
        connection, "sqlalchemy.ext.asyncio", "AsyncSession", "async_scoped_session"
    ):
        return _with_sqlalchemy(statements, connection, connection.get_bind().dialect.name, row)
    if _is(connection, "sqlalchemy", "Connection") or _is(
        connection, "sqlalchemy.ext.asyncio", "AsyncConnection"
    ):
        return _with_sqlalchemy(statements, connection, connection.dialect.name, row)
    if hasattr(connection, "in_atomic_block"):
        with connection.cursor() as cursor:
            return cursor.execute(pyformat(statements.text("insert", dialect_of(connection.vendor))), row)
    # An engine or a pool would insert the row in a transaction of its own.
    raise TypeError(f"{_EXPECTED}, but got {type(connection).__module__}.{type(connection).__qualname__}")


def dialect_of(name: str) -> Dialect:
    for dialect in DIALECTS:
        if dialect == name:
            return dialect
    raise ValueError(f"the outbox requires PostgreSQL or SQLite, but the database is {name}")


def _with_sqlalchemy(statements: Statements, connection: Any, name: str, row: dict[str, Any]) -> Any:
    return connection.execute(sys.modules["sqlalchemy"].text(statements.text("insert", dialect_of(name))), row)


def _is(value: object, module: str, *names: str) -> bool:
    """Checks the type without importing a driver that the application does not use."""
    return any(isinstance(value, getattr(sys.modules.get(module), name, ())) for name in names)
