"""Transactional enqueue: tasks are rows in the application's database until a relay submits them."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, TypeVar

from .. import _trace
from .._client.transport import Request, reject_in_workflow
from .._encoding.references import is_large
from .._graph import Step
from .._handle import Handle
from .._submit import Call
from . import admission, drivers, rows, url
from .database import Database
from .insertion import Inserter
from .metadata import define_tables
from .routing import Router
from .sql import Statements
from .table import Table

if TYPE_CHECKING:
    from .._app import App

R = TypeVar("R")

WINDOW = 10_000


class _Url(Protocol):
    """SQLAlchemy's `URL`."""

    def render_as_string(self, hide_password: bool) -> str: ...


class _Task(NamedTuple):
    """A task that has passed the offline checks."""

    id: str
    call: Call
    document: str
    fields: dict[str, Any]

    def row(self) -> str:
        return rows.encode(self.id, self.call.spec.kind, self.fields, self.document)


class Outbox:
    """A table of tasks that exist only if the transaction that added them commits.

    `connect` is the URL of the database, or a function that returns a new psycopg, psycopg2 or sqlite3
    connection. Relays and handles use it. Rows stay in the table while `window` tasks of their kind are
    waiting for a slot. `schema` is the PostgreSQL schema of the tables; by default, the search path applies.
    """

    __module__ = "taskd_worker"

    def __init__(
        self,
        app: App,
        connect: str | _Url | Callable[[], Any],
        *,
        window: int = WINDOW,
        schema: str | None = None,
    ) -> None:
        if not callable(connect) and not url.is_url(connect):
            raise TypeError(f"expected a database URL or a function, but got {type(connect).__qualname__}")
        if isinstance(window, bool) or not isinstance(window, int) or window < 1:
            raise ValueError(f"invalid window {window!r:.80}: expected a positive integer")
        if app._outbox:
            raise ValueError(f"the app {app.name} already has an outbox")
        statements = Statements(schema)
        name = f"app:{app.name}"
        if callable(connect):
            database = Database(connect, name)
        else:
            location = url.parse(connect)
            name = url.address_of(location) or name
            database = Database(drivers.connector(location), name, url.failover_hosts(location))
        self._app = app
        self._window = window
        self._inserter = Inserter(statements)
        self._table = Table(database, statements)
        app._outbox = self
        app._client.router = Router(self._table, app._client)

    def add(self, connection: Any, step: Step[R], /) -> Handle[R]:
        """Inserts a task or a workflow in the transaction of `connection`, without contacting the cluster.

        `connection` is a psycopg, psycopg2, sqlite3 or Django connection, or a SQLAlchemy session or
        connection. Raises `ValueError` for options that no cluster accepts.
        """
        return self.add_many(connection, [step])[0]

    async def aadd(self, connection: Any, step: Step[R], /) -> Handle[R]:
        """The variant of `add` for the async connections and sessions of psycopg, asyncpg and SQLAlchemy."""
        return (await self.aadd_many(connection, [step]))[0]

    def add_many(self, connection: Any, steps: Iterable[Step[R]], /) -> list[Handle[R]]:
        """Like `add` for each step, but validates all of them first, and inserts them in batches."""
        return self._add(connection, map(_call_of, steps))

    async def aadd_many(self, connection: Any, steps: Iterable[Step[R]], /) -> list[Handle[R]]:
        """The async variant of `add_many`."""
        tasks = _validated(map(_call_of, steps))
        if self._is_testing():
            return self._defer(tasks)
        await self._inserter.ainsert(connection, [task.row() for task in tasks])
        return self._handles(tasks)

    def create_table(self) -> None:
        """Creates the outbox's tables, unless they exist. Raises `RequestError`."""
        if not self._is_testing():
            self._table.create()
            self._table.database.disconnect()

    def define_tables(self, metadata: Any, /) -> Any:
        """Adds the outbox's tables to a `MetaData` of SQLAlchemy, and returns the `Table` of the tasks.

        Alembic and `create_all` then know the tables, and a session chooses its bind for that table.
        """
        self._inserter.table = define_tables(metadata, self._table.statements.schema)
        return self._inserter.table

    def _is_testing(self) -> bool:
        return self._app._transport is not self._app._client

    def _add(self, connection: Any, calls: Iterable[Call]) -> list[Handle[Any]]:
        tasks = _validated(calls)
        if self._is_testing():
            return self._defer(tasks)
        self._inserter.insert(connection, [task.row() for task in tasks])
        return self._handles(tasks)

    def _handles(self, tasks: Sequence[_Task]) -> list[Handle[Any]]:
        return [Handle(self._app._client, task.id, False, task.call.decode_result) for task in tasks]

    def _defer(self, tasks: Sequence[_Task]) -> list[Handle[Any]]:
        """Submits tasks in test mode. They must not run yet, because the caller's transaction is open."""
        transport = self._app._transport
        handles: list[Handle[Any]] = []
        for task in tasks:
            id = transport.defer(Request("PUT", f"/v1/tasks/{task.id}", task.document.encode()))["id"]
            handles.append(Handle(transport, id, id != task.id, task.call.decode_result))
        return handles


def _validated(calls: Iterable[Call]) -> list[_Task]:
    reject_in_workflow()
    traceparent = _trace.outgoing()
    tasks = []
    for call in calls:
        document = f"{{{call.members(traceparent)}}}"
        fields = json.loads(document)
        admission.check(fields)
        if not is_large(fields["payload"]):
            del fields["payload"]
        tasks.append(_Task(os.urandom(16).hex(), call, document, fields))
    return tasks


def _call_of(step: object) -> Call:
    if (call := Step._single(step)) is None:
        raise TypeError("an outbox accepts a single task.step(...), but no chain, group or pipe")
    return call
