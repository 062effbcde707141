"""Runs the attempts of the thread pool: functions in threads, and async functions on one event loop."""

from __future__ import annotations

import asyncio
import os
import socket
import sys
import threading
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

from .. import _execution
from .._app import App
from .._execution import End
from .._log import logger
from .._span import AttemptSpan
from . import channel, event_loop, incidents, loading, subprocesses, telemetry
from .channel import Key
from .children import Children
from .executor import Executor, format_stack, weakest_awaited
from .offloading import INHERITED_DAEMON
from .scopes import Variables
from .work import Work
from .work_queue import WorkQueue

Ended = tuple[Work, End]


class ThreadExecutor(Executor):
    def __init__(self, app: App, config: dict[str, Any], sock: socket.socket, children: Children) -> None:
        super().__init__(app, config, sock, children)
        self._is_extra: bool = config.get("is_extra", False)
        self._queue: WorkQueue[Work] = WorkQueue()
        self._decisions: WorkQueue[Work] | None = None
        if loading.has_decision_slots(app, config) and not self._is_extra:
            self._decisions = WorkQueue()
        self._threads: dict[Work, int] = {}
        self._loop_thread = 0
        self._tasks: dict[Work, asyncio.Task[None]] = {}
        # The async attempts that have ended in this iteration of the event loop.
        self._ended: list[Ended] = []

    def serve(self) -> None:
        if not all(task._is_async for task in self._app._tasks.values()):
            for _ in range(self._concurrency):
                _start_thread(partial(self._run_queue, self._queue, Variables()))
        if self._decisions:
            for _ in range(channel.DECISION_SLOTS):
                _start_thread(partial(self._run_queue, self._decisions, Variables()))
        with suppress(ConnectionError):
            while data := self._socket.recv(channel.READ_BYTES):
                for message in self._decoder.feed(data):
                    match message:
                        case ("start", starts):
                            self._start(starts)
                        case ("stop", key, reason):
                            self._stop(key, reason)
                        case ("incidents", reports):
                            _start_thread(partial(incidents.report, reports))

    def _await(self, awaitable: Awaitable[object]) -> None:
        asyncio.run_coroutine_threadsafe(asyncio.wait_for(awaitable, None), self._event_loop()).result()

    def _start(self, starts: Iterable[dict[str, Any]]) -> None:
        blocking, asynchronous = [], []
        for work in map(self._accept, starts):
            task = self._app._tasks.get(work.context.kind)
            if task is None:
                # The process was restarted with other code. The attempt ends without running a handler.
                self._finish([(work, _execution.run(self._app, work.context))])
            elif task._is_async:
                asynchronous.append(work)
            elif self._decisions and work.context._start.get("workflow"):
                self._decisions.put([work])
            else:
                blocking.append(work)
        self._queue.put(blocking)
        if asynchronous:
            self._event_loop().call_soon_threadsafe(self._create_tasks, asynchronous)

    def _stop(self, key: Key, reason: str) -> None:
        """Asks a handler to stop. The supervisor kills the process if it does not."""
        if not (work := self.running.get(key)):
            return
        thread = self._threads.get(work, 0)
        if (task := self._tasks.get(work)) and getattr(task.get_coro(), "cr_running", False):
            thread = self._loop_thread
        stack = format_stack(sys._current_frames().get(thread))
        self._send("stopping", key, stack)
        self._mark_stopped(key, reason)
        if self._loop:
            self._loop.call_soon_threadsafe(self._cancel_task, work)
        # An exporter can block, and this thread must keep reading.
        if work.span:
            _start_thread(partial(self._stop_span, key, work.span, reason, stack))
        else:
            telemetry.flush_soon()

    def _stop_span(self, key: Key, span: AttemptSpan, reason: str, stack: str) -> None:
        """Exports the span with its own ID, to which its children refer, before a kill can lose it."""
        # A broken span processor must not terminate the process.
        with suppress(Exception):
            if span.stop(reason, stack):
                self._send("span", key, None)
        telemetry.flush_soon()

    def _finish(self, attempts: Iterable[Ended]) -> None:
        messages = []
        for work, end in attempts:
            if self._must_wait(work, end) or work.context.cancelled or self._is_extra:
                _start_thread(partial(self._finish_later, work, end))
            else:
                messages += self._end(work, end)
        self.sender.post(messages)

    def _finish_later(self, work: Work, end: End) -> None:
        self._wait_for_work(work, end)
        # The supervisor ends these waits by killing the process group.
        self._wait_while(lambda: work.is_lingering and work.leftover(weakest_awaited(work, end)))
        self._wait_while(lambda: work.context.cancelled and (work.hold() or self._has_new_members()))
        self.sender.post(self._end(work, end))
        if self._is_extra:
            self._wait_while(work.leftover)
            self._send("spent")

    def _has_new_members(self) -> bool:
        """A stopped attempt may also have been using a subprocess that another attempt has started."""
        members = subprocesses.members(os.getpgrp())
        return members is None or not members.keys() <= self._initial_members

    def _run_queue(self, queue: WorkQueue[Work], variables: Variables) -> None:
        while True:
            work = queue.get()
            self._threads[work] = threading.get_ident()
            end = variables.for_attempt().run(self._run, work)
            del self._threads[work]
            self._finish([(work, end)])
            # An idle thread must not retain a large payload.
            del work, end

    def _event_loop(self) -> asyncio.AbstractEventLoop:
        if self._loop is None:
            self._loop = event_loop.create(self._concurrency)
            _start_thread(partial(self._run_loop, self._loop))
        return self._loop

    def _run_loop(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop_thread = threading.get_ident()
        while True:
            event_loop.run(loop)

    def _create_tasks(self, attempts: Iterable[Work]) -> None:
        for work in attempts:
            self._create_task(work)

    def _create_task(self, work: Work) -> None:
        has_ended = False

        async def run() -> None:
            nonlocal has_ended
            end = await self._arun(work)
            self._ended.append((work, end))
            has_ended = True

        def done(_: object) -> None:
            del self._tasks[work]
            # A task that is cancelled before its first step never runs.
            if not has_ended:
                self._ended.append((work, {"outcome": "released"}))
            # One write for all attempts that have ended wakes the supervisor only once.
            if self._ended:
                ended, self._ended = self._ended, []
                self._finish(ended)

        self._tasks[work] = asyncio.create_task(run())
        self._tasks[work].add_done_callback(done)

    def _cancel_task(self, work: Work) -> None:
        if task := self._tasks.get(work):
            task.cancel()


def _start_thread(target: Callable[[], None]) -> None:
    """Starts a thread without which attempts would never end. If it fails, the process is replaced."""

    def exit_on_error(function: Callable[[], None]) -> None:
        try:
            function()
        except BaseException:  # noqa: BLE001 - the process exits
            logger().exception("a thread that runs handlers has failed")
            os._exit(1)

    thread = threading.Thread(
        target=exit_on_error, args=(target,), name="taskd-handler", daemon=INHERITED_DAEMON
    )
    exit_on_error(thread.start)
