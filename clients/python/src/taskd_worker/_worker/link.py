"""The supervisor's connections to the cluster. No method blocks."""

from __future__ import annotations

import functools
import math
import queue
import selectors
import socket
import threading
from collections.abc import Callable, Sequence

from .._client.backoff import Backoff
from .._client.http import Connection, Response
from .._endpoints import Endpoint

# One connection waits for work, and another one interrupts it. The third covers a late 409. This
# bound applies to each node.
_IDLE_MAX = 3

# Bounds the superseded requests whose responses are still outstanding.
_SUPERSEDED_MAX = 8

# Bounds the threads that are stuck in name resolution, which has no timeout.
_CONNECTING_MAX = 8

_BACKOFF_SECONDS_MIN = 0.05
_BACKOFF_SECONDS_MAX = 1.0


class Link:
    """Sends sync requests, and delivers only the outcome of the latest one."""

    def __init__(
        self,
        selector: selectors.BaseSelector,
        endpoints: Sequence[Endpoint],
        wake: Callable[[], None],
        deliver: Callable[[Endpoint, Response | OSError], None],
        on_superseded: Callable[[Response], None] | None = None,
    ) -> None:
        self.timeout = 5.0
        """The time allowed for a connection or a response, in addition to a request's own wait."""
        self._selector = selector
        self._endpoints = list(endpoints)
        self._wake = wake
        self._deliver = deliver
        self._on_superseded = on_superseded
        self._idle: list[Connection] = []
        self._current: Connection | None = None
        self._deadlines: dict[Connection, float] = {}
        self._connected: queue.SimpleQueue[tuple[int, Endpoint, socket.socket | OSError]] = (
            queue.SimpleQueue()
        )
        self._connect_number = 0
        self._connect_deadline = math.inf
        self._connecting = 0
        self._failures = 0
        self._backoff = Backoff(_BACKOFF_SECONDS_MIN, _BACKOFF_SECONDS_MAX)
        self._retry_at = 0.0

    def prepare(self, now: float) -> bool:
        """Returns true if `send` can be called. Otherwise, connects in the background."""
        if now < self._retry_at:
            return False
        is_ready = bool(self._idle_to(self._endpoints[0]))
        if not is_ready and self._connect_deadline == math.inf:
            self._connect_number += 1
            self._connect_deadline = now + self.timeout
            if self._connecting < _CONNECTING_MAX:
                self._connecting += 1
                arguments = (self._connect_number, self._endpoints[0])
                threading.Thread(target=self._connect, args=arguments, name="connect", daemon=True).start()
        return is_ready

    def send(self, path: str, body: bytes, wait: float, now: float) -> None:
        """Sends a request, which supersedes the current one."""
        if len(self._deadlines) > _SUPERSEDED_MAX:
            self._close(next(iter(self._deadlines)))
        connection = self._current = self._idle_to(self._endpoints[0])[-1]
        self._idle.remove(connection)
        self._deadlines[connection] = now + wait + self.timeout
        connection.send("POST", path, body)
        if connection.wants_write:
            self._watch(connection)

    def succeeded(self) -> None:
        self._failures = 0
        self._backoff.reset()

    def back_off(self, now: float, status: int | None) -> None:
        """Delays the next request after a failure, and sends it to the next node."""
        failed = self._endpoints.pop(0)
        self._endpoints.append(failed)
        # A response proves that the connection works. However, a single address may be a load balancer, at
        # which only a new connection leads away from a node that has lost the leader.
        if status is None or (status >= 500 and len(self._endpoints) == 1):
            for connection in self._idle_to(failed):
                self._close(connection)
        self._failures += 1
        if not self._failures % len(self._endpoints):
            self._retry_at = now + self._backoff.next_delay(self.timeout / 4)

    def advance(self, now: float) -> None:
        """Accepts new connections and enforces timeouts."""
        while not self._connected.empty():
            number, endpoint, result = self._connected.get()
            self._connecting -= 1
            is_wanted = number == self._connect_number and self._connect_deadline != math.inf
            if is_wanted:
                self._connect_deadline = math.inf
            if isinstance(result, OSError):
                if is_wanted:
                    self._fail_to_connect(endpoint, result)
            elif len(self._idle_to(endpoint)) < _IDLE_MAX:
                connection = Connection(endpoint, result)
                callback = functools.partial(self._on_event, connection)
                self._selector.register(result, selectors.EVENT_READ, callback)
                self._idle.append(connection)
            else:
                result.close()
        if now >= self._connect_deadline:
            self._connect_deadline = math.inf
            self._fail_to_connect(self._endpoints[0], TimeoutError("timed out while connecting"))
        for connection in [other for other, deadline in self._deadlines.items() if now >= deadline]:
            self._fail(connection, TimeoutError("timed out"))

    def deadline(self, now: float) -> float:
        """Returns the next time at which `advance` or `prepare` has something to do."""
        retry_at = self._retry_at if self._retry_at > now else math.inf
        return min(retry_at, self._connect_deadline, *self._deadlines.values())

    def close(self) -> None:
        for connection in [*self._idle, *self._deadlines]:
            self._close(connection)

    def _idle_to(self, endpoint: Endpoint) -> list[Connection]:
        return [connection for connection in self._idle if connection.endpoint is endpoint]

    def _connect(self, number: int, endpoint: Endpoint) -> None:
        try:
            self._connected.put((number, endpoint, endpoint.connect(self.timeout)))
        except OSError as error:
            self._connected.put((number, endpoint, error))
        self._wake()

    def _fail_to_connect(self, endpoint: Endpoint, error: OSError) -> None:
        # The next request may go to another node, so the waiting one is abandoned as well.
        self._current = None
        self._deliver(endpoint, error)

    def _on_event(self, connection: Connection, _: int) -> None:
        if connection not in self._deadlines:
            self._on_idle_event(connection)
            return
        was_writing = connection.wants_write
        try:
            response = connection.advance()
        except OSError as error:
            self._fail(connection, error)
            return
        if connection.wants_write != was_writing:
            self._watch(connection)
        if response is None:
            return
        is_current = connection is self._current
        if connection.reusable and len(self._idle_to(connection.endpoint)) < _IDLE_MAX:
            del self._deadlines[connection]
            self._idle.append(connection)
        else:
            self._close(connection)
        if is_current:
            self._current = None
            self._deliver(connection.endpoint, response)
        elif self._on_superseded:
            self._on_superseded(response)

    def _on_idle_event(self, connection: Connection) -> None:
        # TLS session tickets also make an idle connection readable.
        if connection in self._idle and not connection.is_quiet():
            self._close(connection)

    def _fail(self, connection: Connection, error: OSError) -> None:
        is_current = connection is self._current
        self._close(connection)
        if is_current:
            self._deliver(connection.endpoint, error)

    def _watch(self, connection: Connection) -> None:
        events = selectors.EVENT_WRITE if connection.wants_write else selectors.EVENT_READ
        self._selector.modify(connection.socket, events, self._selector.get_key(connection.socket).data)

    def _close(self, connection: Connection) -> None:
        self._selector.unregister(connection.socket)
        connection.close()
        self._deadlines.pop(connection, None)
        if connection in self._idle:
            self._idle.remove(connection)
        if connection is self._current:
            self._current = None
