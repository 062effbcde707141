"""Shares long polls among the stream readers of a client, across threads and event loops.

Each poll has a thread, which ends when none of its readers wants events. A reader leaves its poll when its
queue is full, and joins one again when its consumer has taken the events.
"""

from __future__ import annotations

import asyncio
import copy
import math
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

from .._errors import RequestError
from .reader import PATH, Event, Reader, request_body
from .transport import Abandoned, Request
from .waiting import WAIT_SECONDS_MAX

# The limit of one request.
_READERS_MAX = 256

# The minimum time between the starts of two requests, so that busy streams arrive in batches.
_INTERVAL_SECONDS = 0.01

# The responses of a node before release 0.7, and of a cluster below its feature level.
_UNSUPPORTED = (404, 405, 409)

_Waiter = threading.Event | asyncio.Future[None]


class _Poll:
    def __init__(self) -> None:
        self.readers: list[Reader] = []
        self.has_grown = False
        """True if the current request lacks a reader."""

    def is_deserted(self) -> bool:
        return all(reader.is_closed for reader in self.readers)

    def is_outdated(self) -> bool:
        return self.has_grown or self.is_deserted()


class Polls:
    """The polls of one process. A forked process needs a new instance, which its readers then join."""

    def __init__(self, send: Callable[[Request], dict[str, Any]], skip_node: Callable[[], int]) -> None:
        self._send = send
        self._skip_node = skip_node
        self._lock = threading.Lock()
        self._polls: list[_Poll] = []
        self._members: set[Reader] = set()
        self._waiters: dict[Reader, _Waiter] = {}

    def read(self, reader: Reader) -> list[Event]:
        """Waits for events, at most until the reader's deadline."""
        waiter = threading.Event()
        try:
            if self._must_wait(reader, waiter):
                waiter.wait(min(reader.remaining(), threading.TIMEOUT_MAX))
        finally:
            self._waiters.pop(reader, None)
        return self._take(reader)

    async def aread(self, reader: Reader) -> list[Event]:
        loop = asyncio.get_running_loop()
        waiter: asyncio.Future[None] = loop.create_future()
        remaining = reader.remaining()
        timer = loop.call_later(remaining, _resolve, [waiter]) if remaining < math.inf else None
        try:
            if self._must_wait(reader, waiter):
                await waiter
        finally:
            self._waiters.pop(reader, None)
            if timer:
                timer.cancel()
        return self._take(reader)

    def _must_wait(self, reader: Reader, waiter: _Waiter) -> bool:
        with self._lock:
            if reader.is_ready:
                return False
            self._join(reader)
            self._waiters[reader] = waiter
            return True

    def _take(self, reader: Reader) -> list[Event]:
        with self._lock:
            events = reader.take()
            self._join(reader)
            return events

    def _join(self, reader: Reader) -> None:
        if reader in self._members or not reader.wants_events:
            return
        poll = next((poll for poll in self._polls if len(poll.readers) < _READERS_MAX), None)
        if poll is None:
            poll = _Poll()
            threading.Thread(target=self._run, args=(poll,), name="taskd-streams", daemon=True).start()
            self._polls.append(poll)
        poll.readers.append(reader)
        poll.has_grown = True
        self._members.add(reader)

    def _run(self, poll: _Poll) -> None:
        may_wait = True
        while readers := self._begin_request(poll):
            next_at = time.monotonic() + _INTERVAL_SECONDS
            try:
                self._deliver(readers, self._request(poll, readers, may_wait)["pages"])
                may_wait = True
            except Abandoned:
                # The next request is completed, or a series of new readers would hide a frozen node.
                may_wait = False
            except Exception as error:  # noqa: BLE001 - the consumers raise it
                self._fail(readers, error)
            time.sleep(max(next_at - time.monotonic(), 0))

    def _begin_request(self, poll: _Poll) -> list[Reader]:
        """Returns the readers that want events, and removes the others. Without any, removes the poll."""
        with self._lock:
            self._members.difference_update(poll.readers)
            poll.readers = [reader for reader in poll.readers if reader.wants_events]
            self._members.update(poll.readers)
            poll.has_grown = False
            if not poll.readers:
                self._polls.remove(poll)
            return poll.readers.copy()

    def _request(self, poll: _Poll, readers: list[Reader], may_wait: bool) -> dict[str, Any]:
        wait = WAIT_SECONDS_MAX if may_wait else 0
        is_abandoned = poll.is_outdated if may_wait else poll.is_deserted
        body, on_retry = request_body(readers, wait), partial(_set_outage, readers)
        request = Request("POST", PATH, body, wait, is_abandoned=is_abandoned, on_retry=on_retry)
        rejections = 0
        while True:
            try:
                return self._send(request)
            except RequestError as error:
                if error.status not in _UNSUPPORTED:
                    raise
                rejections += 1
                if rejections >= self._skip_node():
                    hint = "streams require taskd 0.7 on every node, and feature level 7"
                    raise RequestError(f"{error} ({hint})", 409) from None

    def _deliver(self, readers: list[Reader], pages: list[dict[str, Any]]) -> None:
        _set_outage(readers, "")
        with self._lock:
            for page in pages:
                readers[page["reader"]].accept(page)
        self._wake(readers)

    def _fail(self, readers: list[Reader], error: Exception) -> None:
        with self._lock:
            for reader in readers:
                # Consumers in different threads must not share a traceback.
                reader.fail(copy.copy(error) if isinstance(error, RequestError) else error)
        self._wake(readers)

    def _wake(self, readers: Iterable[Reader]) -> None:
        """Wakes the consumers that have events. An event loop is woken once for all of its consumers."""
        futures: dict[asyncio.AbstractEventLoop, list[asyncio.Future[None]]] = {}
        with self._lock:
            waiters = [self._waiters.pop(reader, None) for reader in readers if reader.is_ready]
        for waiter in waiters:
            if isinstance(waiter, threading.Event):
                waiter.set()
            elif waiter is not None:
                futures.setdefault(waiter.get_loop(), []).append(waiter)
        for loop, batch in futures.items():
            # The loop may have been closed without cancelling its tasks.
            with suppress(RuntimeError):
                loop.call_soon_threadsafe(_resolve, batch)


def _set_outage(readers: Iterable[Reader], cause: str) -> None:
    for reader in readers:
        reader.outage = cause


def _resolve(futures: Iterable[asyncio.Future[None]]) -> None:
    for future in futures:
        if not future.done():
            future.set_result(None)
