"""Runs the attempts of the process pool, one at a time, on the main thread.

The process has no thread of its own. The supervisor follows each request to stop with a signal, whose handler
reads the request and raises `Interrupted`.
"""

from __future__ import annotations

import asyncio
import faulthandler
import signal
import socket
import sys
import threading
import time
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from types import FrameType
from typing import Any

from .. import _execution
from .._app import App
from .._errors import Interrupted
from .._execution import End
from . import channel, event_loop, incidents
from .children import Children
from .executor import Executor, format_stack
from .scopes import Variables
from .work import Work


class ProcessExecutor(Executor):
    def __init__(
        self, app: App, config: dict[str, Any], sock: socket.socket, children: Children, dump: int
    ) -> None:
        super().__init__(app, config, sock, children)
        self._dump = dump
        self._accepted: deque[Work] = deque()
        # The attempt whose handler is running and has not been interrupted.
        self._target: Work | None = None
        self._task: asyncio.Task[End] | None = None
        self._is_sending = self._is_cancelling = False

    def prepare(self) -> None:
        super().prepare()
        signal.signal(channel.STOP_SIGNAL, self._on_signal)
        faulthandler.register(channel.DUMP_SIGNAL, self._dump, all_threads=False)

    def serve(self) -> None:
        variables = Variables()
        while True:
            if self._loop:
                self._run_loop_until_readable(self._loop)
            if not self._receive():
                return
            while self._accepted:
                work = self._accepted.popleft()
                end = variables.for_attempt().run(self._run_interruptibly, work)
                # An alarm that the handler has not cancelled would hit the next task.
                signal.alarm(0)
                if end["outcome"] == "succeeded" and work.context._start.get("isolate"):
                    # The next isolated attempt replaces this process, which would kill its threads.
                    work.is_locked = True
                if self._must_wait(work, end):
                    self._wait_for_work(work, end)
                if not work.is_lingering:
                    self.sender.post(self._end(work, end))

    def _await(self, awaitable: Awaitable[object]) -> None:
        self._event_loop().run_until_complete(awaitable)

    def _receive(self, flags: int = 0) -> bool:
        try:
            data = self._socket.recv(channel.READ_BYTES, flags)
        except OSError:
            return False
        for message in self._decoder.feed(data):
            match message:
                case ("start", starts):
                    self._accepted.extend(map(self._accept, starts))
                case ("stop", key, reason):
                    self._mark_stopped(key, reason)
                case ("incidents", reports):
                    incidents.report(reports)
        return bool(data)

    def _run_interruptibly(self, work: Work) -> End:
        # This is the end of a handler that is stopped before it starts.
        end: End = {"outcome": "released"}
        # The signal can also arrive just before or after the handler.
        with suppress(Interrupted, asyncio.CancelledError):
            try:
                self._target = work
                if not work.context.cancelled:
                    is_async = _execution.is_async(self._app, work.context.kind)
                    end = self._run_on_loop(work) if is_async else self._run(work)
            finally:
                self._target = self._task = None
        return end

    def _run_on_loop(self, work: Work) -> End:
        loop = self._event_loop()
        task = self._task = loop.create_task(self._arun(work))
        task.add_done_callback(lambda _: loop.stop())
        while not task.done():
            event_loop.run(loop)
        return task.result()

    def _on_signal(self, _: int, frame: FrameType | None) -> None:
        if self._target:
            self._receive(socket.MSG_DONTWAIT)
            if not self._is_sending:
                self._interrupt(frame)

    def _interrupt(self, frame: FrameType | None) -> None:
        work, task = self._target, self._task
        if not work or not (reason := work.context._stop_reason):
            return
        if task and not self._is_cancelling:
            self._is_cancelling = True
            task.get_loop().call_soon_threadsafe(self._cancel, work, task)
        # If the event loop has not delivered the cancellation by the next signal, a coroutine is blocking it.
        elif not task or asyncio.current_task(task.get_loop()):
            self._target = None
            if task and asyncio.current_task(task.get_loop()) is task:
                # A cancellation would now interrupt the handler's cleanup.
                self._task = None
            self._send("stopping", work.key, format_stack(frame))
            raise Interrupted(reason)

    def _cancel(self, work: Work, task: asyncio.Task[End]) -> None:
        if self._target:
            self._target = None
            self._send("stopping", work.key, "")
        if self._task:
            task.cancel()

    def _uninterrupted(self, function: Callable[..., None], *args: object) -> None:
        if self._is_sending or threading.current_thread() is not threading.main_thread():
            function(*args)
            return
        # An exception in the middle of a message would corrupt the channel, so it is raised afterwards.
        self._is_sending = True
        try:
            function(*args)
        finally:
            self._is_sending = False
        if not self._is_cancelling:
            self._interrupt(sys._getframe(2))

    def _event_loop(self) -> asyncio.AbstractEventLoop:
        if self._loop is None:
            self._loop = event_loop.create(1)
        return self._loop

    def _run_loop_until_readable(self, loop: asyncio.AbstractEventLoop) -> None:
        """Runs background tasks, such as the heartbeats of a connection, between attempts."""
        is_readable = False

        def on_readable() -> None:
            nonlocal is_readable
            is_readable = True
            loop.stop()

        loop.add_reader(self._socket.fileno(), on_readable)
        while not is_readable:
            event_loop.run(loop)
        loop.remove_reader(self._socket.fileno())
        # uvloop makes the descriptors that it watches nonblocking.
        self._socket.setblocking(True)

    def _sleep(self, seconds: float) -> None:
        """Waits for offloaded work, which may need the event loop and may check `cancelled`."""
        self._receive(socket.MSG_DONTWAIT)
        if self._loop:
            self._loop.call_later(seconds, self._loop.stop)
            event_loop.run(self._loop)
        else:
            time.sleep(seconds)
