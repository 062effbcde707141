"""Runs statements on the outbox's own connections.

Each statement is one message and one transaction. No session state or prepared statement is used, which suits
PgBouncer, and a frozen process cannot hold a lock.
"""

from __future__ import annotations

import os
import re
import socket
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, wait
from contextlib import closing, suppress
from typing import Any

from .._encoding import json as _json
from .._errors import RequestError
from . import drivers, sql

Row = dict[str, Any]
Statement = Mapping[sql.Dialect, str]

TIMEOUT_SECONDS = sql.seconds("statement_ms")

# Bounds the connections of a process, including those that hang.
_CONNECTIONS_MAX = 4

# A connection that a firewall or a failover has dropped costs a whole timeout, so only a busy one is reused.
_IDLE_SECONDS_MAX = 5.0

_SETTINGS = sql.constant("settings")
_USE_INDEXES = sql.constant("use_indexes")

_MISSING_TABLE = re.compile(r'no such table: taskd_outbox|relation "[\w.-]*taskd_outbox\w*" does not exist')


class DatabaseError(RequestError):
    """A statement failed or timed out. It may have taken effect."""


class Database:
    """Can be shared between threads and forked processes."""

    def __init__(self, connect: Callable[[], Any], name: str, failover_hosts: Sequence[str] = ()) -> None:
        self.name = name
        """The address of the database, without credentials. It is exact once a connection has succeeded."""
        self.is_shared = True
        """False for SQLite, whose relays take no lease."""
        self.file: str | None = None
        """The path of a SQLite database, once a connection has succeeded."""
        self.failover_hosts = failover_hosts
        self._connect = connect
        self._reset()

    def run(self, statement: Statement, timeout: float = TIMEOUT_SECONDS, /, **values: object) -> list[Row]:
        """Returns the rows of a statement, which must be safe to repeat. Raises `DatabaseError`.

        A statement with a longer timeout than the default can scan the table.
        """
        if self._pid != os.getpid():
            self._reset()
        deadline, slots, sockets = time.monotonic() + timeout, self._slots, list[socket.socket]()
        future: Future[list[Row]] = Future()

        def work() -> None:
            try:
                future.set_result(self._run(statement, values, deadline, sockets))
            except Exception as error:  # noqa: BLE001 - the application supplies the connection
                future.set_exception(error)
            finally:
                slots.release()

        # Drivers have no timeout for a server that has stopped responding.
        if slots.acquire(timeout=timeout):
            threading.Thread(target=work, name="taskd-outbox", daemon=True).start()
        if not wait([future], max(deadline - time.monotonic(), 0)).done:
            for sock in sockets:
                with suppress(OSError):
                    sock.shutdown(socket.SHUT_RDWR)
            raise DatabaseError(
                f"cannot use the outbox: no response from the database within {timeout:.3g} s"
            )
        if error := future.exception():
            message = " ".join(str(error).partition("\nLINE ")[0].split()) or type(error).__name__
            if _MISSING_TABLE.search(message):
                message += "; create it with a migration or with create_table()"
            raise DatabaseError(f"cannot use the outbox: {_json.shortened(message, 400)}") from error
        return future.result()

    def disconnect(self) -> None:
        while self._pid == os.getpid() and (connection := self._take()):
            connection.close()

    def _reset(self) -> None:
        # The drivers do not close a connection that another process has opened.
        self._idle: list[Any] = []
        self._idle_since = 0.0
        self._slots = threading.Semaphore(_CONNECTIONS_MAX)
        self._pid = os.getpid()

    def _take(self) -> Any:
        with suppress(IndexError):
            return self._idle.pop()

    def _run(
        self,
        statement: Statement,
        values: Mapping[str, object],
        deadline: float,
        sockets: list[socket.socket],
    ) -> list[Row]:
        if time.monotonic() - self._idle_since > _IDLE_SECONDS_MAX:
            self.disconnect()
        if connection := self._take():
            try:
                return self._execute(connection, statement["postgresql"], values, deadline, sockets)
            except Exception as error:
                # The connection may have been closed while it was idle.
                if not drivers.is_disconnection(error):
                    raise
        connection = self._connect()
        # Python can be built without SQLite.
        if (sqlite3 := sys.modules.get("sqlite3")) and isinstance(connection, sqlite3.Connection):
            with closing(connection):
                connection.isolation_level, connection.row_factory = None, sqlite3.Row
                self.is_shared = False
                self.file = file = connection.execute("PRAGMA database_list").fetchone()["file"]
                self.name = os.path.basename(file)
                if (text := statement["sqlite"]).startswith("BEGIN"):
                    connection.executescript(text)
                    return []
                return [dict(row) for row in connection.execute(text, values)]
        drivers.prepare(connection)
        self.name = f"{connection.info.host}:{connection.info.port}/{connection.info.dbname}"
        return self._execute(connection, statement["postgresql"], values, deadline, sockets)

    def _execute(
        self,
        connection: Any,
        text: str,
        values: Mapping[str, object],
        deadline: float,
        sockets: list[socket.socket],
    ) -> list[Row]:
        remaining = deadline - time.monotonic()
        try:
            if remaining <= 0:
                raise TimeoutError
            settings = _SETTINGS.replace(":timeout", str(max(round(remaining * 900), 1)))
            settings += _USE_INDEXES if remaining <= TIMEOUT_SECONDS else ""
            # The duplicate cannot refer to another socket after the driver has closed its own descriptor.
            with socket.socket(fileno=socket.dup(connection.fileno())) as sock:
                sock.setblocking(False)
                sockets.append(sock)
                rows = drivers.query(connection, settings + sql.pyformat(text), values)
        except BaseException:
            connection.close()
            raise
        if self._idle:
            connection.close()
        else:
            self._idle_since = time.monotonic()
            self._idle.append(connection)
        return rows
