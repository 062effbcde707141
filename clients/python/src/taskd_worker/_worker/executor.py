"""The part of a handler process that both pools share: hooks, messages, and the end of an attempt."""

from __future__ import annotations

import asyncio
import inspect
import math
import os
import resource
import signal
import socket
import sys
import time
import traceback
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from types import FrameType
from typing import Any

from .. import _execution
from .._app import App
from .._client.backoff import Backoff
from .._client.transport import Request
from .._context import Context
from .._downloads import Cache
from .._encoding import json as _json
from .._encoding import references
from .._errors import Fail, RequestError
from .._execution import End
from .._log import logger, warn_once
from .._replay.parking import Parking
from .._span import AttemptSpan
from . import capture, channel, ends, histories, journal, scopes, subprocesses, telemetry
from .channel import Key, Message
from .children import Children
from .work import Hold, Work, owner

# The time that the work of a failed attempt has to finish, unless the task sets `stop_grace`. Any longer wait
# is reported.
_GRACE_SECONDS = 5.0

# The time for which a successful attempt waits for work that may be permanent.
_BOUNDED_SECONDS = 300.0

_LOOKUP_SECONDS = 2.0

# The part of the time for an exit that the parked workflow functions may take.
_DISCARD_SECONDS = 1.0

_POLL_SECONDS_MIN = 0.001
_POLL_SECONDS_MAX = 0.05


class Executor(ABC):
    def __init__(self, app: App, config: dict[str, Any], sock: socket.socket, children: Children) -> None:
        self.running: dict[Key, Work] = {}
        self.sender = channel.Sender(sock)
        self.children = children
        self._app = app
        self._concurrency: int = config["concurrency"]
        self._memory_max: int | None = config["memory_max"]
        self._socket = sock
        self._decoder = channel.Decoder()
        self._pid = os.getpid()
        self._initial_members: set[int] = set()
        self._loop: asyncio.AbstractEventLoop | None = None
        # A supervisor of release 0.6 that has reloaded this code passes no size, and uploads nothing.
        cache_bytes = config.get("cache_bytes", histories.DEFAULT_BYTES)
        self._has_uploads: bool = config.get("has_uploads", False)
        # Nor does it read a journal.
        self._journal = journal.Writer(self.sender, self._uninterrupted) if config.get("has_output") else None
        self.sends_logs = bool(self._journal and app._capture_logs and app._defaults.live_logs)
        # All attempts share these, which saves allocations and therefore garbage collections.
        self._context_callbacks = (self._report_transfer, self._write_stream)
        app._parking = Parking(cache_bytes, time.monotonic)
        app._downloaded = Cache(cache_bytes)

    def prepare(self) -> None:
        """Runs the startup hooks."""
        for hook in self._app._startup_hooks:
            self._call_hook(hook)
        scopes.separate_flask_contexts(self._app)
        if self._app._capture_logs or self._app._defaults.log_once:
            send = self._log if self._app._capture_logs else None
            capture.install(send, with_output=self._app._defaults.capture_output)
        # The guard, and helpers that the application has started, belong to no attempt.
        self._initial_members = {self._pid, *(subprocesses.members(os.getpgrp()) or ())}

    @abstractmethod
    def serve(self) -> None:
        """Runs attempts until the supervisor closes the channel."""

    def shut_down(self) -> None:
        if self._app._parking:
            self._app._parking.clear(_DISCARD_SECONDS)
        for hook in reversed(self._app._shutdown_hooks):
            try:
                self._call_hook(hook)
            except BaseException:  # noqa: BLE001 - the other hooks must still run
                logger().exception("a shutdown hook failed")
        telemetry.flush()

    @abstractmethod
    def _await(self, awaitable: Awaitable[object]) -> None:
        """Waits on the main thread until the event loop has completed `awaitable`."""

    def _sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def _call_hook(self, hook: Callable[[], object]) -> None:
        if inspect.isawaitable(result := hook()):
            self._await(result)

    def _accept(self, start: dict[str, Any]) -> Work:
        work = Work(Context(start, self._report), self.children, self._initial_members)
        self.running[work.key] = work
        work.context._on_transfer, work.context._on_write = self._context_callbacks
        if not self._has_uploads and start.get("workflow"):
            start["workflow"]["has_storage"] = False
        if self._app._defaults.spans:
            work.context._on_span = partial(self._on_span, work.key)
        return work

    def _on_span(self, key: Key, span: AttemptSpan) -> None:
        self.running[key].span = span
        self._send("span", key, span.outline)

    def _mark_stopped(self, key: Key, reason: str) -> Work | None:
        if work := self.running.get(key):
            work.context._stop_reason = reason
            work.context._cancelled = True
        return work

    def _run(self, work: Work) -> End:
        owner.set(work)
        end = _execution.run(self._app, work.context)
        return self._send_values(work, end) if ends.needs_upload(end) else end

    async def _arun(self, work: Work) -> End:
        owner.set(work)
        end = await _execution.arun(self._app, work.context)
        return await asyncio.to_thread(self._send_values, work, end) if ends.needs_upload(end) else end

    def _send_values(self, work: Work, end: End) -> End:
        """Passes the large texts to the supervisor, and returns the end without them."""
        texts = ends.texts_of(end, work.context.kind)
        if not self._has_uploads:
            size, hint = _json.size_of(texts[0].get()), "restart the worker to use large values"
            error = Fail(_json.describe_excess(texts[0].subject, size, _json.INLINE_BYTES_MAX, hint))
            return {"outcome": "failed", "permanent": True, "error": _execution.describe_error(error)}
        self._report_transfer(work.context, True)
        for position, text in enumerate(texts):
            if references.is_uploaded(text.get()):
                self._send("value", work.key, (position, text.get().encode()))
                text.set("")
        self._report_transfer(work.context, False)
        return end

    def _report(self, context: Context, fields: dict[str, Any]) -> None:
        self._send("report", (context.id, context.attempt), fields)

    def _report_transfer(self, context: Context, is_active: bool) -> None:
        self._send("transfer", (context.id, context.attempt), is_active)

    def _log(self, work: Work, stream: object, data: bytes) -> None:
        if not self.sends_logs or work.context._start.get("workflow"):
            self._send("log", work.key, data[-channel.TEXT_BYTES_MAX :])
        elif text := work.complete_text(stream, data):
            if stream is None and work.is_mid_line:
                text = b"\n" + text
            work.is_mid_line = not text.endswith(b"\n")
            self._write(work.key, True, text)

    def _write_stream(self, context: Context, data: bytes) -> None:
        if not self._journal:
            warn_once("streams are discarded until the worker is restarted with taskd-worker 0.7")
        elif os.getpid() != self._pid:
            warn_once("the stream text of a forked process is discarded: write from the handler's process")
        else:
            self._write((context.id, context.attempt), False, data)

    def _write(self, key: Key, is_log: bool, data: bytes) -> None:
        if self._journal and (work := self.running.get(key)) and os.getpid() == self._pid:
            work.has_output = True
            self._journal.write(key, is_log, data)

    def _send(self, *message: object) -> None:
        if os.getpid() == self._pid:
            self._uninterrupted(self.sender.send, *message)

    def _uninterrupted(self, function: Callable[..., None], *args: object) -> None:
        """Calls a function that writes to the channel."""
        function(*args)

    def _must_wait(self, work: Work, end: End) -> bool:
        """Returns true if an attempt whose handler has returned cannot end immediately."""
        if os.getpid() != self._pid:
            # A process that the handler forked has returned from the handler.
            os._exit(0)
        if work.is_alone():
            return False
        weakest = weakest_awaited(work, end)
        return work.hold() >= weakest or (work.has_spawned and weakest is Hold.IF_FAILED)

    def _wait_for_work(self, work: Work, end: End) -> None:
        """Waits until the attempt can end, is stopped, or is lingering, which needs the process to exit."""
        context = work.context
        self._send("returned", work.key, channel.encode_end(end))
        if not work.is_lock_known and not context.cancelled and work.leftover():
            work.is_locked = self._may_hold_lock(context)
        # As for the handler itself, the supervisor enforces the timeouts.
        jobs = Hold.IF_LOCKED if work.is_locked else Hold.ALWAYS
        self._wait_and_report(work, lambda: work.leftover(jobs), math.inf)
        weakest, grace_ms = weakest_awaited(work, end), context._start.get("stop_grace_ms")

        def leftover() -> str:
            return "" if context.cancelled else work.leftover(weakest)

        if end["outcome"] == "succeeded" and self._wait_and_report(work, leftover, _BOUNDED_SECONDS):
            return
        seconds = _GRACE_SECONDS if grace_ms is None else grace_ms / 1000
        self._send("complete", work.key, seconds)
        if not self._wait_while(leftover, seconds):
            work.is_lingering = True
            self._send("lingering", work.key, leftover() or "work")

    def _wait_and_report(self, work: Work, leftover: Callable[[], str], seconds: float) -> bool:
        """Returns false if `leftover` still names running work `seconds` after the wait was reported."""
        if self._wait_while(leftover, _GRACE_SECONDS):
            return True
        self._send("waiting", work.key, leftover() or "work")
        return self._wait_while(leftover, seconds)

    def _may_hold_lock(self, context: Context) -> bool:
        """Returns false if a node confirms that no other task waits for this one."""
        # A schedule, a job and a unique key can imply a lock.
        if context.origin or context.step:
            return True
        request = Request("GET", f"/v1/tasks/{context.id}", deadline=time.monotonic() + _LOOKUP_SECONDS)
        try:
            rules = self._app._client.request(request)["spec"].get("rules") or {}
        except (RequestError, KeyError):
            return True
        return bool(rules.get("limits")) or rules.get("keys") is not None

    def _wait_while(self, condition: Callable[[], object], seconds: float = math.inf) -> bool:
        """Returns false if the condition is still true after `seconds`."""
        deadline = time.monotonic() + seconds
        backoff = Backoff(_POLL_SECONDS_MIN, _POLL_SECONDS_MAX)
        while condition():
            if time.monotonic() >= deadline:
                return False
            self._sleep(backoff.next_delay())
        return True

    def _end(self, work: Work, end: End) -> list[Message]:
        """Removes an attempt, and returns the messages that report its end."""
        work.has_ended = True
        del self.running[work.key]
        if work.has_output and self._journal:
            self._journal.queue_page()
        messages: list[Message] = []
        is_stopped = work.context.cancelled
        if not work.is_alone() and (work.hold() or (work.has_spawned and not is_stopped)):
            pids = work.subprocesses()
            if pids and not is_stopped:
                self.children.release(pids)
            messages.append(("tainted", work.key, pids))
        elif _has_alarm():
            messages.append(("tainted", work.key, None))
        if self._memory_max and (used := _resident_bytes()) > self._memory_max:
            messages.append(("retire", f"it uses {used >> 20} MiB of memory"))
        if self._app._is_process_spent:
            messages.append(("spent",))
        if work.context._has_parked:
            messages.append(("parked", work.key, None))
        return [*messages, ("end", work.key, channel.encode_end(end))]


def format_stack(frame: FrameType | None) -> str:
    """Formats the frames of a running handler like a traceback."""
    frames = []
    while frame and frame.f_globals is not vars(_execution):
        frames.append((frame, frame.f_lineno))
        frame = frame.f_back
    if not frames:
        return ""
    lines = traceback.StackSummary.extract(reversed(frames)).format()
    return _execution._shortened("Traceback (most recent call last):\n" + "".join(lines))


def weakest_awaited(work: Work, end: End) -> Hold:
    """Returns the weakest hold of the work that must have stopped before the attempt ends."""
    if end["outcome"] == "succeeded":
        return Hold.BOUNDED if work.is_locked else Hold.ALWAYS
    if end["outcome"] == "failed" and not end.get("snoozed"):
        is_retried = work.context.retries_left > 0 and not end["permanent"]
        return Hold.IF_FAILED if work.is_locked or is_retried else Hold.ALWAYS
    return Hold.IF_FAILED


def _has_alarm() -> bool:
    # A periodic timer belongs to a profiler.
    remaining, interval = signal.getitimer(signal.ITIMER_REAL)
    return remaining > 0 and not interval


def _resident_bytes() -> int:
    with suppress(OSError), open("/proc/self/statm", "rb", buffering=0) as file:
        return int(file.read(128).split()[1]) * resource.getpagesize()
    # Without /proc, only the peak is available.
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)
