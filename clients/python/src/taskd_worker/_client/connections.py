"""The idle connections of a client."""

from __future__ import annotations

import os
import time
from typing import NamedTuple

from .._endpoints import Endpoint
from .http import Connection, Response

# Nodes close connections that have been idle for 75 s.
_IDLE_SECONDS_MAX = 60.0


class Try(NamedTuple):
    """A finished try of a request."""

    endpoint: Endpoint
    connection: Connection | None
    """None if connecting has failed."""
    outcome: Response | OSError


class Connections:
    """A pool without locks, because a lock that is held during `fork` would never be released in the child.

    List and dictionary operations are atomic, and a race between them at worst opens another connection.
    """

    def __init__(self, idle_max: int) -> None:
        self._idle_max = idle_max
        self._idle: dict[Endpoint, list[Connection]] = {}
        self._pid = os.getpid()

    def take(self, endpoint: Endpoint) -> Connection | None:
        pid = os.getpid()
        if pid != self._pid:
            # The parent process still uses the inherited connections.
            self._idle = {}
            self._pid = pid
        idle = self._idle.get(endpoint, [])
        while True:
            try:
                connection = idle.pop()
            except IndexError:
                return None
            # A request that is sent only once must not use a connection that a proxy has closed.
            if time.monotonic() - connection.idle_since < _IDLE_SECONDS_MAX and connection.is_quiet():
                return connection
            connection.close()

    def release(self, connection: Connection, is_complete: bool) -> None:
        idle = self._idle.setdefault(connection.endpoint, [])
        if is_complete and connection.reusable and len(idle) < self._idle_max:
            connection.idle_since = time.monotonic()
            idle.append(connection)
        else:
            connection.close()

    def discard(self) -> None:
        self._idle = {}
