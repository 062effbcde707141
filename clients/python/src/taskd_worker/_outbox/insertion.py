"""Inserts rows on the application's connection, and therefore in its transaction.

The type of a connection selects the library, whichever methods a subclass overrides. The statement returns a
row for each one that it has inserted, which proves that it has run.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Sequence, Sized
from contextlib import closing
from functools import partial
from typing import Any, NoReturn

from . import rows
from .sql import DIALECTS, Dialect, Statements, pyformat

# Executes the statement with one batch of encoded rows, and returns the statement's result.
Execute = Callable[[Any, str], Sized]
AsyncExecute = Callable[[Any, str], Awaitable[Sized]]

_ASYNCIO = "sqlalchemy.ext.asyncio"


class Inserter:
    def __init__(self, statements: Statements) -> None:
        self.table: Any = None
        """SQLAlchemy's description of the table, if the application has defined it."""
        self._statements = statements

    def insert(self, connection: Any, encoded: Sequence[str]) -> None:
        """Raises `TypeError` for an unsuitable connection, and the errors of its library."""
        if self._async_executor(connection):
            raise TypeError("the connection is async: use `await outbox.aadd(...)` or `aadd_many`")
        execute = self._executor(connection) or _reject(connection)
        _confirm(sum(len(execute(connection, batch)) for batch in rows.batches(encoded)), len(encoded))

    async def ainsert(self, connection: Any, encoded: Sequence[str]) -> None:
        """The async variant of `insert`."""
        if self._executor(connection):
            raise TypeError(
                f"expected an async connection or session, but got {_name(connection)}: "
                "use `outbox.add(...)` or `add_many`"
            )
        execute = self._async_executor(connection) or _reject(connection)
        counts = [len(await execute(connection, batch)) for batch in rows.batches(encoded)]
        _confirm(sum(counts), len(encoded))

    def _executor(self, connection: Any) -> Execute | None:
        if _is(connection, "sqlalchemy.orm", "Session", "scoped_session"):
            return self._with_session
        if _is(connection, "sqlalchemy.engine", "Connection"):
            return self._with_sqlalchemy
        if _is(connection, "psycopg", "Connection"):
            return self._with_psycopg
        if _is(connection, "psycopg2.extensions", "connection") and not connection.async_:
            return partial(self._with_cursor, "postgresql")
        if _is(connection, "sqlite3", "Connection"):
            return self._with_sqlite
        # Django's `connection` is a proxy.
        if isinstance(getattr(connection, "in_atomic_block", None), bool):
            return partial(self._with_cursor, dialect_of(connection.vendor))
        return None

    def _async_executor(self, connection: Any) -> AsyncExecute | None:
        if _is(connection, _ASYNCIO, "AsyncSession", "async_scoped_session", "AsyncConnection"):
            return self._with_async_sqlalchemy
        if _is(connection, "psycopg", "AsyncConnection"):
            return self._with_async_psycopg
        if _is(connection, "asyncpg", "Connection"):
            return self._with_asyncpg
        return None

    def _text(self, dialect: Dialect) -> str:
        return self._statements.text("insert_returning", dialect)

    def _with_sqlite(self, connection: Any, batch: str) -> Sized:
        return list(connection.execute(self._text("sqlite"), {"rows": batch}))

    def _with_cursor(self, dialect: Dialect, connection: Any, batch: str) -> Sized:
        with closing(connection.cursor()) as cursor:
            cursor.execute(pyformat(self._text(dialect)), {"rows": batch})
            return list(cursor.fetchall())

    def _with_psycopg(self, connection: Any, batch: str) -> Sized:
        # The connection's own row factory may expect other columns.
        with connection.cursor(row_factory=sys.modules["psycopg.rows"].tuple_row) as cursor:
            cursor.execute(*self._psycopg_arguments(cursor, batch))
            return list(cursor.fetchall())

    async def _with_async_psycopg(self, connection: Any, batch: str) -> Sized:
        async with connection.cursor(row_factory=sys.modules["psycopg.rows"].tuple_row) as cursor:
            await cursor.execute(*self._psycopg_arguments(cursor, batch))
            return list(await cursor.fetchall())

    def _psycopg_arguments(self, cursor: Any, batch: str) -> tuple[str, list[str]]:
        placeholder = "$1" if _is(cursor, "psycopg", "RawCursor", "AsyncRawCursor") else "%s"
        return self._text("postgresql").replace(":rows", placeholder), [batch]

    async def _with_asyncpg(self, connection: Any, batch: str) -> Sized:
        return list(await connection.fetch(self._text("postgresql").replace(":rows", "$1"), batch))

    def _with_sqlalchemy(self, connection: Any, batch: str) -> Sized:
        statement = sys.modules["sqlalchemy"].text(self._text(dialect_of(connection.dialect.name)))
        return list(connection.execute(statement, {"rows": batch}))

    def _with_session(self, session: Any, batch: str) -> Sized:
        if _is(session, "sqlalchemy.orm", "scoped_session"):
            session = session()
        # Unlike `session.execute`, this causes no warning in SQLModel.
        return self._with_sqlalchemy(session.connection(bind_arguments={"bind": self._bind(session)}), batch)

    async def _with_async_sqlalchemy(self, connection: Any, batch: str) -> Sized:
        if _is(connection, _ASYNCIO, "async_scoped_session"):
            connection = connection()
        is_session = _is(connection, _ASYNCIO, "AsyncSession")
        execute = self._with_session if is_session else self._with_sqlalchemy
        return list(await connection.run_sync(execute, batch))

    def _bind(self, session: Any) -> Any:
        """Returns the engine or connection on which the session would insert into the table."""
        sa = sys.modules["sqlalchemy"]
        table = sa.table("taskd_outbox") if self.table is None else self.table
        try:
            return session.get_bind(clause=sa.insert(table))
        except sa.exc.UnboundExecutionError:
            # The attribute is private before SQLAlchemy 2.1.
            binds = getattr(session, "binds", None) or getattr(session, "_Session__binds", {})
            if len(engines := set(binds.values())) == 1:
                return engines.pop()
            raise TypeError(
                "the session has no bind for the outbox: add the table that `outbox.define_tables` returns "
                "to its binds, or pass `session.connection(bind_arguments=...)`"
            ) from None


def dialect_of(name: str) -> Dialect:
    for dialect in DIALECTS:
        if dialect == name:
            return dialect
    raise ValueError(f"the outbox requires PostgreSQL or SQLite, but the database is {name}")


def _confirm(inserted: int, expected: int) -> None:
    if inserted != expected:
        raise RuntimeError(
            f"the database inserted {inserted} of {expected} rows into the outbox: "
            "roll back the transaction, and check the table's triggers"
        )


def _reject(connection: object) -> NoReturn:
    # An engine or a pool would insert the rows in a transaction of its own.
    raise TypeError(
        "expected the psycopg, psycopg2, asyncpg, sqlite3, SQLAlchemy or Django connection or session of "
        f"your transaction, but got {_name(connection)}"
    )


def _name(value: object) -> str:
    return f"{type(value).__module__}.{type(value).__qualname__}"


def _is(value: object, module: str, *names: str) -> bool:
    """Checks the type without importing a library that the application does not use."""
    return any(isinstance(value, getattr(sys.modules.get(module), name, ())) for name in names)
