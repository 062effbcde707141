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
from types import FrameType
from typing import Any

from .. import _execution
from .._app import App
from .._context import Context
from .._execution import End
from .._log import logger
from . import capture, channel, scopes
from .channel import Key, Message
from .work import Hold, Work, owner

# Work that runs for this long after its handler has returned may be a permanent service.
_LONG_WAIT_SECONDS = 30.0

_HINT = "start permanent background work in @app.on_startup"

_POLL_SECONDS_MIN = 0.001
POLL_SECONDS_MAX = 0.05


class Executor(ABC):
    def __init__(self, app: App, config: dict[str, Any], sock: socket.socket) -> None:
        self.running: dict[Key, Work] = {}
        self.sender = channel.Sender(sock)
        self._app = app
        self._concurrency: int = config["concurrency"]
        self._memory_max: int | None = config["memory_max"]
        self._socket = sock
        self._decoder = channel.Decoder()
        self._pid = os.getpid()
        self._loop: asyncio.AbstractEventLoop | None = None

    def prepare(self) -> None:
        """Runs the startup hooks."""
        for hook in self._app._startup_hooks:
            self._call_hook(hook)
        scopes.separate_flask_contexts(self._app)
        if self._app._capture_logs:
            capture.install(self._send)

    @abstractmethod
    def serve(self) -> None:
        """Runs attempts until the supervisor closes the channel."""

    def shut_down(self) -> None:
        for hook in reversed(self._app._shutdown_hooks):
            try:
                self._call_hook(hook)
            except BaseException:  # noqa: BLE001 - the other hooks must still run
                logger().exception("a shutdown hook failed")

    @abstractmethod
    def _await(self, awaitable: Awaitable[object]) -> None:
        """Waits on the main thread until the event loop has completed `awaitable`."""

    def _call_hook(self, hook: Callable[[], object]) -> None:
        if inspect.isawaitable(result := hook()):
            self._await(result)

    def _accept(self, start: dict[str, Any]) -> Work:
        work = Work(Context(start, self._report))
        self.running[work.key] = work
        return work

    def _mark_stopped(self, key: Key, reason: str) -> Work | None:
        if work := self.running.get(key):
            work.context._stop_reason = reason
            work.context._cancelled = True
        return work

    def _run(self, work: Work) -> End:
        owner.set(work)
        return _execution.run(self._app, work.context)

    async def _arun(self, work: Work) -> End:
        owner.set(work)
        return await _execution.arun(self._app, work.context)

    def _report(self, context: Context, fields: dict[str, Any]) -> None:
        self._send("report", (context.id, context.attempt), fields)

    def _send(self, *message: object) -> None:
        if os.getpid() == self._pid:
            self.sender.send(*message)

    def _on_return(self, work: Work) -> Hold:
        """Records that the handler has returned, and returns the hold of its unfinished work."""
        if os.getpid() != self._pid:
            # A process that the handler forked has returned from the handler.
            os._exit(0)
        work.has_returned = True
        return work.hold()

    def _wait_for_threads(self, work: Work, end: End, sleep: Callable[[float], object]) -> None:
        """Waits for offloaded work. As for the handler itself, the supervisor enforces the timeouts."""
        self._send("returned", work.key, channel.encode_end(end))
        warn_at, pause = time.monotonic() + _LONG_WAIT_SECONDS, _POLL_SECONDS_MIN
        while work.hold() is Hold.ALWAYS:
            if time.monotonic() >= warn_at:
                warn_at, name = math.inf, work.strongest()[1]
                logger().warning("%s %s.%d is waiting for %s: %s", work.context.kind, *work.key, name, _HINT)
            sleep(pause)
            pause = min(2 * pause, POLL_SECONDS_MAX)

    def _end(self, work: Work, end: End) -> list[Message]:
        """Removes an attempt, and returns the messages that report its end."""
        work.has_ended = True
        del self.running[work.key]
        messages: list[Message] = []
        if work.hold() >= (Hold.LEFTOVER if end["outcome"] == "succeeded" else Hold.IF_FAILED):
            messages.append(("tainted", f"{work.context.kind} left {work.strongest()[1]} running: {_HINT}"))
        elif _has_alarm():
            messages.append(("tainted", f"{work.context.kind} left an alarm pending"))
        if self._memory_max and (used := _resident_bytes()) > self._memory_max:
            messages.append(("retire", f"it uses {used >> 20} MiB of memory"))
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


def _has_alarm() -> bool:
    # A periodic timer belongs to a profiler.
    remaining, interval = signal.getitimer(signal.ITIMER_REAL)
    return remaining > 0 and not interval


def _resident_bytes() -> int:
    with suppress(OSError), open("/proc/self/statm", "rb", buffering=0) as file:
        return int(file.read(128).split()[1]) * resource.getpagesize()
    # Without /proc, only the peak is available.
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)
