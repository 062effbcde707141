"""Transactional enqueue: tasks are rows in the application's database until a relay submits them."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar

from .._graph import Step
from .._handle import Handle
from .._submit import Call
from .._transport import Request, reject_in_workflow
from . import insertion
from .database import Database, connector
from .routing import Router
from .sql import Statements
from .table import Table

if TYPE_CHECKING:
    from .._app import App

R = TypeVar("R")

WINDOW = 10_000


class Outbox:
    """A table of tasks that exist only if the transaction that added them commits.

    `connect` is the URL of the database, or a function that returns a new psycopg or sqlite3 connection.
    Relays and handles use it. Rows stay in the table while `window` tasks of their kind are waiting.
    """

    __module__ = "taskd_worker"

    def __init__(self, app: App, connect: str | Callable[[], Any], *, window: int = WINDOW) -> None:
        if not isinstance(connect, str) and not callable(connect):
            raise TypeError(f"expected a database URL or a function, but got {type(connect).__qualname__}")
        if isinstance(window, bool) or not isinstance(window, int) or window < 1:
            raise ValueError(f"invalid window {window!r:.80}: expected a positive integer")
        if app._outbox:
            raise ValueError(f"the app {app.name} already has an outbox")
        self._app = app
        self._window = window
        self._table = Table(Database(connector(connect) if isinstance(connect, str) else connect), Statements())
        app._outbox = self
        app._client.router = Router(self._table, app._client)

    def add(self, connection: Any, step: Step[R], /) -> Handle[R]:
        """Inserts a task or a workflow in the transaction of `connection`, without contacting the cluster.

        `connection` is a psycopg, sqlite3 or Django connection, or a SQLAlchemy session or connection.
        """
        if insertion.is_async(connection):
            raise TypeError("the connection is async: use `await outbox.aadd(...)`")
        return self._add(connection, _call_of(step))[0]

    async def aadd(self, connection: Any, step: Step[R], /) -> Handle[R]:
        """The variant of `add` for the async connections and sessions of psycopg and SQLAlchemy."""
        if not insertion.is_async(connection) and self._app._transport is self._app._client:
            raise TypeError(
                f"expected an async connection or session, but got {type(connection).__qualname__}"
            )
        handle, inserted = self._add(connection, _call_of(step))
        if inserted is not None:
            await inserted
        return handle

    def create_table(self) -> None:
        """Creates the outbox's tables, unless they exist. Raises `RequestError`."""
        if self._app._transport is self._app._client:
            self._table.create()
            self._table.database.disconnect()

    def _add(self, connection: Any, call: Call) -> tuple[Handle[Any], Any]:
        """Returns the handle, and the driver's result."""
        reject_in_workflow()
        row, transport = insertion.row_of(call), self._app._transport
        if transport is self._app._client:
            return Handle(transport, row["id"], False, call.decode_result), insertion.insert(self._table.statements, connection, row)
        # In test mode, the task must not run yet, because the caller's transaction is still open.
        id = transport.defer(Request("PUT", f"/v1/tasks/{row['id']}", row["document"].encode()))["id"]
        return Handle(transport, id, id != row["id"], call.decode_result), None


def _call_of(step: object) -> Call:
    if (call := Step._single(step)) is None:
        raise TypeError("an outbox accepts a single task.step(...), but no chain, group or pipe")
    return call
