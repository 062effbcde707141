"""Sends requests to the cluster over pooled connections, and retries them across nodes."""

from __future__ import annotations

import asyncio
import math
import os
import ssl
import threading
import time
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from functools import partial
from typing import Any, Generic, TypeVar

from .._endpoints import Endpoint, Settings
from .._errors import RequestError
from . import coalescing
from .backoff import Backoff
from .connections import Connections, Try
from .http import Connection, Response
from .polls import Polls
from .reader import PATH, Event, Reader
from .transfers import Transfers
from .transport import Abandoned, Request, Transfer, Transport, Upload

T = TypeVar("T")

# A node that has not responded in this time is skipped. The time doubles whenever all nodes have exceeded it,
# because a timeout closes the connection, and makes a slow node repeat its work.
_RESPONSE_SECONDS_MAX = 5.0

# Large requests get additional time, as if they were sent at this rate.
_BYTES_PER_SECOND_MIN = 512 * 1024

_CONNECT_SECONDS_MAX = 3.0

# The last try of a request gets at least this time, even if the deadline is closer.
_TRY_SECONDS_MIN = 1.0

# Bounds the idle connections to one node, and the concurrent requests of one event loop other than waits.
_CONNECTIONS_MAX = 32

# Bounds the transfers of one event loop. Each occupies a thread of its executor, which has at least five.
_TRANSFERS_MAX = 4

# The interval at which a request checks whether it is abandoned. Abandoning it closes its connection.
_ABANDON_SECONDS = 0.025

# An event loop that cannot watch sockets checks them at an interval that grows between these bounds.
_POLL_SECONDS_MIN = 0.001
_POLL_SECONDS_MAX = 0.05


class Client(Transport):
    """Like its `Connections`, it uses no locks, so that threads and forked processes can share it."""

    def __init__(self, settings: Settings, timeout: float) -> None:
        self.settings = settings
        self.timeout = timeout
        self.router: Transport | None = None
        """Receives all requests, if the app has an outbox."""
        self._endpoints: list[Endpoint] = []
        self._preferred = 0
        self.transfers = Transfers(settings, timeout)
        self._connections = Connections(_CONNECTIONS_MAX)
        # A node counts a connection against the limit for its latest kind of request.
        self._stream_connections = Connections(_CONNECTIONS_MAX)
        self._limits = _PerLoop(partial(asyncio.Semaphore, _CONNECTIONS_MAX))
        self._transfer_limits = _PerLoop(partial(asyncio.Semaphore, _TRANSFERS_MAX))
        self._coalescers = _PerLoop(coalescing.Coalescer)
        self._polls: dict[int, Polls] = {}

    @property
    def direct(self) -> Transport:
        """The transport that bypasses `router`."""
        return _Direct(self)

    def request(self, request: Request) -> dict[str, Any]:
        return self.router.request(request) if self.router else self._request(request)

    async def arequest(self, request: Request) -> dict[str, Any]:
        return await (self.router.arequest(request) if self.router else self._arequest(request))

    def read(self, reader: Reader) -> list[Event]:
        return self._own_polls().read(reader)

    async def aread(self, reader: Reader) -> list[Event]:
        return await self._own_polls().aread(reader)

    def _own_polls(self) -> Polls:
        pid = os.getpid()
        if (polls := self._polls.get(pid)) is None:
            # Threads that race here must agree on one instance, or a reader could join two polls.
            polls = self._polls.setdefault(pid, Polls(self._request, lambda: self.skip(self._endpoint())))
            self._polls = {pid: polls}
        return polls

    def transfer(self, transfer: Transfer) -> str:
        return self._transfer(transfer, threading.Event())

    async def atransfer(self, transfer: Transfer) -> str:
        # The timeout includes the time in the queue, so that an outage fails all transfers together.
        deadline, stop = time.monotonic() + self.timeout, threading.Event()
        async with self._transfer_limits.current():
            try:
                return await asyncio.to_thread(self._transfer, transfer, stop, deadline)
            finally:
                stop.set()

    def _transfer(self, transfer: Transfer, stop: threading.Event, deadline: float | None = None) -> str:
        if isinstance(transfer, Upload):
            text, kind = transfer
            return self.transfers.upload(text, kind=kind, deadline=deadline, is_stopped=stop.is_set)
        deadline = transfer.deadline or deadline
        return self.transfers.download(transfer.reference, deadline=deadline, is_stopped=stop.is_set)

    def _request(self, request: Request) -> dict[str, Any]:
        tries = _Tries(self, request)
        shared = self._share_try(request, tries) if coalescing.is_eligible(request) else None
        if isinstance(shared, dict):
            return shared
        attempt = shared or self._try(request, tries)
        while not isinstance(result := tries.evaluate(*attempt), dict):
            if request.on_retry:
                request.on_retry(_describe(attempt.endpoint, attempt.outcome))
            time.sleep(result)
            if request.is_abandoned and request.is_abandoned():
                raise Abandoned
            attempt = self._try(request, tries)
        return result

    async def _arequest(self, request: Request) -> dict[str, Any]:
        # The timeout includes the time in the queue, so that an outage fails all requests together.
        tries = _Tries(self, request)
        shared = await self._ashare_try(request, tries) if coalescing.is_eligible(request) else None
        if isinstance(shared, dict):
            return shared
        # A try that has already ended the request must not queue for another connection.
        result = tries.evaluate(*shared) if shared else 0
        if not isinstance(result, dict):
            async with self._limit(request):
                while not isinstance(result, dict):
                    if result:
                        await asyncio.sleep(result)
                    result = tries.evaluate(*await self._atry(request, tries))
        return result

    def _share_try(self, request: Request, tries: _Tries) -> coalescing.Outcome:
        coalescer, member = self._coalescers.of(None), coalescing.ThreadMember(request)
        batch, seconds = coalescer.join(member, tries.deadline(is_pooled=False))
        try:
            if seconds:
                member.wait(seconds)
            if member is batch.sender:
                batch.record(self._try(coalescer.start(batch), tries))
            return member.outcome
        finally:
            coalescer.leave(batch, member)

    async def _ashare_try(self, request: Request, tries: _Tries) -> coalescing.Outcome:
        coalescer, member = self._coalescers.current(), coalescing.AsyncMember(request)
        batch, seconds = coalescer.join(member, tries.deadline(is_pooled=False))
        try:
            if seconds:
                await member.wait(seconds)
            if member is batch.sender:
                async with self._limit(request):
                    batch.record(await self._atry(coalescer.start(batch), tries))
            return member.outcome
        finally:
            coalescer.leave(batch, member)

    def _try(self, request: Request, tries: _Tries) -> Try:
        endpoint = self._endpoint()
        connection = self._pool_for(request).take(endpoint)
        deadline = tries.deadline(is_pooled=connection is not None)
        try:
            connection = connection or _connect(endpoint, deadline)
            return Try(endpoint, connection, self._exchange(connection, request, deadline))
        except OSError as error:
            return Try(endpoint, connection, error)

    async def _atry(self, request: Request, tries: _Tries) -> Try:
        endpoint = self._endpoint()
        connection = self._connections.take(endpoint)
        deadline = tries.deadline(is_pooled=connection is not None)
        try:
            connection = connection or await asyncio.to_thread(_connect, endpoint, deadline)
            return Try(endpoint, connection, await self._aexchange(connection, request, deadline))
        except OSError as error:
            return Try(endpoint, connection, error)

    def skip(self, endpoint: Endpoint) -> int:
        """Prefers the node after `endpoint`, and returns the number of nodes."""
        endpoints = self._endpoints
        if not self.settings.has_url():
            # A development node may have been started in the meantime.
            self._endpoints = []
        elif endpoint in endpoints:
            self._preferred = endpoints.index(endpoint) + 1
        return len(endpoints) or 1

    def reconfigure(self, settings: Settings) -> None:
        self.settings, self._endpoints = settings, []
        self.transfers = Transfers(settings, self.timeout)

    def discard_idle(self) -> None:
        self._connections.discard()
        self._stream_connections.discard()
        self.transfers.discard_idle()

    def _endpoint(self) -> Endpoint:
        endpoints = self._endpoints
        if not endpoints:
            endpoints = self._endpoints = self.settings.endpoints()
            self.discard_idle()
        return endpoints[self._preferred % len(endpoints)]

    def _pool_for(self, request: Request) -> Connections:
        return self._stream_connections if request.path == PATH else self._connections

    def _limit(self, request: Request) -> AbstractAsyncContextManager[None]:
        return nullcontext() if request.wait else self._limits.current()

    def _exchange(self, connection: Connection, request: Request, deadline: float) -> Response:
        response = None
        slice_seconds = _ABANDON_SECONDS if request.is_abandoned else math.inf
        try:
            connection.send(request.method, request.path, request.body, request.idempotency_key)
            while response is None:
                if connection.wait(min(_remaining(deadline), slice_seconds)):
                    response = connection.advance()
                elif request.is_abandoned and request.is_abandoned():
                    raise Abandoned
            return response
        finally:
            self._pool_for(request).release(connection, response is not None)

    async def _aexchange(self, connection: Connection, request: Request, deadline: float) -> Response:
        response = None
        try:
            connection.send(request.method, request.path, request.body, request.idempotency_key)
            while response is None:
                await _ready(connection, _remaining(deadline))
                response = connection.advance()
            return response
        finally:
            self._connections.release(connection, response is not None)


class _PerLoop(Generic[T]):
    """A value for each event loop of the current process."""

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        self._values: dict[asyncio.AbstractEventLoop | None, T] = {}
        self._pid = os.getpid()

    def current(self) -> T:
        return self.of(asyncio.get_running_loop())

    def of(self, loop: asyncio.AbstractEventLoop | None) -> T:
        """Without a loop, returns the value that the blocking calls of all threads share."""
        if (pid := os.getpid()) != self._pid:
            self._values = {}
            self._pid = pid
        if (value := self._values.get(loop)) is None:
            for closed in [other for other in list(self._values) if other and other.is_closed()]:
                self._values.pop(closed, None)
            value = self._values[loop] = self._create()
        return value


class _Direct(Transport):
    def __init__(self, client: Client) -> None:
        self._client = client

    def request(self, request: Request) -> dict[str, Any]:
        return self._client._request(request)

    async def arequest(self, request: Request) -> dict[str, Any]:
        return await self._client._arequest(request)

    def transfer(self, transfer: Transfer) -> str:
        return self._client.transfer(transfer)

    async def atransfer(self, transfer: Transfer) -> str:
        return await self._client.atransfer(transfer)


class _Tries:
    """Decides whether and when to repeat one request."""

    def __init__(self, client: Client, request: Request) -> None:
        self._client = client
        self._request = request
        self._start = time.monotonic()
        self._end = request.deadline or self._start + request.wait + (request.timeout or client.timeout)
        self._failures = self._timeouts = 0
        self._has_lost_pool = False
        self._response_seconds = _RESPONSE_SECONDS_MAX
        self._backoff = Backoff(0.05, 1.0)

    def deadline(self, is_pooled: bool) -> float:
        """Returns the deadline of a try that starts now."""
        now, request = time.monotonic(), self._request
        seconds = self._response_seconds
        # The first try leaves time for a new connection, or for another node.
        needs_reserve = is_pooled or (request.timeout and len(self._client._endpoints) > 1)
        if needs_reserve and not (self._failures or request.once):
            seconds = min(seconds, (request.timeout or self._client.timeout) / 2)
        allowed = request.wait + seconds + len(request.body) / _BYTES_PER_SECOND_MIN
        return now + min(allowed, max(self._end - now, 0) + _TRY_SECONDS_MIN)

    def evaluate(
        self, endpoint: Endpoint, connection: Connection | None, outcome: Response | OSError
    ) -> dict[str, Any] | float:
        """Returns the response body or the delay before the next try, or raises `RequestError`."""
        if isinstance(outcome, Response) and outcome.status < 300:
            try:
                body = outcome.json()
            except OSError as error:
                outcome = error
            else:
                incomplete = self._request.incomplete
                if incomplete and incomplete(body) and time.monotonic() < self._end:
                    return self._next_try(endpoint)
                return body
        is_stale = isinstance(outcome, OSError) and connection is not None and connection.requests > 1
        if is_stale:
            # Whatever has closed or forgotten this connection while it was idle has also hit the others.
            self._client.discard_idle()
        if self._request.once:
            if not isinstance(outcome, Response) or outcome.is_transient():
                self._client.skip(endpoint)
            if isinstance(outcome, Response):
                raise outcome.error(endpoint)
            raise RequestError(_describe(endpoint, outcome)) from outcome
        if is_stale and (not isinstance(outcome, TimeoutError) or not self._has_lost_pool):
            return self._replace_stale(endpoint, isinstance(outcome, TimeoutError))
        tries_max = len(self._client._endpoints) + self._has_lost_pool
        is_last = self._request.once_per_node and self._failures + 1 >= tries_max
        expired = is_last or time.monotonic() >= self._end
        if isinstance(outcome, Response):
            if expired or not outcome.is_transient():
                raise outcome.error(endpoint)
        elif isinstance(outcome, ssl.SSLCertVerificationError):
            raise RequestError(_describe(endpoint, outcome)) from outcome
        elif expired:
            raise RequestError(
                f"{_describe(endpoint, outcome)} "
                f"(retried for {time.monotonic() - self._start:.1f} s). Is the node running? "
                "Check TASKD_URL or TASKD_CONNECTION_FILE, or run `taskd-worker dev` in the project directory"
            ) from outcome
        return self._next_try(endpoint, connection is not None and isinstance(outcome, TimeoutError))

    def _replace_stale(self, endpoint: Endpoint, is_late: bool) -> float:
        """Grants another try, because the failure of a pooled connection proves nothing about the node."""
        request = self._request
        if request.deadline is None and not self._failures:
            # The node may only be slow, so the next try gets the usual time, unless the request has a limit.
            seconds = min(self._client.timeout, _RESPONSE_SECONDS_MAX) if is_late else 0
            self._end = max(self._end, time.monotonic() + request.wait + (0 if request.timeout else seconds))
        if not is_late:
            return 0
        self._has_lost_pool = True
        return self._next_try(endpoint, is_late)

    def _next_try(self, endpoint: Endpoint, is_late: bool = False) -> float:
        """Switches to the next node, and returns the delay before trying it."""
        nodes = self._client.skip(endpoint)
        self._failures += 1
        self._timeouts += is_late
        if self._timeouts >= nodes:
            self._timeouts = 0
            self._response_seconds *= 2
        if self._failures % nodes:
            return 0
        return max(min(self._backoff.next_delay(), self._end - time.monotonic()), 0)


def _describe(endpoint: Endpoint, outcome: Response | OSError) -> str:
    if isinstance(outcome, Response):
        return str(outcome.error(endpoint))
    return f"no response from taskd at {endpoint.url}: {outcome}"


def _connect(endpoint: Endpoint, deadline: float) -> Connection:
    return Connection(endpoint, endpoint.connect(min(_remaining(deadline), _CONNECT_SECONDS_MAX)))


def _remaining(deadline: float) -> float:
    remaining = deadline - time.monotonic()
    if remaining <= 0:
        raise TimeoutError("timed out")
    return remaining


async def _ready(connection: Connection, timeout: float) -> None:
    """Returns when the socket is ready or `timeout` has passed."""
    loop, descriptor = asyncio.get_running_loop(), connection.socket.fileno()
    future: asyncio.Future[None] = loop.create_future()

    def wake() -> None:
        if not future.done():
            future.set_result(None)

    writing = connection.wants_write
    try:
        (loop.add_writer if writing else loop.add_reader)(descriptor, wake)
    except NotImplementedError:
        await _poll(connection, timeout)
        return
    timer = loop.call_later(timeout, wake)
    try:
        await future
    finally:
        timer.cancel()
        (loop.remove_writer if writing else loop.remove_reader)(descriptor)


async def _poll(connection: Connection, timeout: float) -> None:
    """Replaces `_ready` on the default event loop of Windows. Long waits would exhaust a thread pool."""
    deadline, pauses = time.monotonic() + timeout, Backoff(_POLL_SECONDS_MIN, _POLL_SECONDS_MAX)
    while not connection.wait(0) and time.monotonic() < deadline:
        await asyncio.sleep(pauses.next_delay())
