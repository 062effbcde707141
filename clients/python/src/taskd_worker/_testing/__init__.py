"""Test mode: an in-memory replacement for the cluster, which runs the handlers itself."""

from __future__ import annotations

import asyncio
import importlib
import inspect
import json
import math
import re
import threading
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ContextDecorator
from contextvars import copy_context
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, TypeVar
from urllib.parse import unquote

from .. import _execution
from .._client import reader
from .._client.transport import Request, Transport
from .._context import Context, current
from .._duration import Duration, milliseconds
from .._errors import RequestError
from .._handler import Handler, Invocation
from .._task import Task
from .queue import UNFINISHED, Queue, Record, Submitted

if TYPE_CHECKING:
    from .._app import App

T = TypeVar("T")

# The interval at which a wait checks for a task that another thread or coroutine is running.
_POLL_SECONDS = 0.005

# Ends a wait for a result while other workflows keep sleeping.
_TIMERS_MAX = 100_000


class _DjangoTask(Protocol):
    @property
    def module_path(self) -> str: ...


class Testing:
    """The tasks of one `with app.testing()` block."""

    # Tells pytest that this is not a test class.
    __test__ = False

    def __init__(self, app: App, eager: bool) -> None:
        self._transport = _LocalTransport(app, eager)

    @property
    def submitted(self) -> Sequence[Submitted]:
        """The tasks, workflows and steps in submission order."""
        records = list(self._transport.queue.records.values())
        return [record.snapshot() for record in records if "history" not in record.spec]

    def stub(self, task: Task[..., Any] | _DjangoTask, function: Callable[..., object]) -> None:
        """Replaces the handler of a task, a Django task or a workflow until test mode ends.

        The function takes the submitted arguments, without a flow or Django's context, and can be async.
        """
        if not (callable(function) and (isinstance(task, Task) or hasattr(task, "module_path"))):
            raise TypeError("stub expects a task or a workflow, and a function")
        if isinstance(task, Task):
            self._transport.queue.stubs[task.kind] = _Stub(task, function)
        else:
            # An import statement would make the type checkers of all applications require Django.
            handlers = importlib.import_module("..django._handler", __package__)
            self._transport.django_stubs.append(handlers.Stub(task, function))

    def set_nominal_time(self, local_time: str, zone: str = "UTC") -> None:
        """Sets `context().nominal_time` for the tasks and workflows that are submitted from now on.

        `local_time` has the form `2026-01-01T00:30:00`.
        """
        if not re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d", local_time):
            raise ValueError(f"invalid local time {local_time!r}: expected the form 2026-01-01T00:30:00")
        parsed = datetime.fromisoformat(local_time)
        self._transport.queue.nominal = {"local_time": parsed.isoformat(), "zone": zone}

    def run(self, *, advance: Duration = 0) -> None:
        """Runs all waiting and snoozed tasks, and the tasks that they submit.

        `advance` is the time that passes for the sleeps and timeouts of workflows.
        """
        for _ in self._transport.advance(milliseconds(advance, "advance")):
            self._transport.drain()

    async def arun(self, *, advance: Duration = 0) -> None:
        """The async variant of `run`. Async handlers run on the caller's event loop."""
        for _ in self._transport.advance(milliseconds(advance, "advance")):
            await self._transport.adrain()


class TestMode(ContextDecorator):
    """The result of `App.testing`. With `async with`, shutdown hooks run on the caller's event loop."""

    def __init__(self, app: App, eager: bool) -> None:
        self._app = app
        self._eager = eager
        self._entered: list[tuple[_LocalTransport, Transport]] = []

    def __enter__(self) -> Testing:
        testing = Testing(self._app, self._eager)
        self._entered.append((testing._transport, self._app._transport))
        self._app._transport = testing._transport
        return testing

    def __exit__(self, *_: object) -> None:
        transport, previous = self._entered.pop()
        try:
            transport.close()
        finally:
            self._app._transport = previous

    async def __aenter__(self) -> Testing:
        return self.__enter__()

    async def __aexit__(self, *_: object) -> None:
        try:
            for awaitable in self._entered[-1][0].shutdown():
                await awaitable
        finally:
            self.__exit__()


class _Stub(Handler):
    def __init__(self, task: Task[..., Any], function: Callable[..., object]) -> None:
        super().__init__(task._spec, task._queue, function)
        self._task = task

    def _prepare(self, context: Context) -> Invocation:
        return self._task._invocation(context, self._function)


class _LocalTransport(Transport):
    def __init__(self, app: App, eager: bool) -> None:
        self.queue = Queue()
        self.django_stubs: list[Any] = []
        """Django's tasks share the kinds of their queues. The last stub that matches applies."""
        self._app = app
        self._eager = eager
        self._lock = threading.Lock()
        self._startup_hooks = list(app._startup_hooks)
        self._shutdown_hooks = list(app._shutdown_hooks)
        self._has_started = False
        self._loop: asyncio.AbstractEventLoop | None = None
        self._threads = ThreadPoolExecutor(1, "taskd-testing")

    def shutdown(self) -> Iterator[Awaitable[object]]:
        """Calls the remaining shutdown hooks, and yields what the caller must await."""
        while self._has_started and self._shutdown_hooks:
            if inspect.isawaitable(result := self._shutdown_hooks.pop()()):
                yield result

    def close(self) -> None:
        try:
            for awaitable in self.shutdown():
                self._block_on(awaitable)
        finally:
            if loop := self._loop:
                self._threads.submit(_close_loop, loop)
            self._threads.shutdown()

    def request(self, request: Request) -> dict[str, Any]:
        for _ in self._rounds(request):
            self.drain()
        response = self._respond(request)
        if self._runs_tasks(request):
            self.drain(wake=False)
        elif request.wait and not any(response.values()):
            time.sleep(_POLL_SECONDS)
        return response

    async def arequest(self, request: Request) -> dict[str, Any]:
        for _ in self._rounds(request):
            await self.adrain()
        response = self._respond(request)
        if self._runs_tasks(request):
            await self.adrain(wake=False)
        elif request.wait and not any(response.values()):
            await asyncio.sleep(_POLL_SECONDS)
        return response

    def defer(self, request: Request) -> dict[str, Any]:
        return self._respond(request)

    def drain(self, wake: bool = True) -> None:
        for awaitable in self._startup():
            self._block_on(awaitable)
        for context, stub in self._attempts(wake):
            if _execution.is_async(self._app, context.kind, stub):
                self._finish(context, self._block_on(_execution.arun(self._app, context, stub)))
            else:
                self._finish(context, self._run(context, stub))

    async def adrain(self, wake: bool = True) -> None:
        for awaitable in self._startup():
            await awaitable
        for context, stub in self._attempts(wake):
            if _execution.is_async(self._app, context.kind, stub):
                self._finish(context, await _execution.arun(self._app, context, stub))
                continue
            attempt = partial(self._run, context, stub)
            handler = stub or self._app._tasks.get(context.kind)
            self._finish(context, await handler._run_blocking(attempt) if handler else attempt())

    def advance(self, duration_ms: int) -> Iterator[None]:
        """Advances the clock. The caller drains the queue at the start and after each timer."""
        until_ms, has_fired = self.queue.now_ms + duration_ms, True
        while has_fired:
            yield
            with self._lock:
                has_fired = self.queue.fire_timer(until_ms)
        self.queue.now_ms = max(self.queue.now_ms, until_ms)

    def _rounds(self, request: Request) -> Iterator[None]:
        """Like `advance`, but for as long as a wait for results, a published value or events needs it."""
        queue, path = self.queue, request.path.split("/")[3:]
        position = None
        if request.path == "/v1/tasks/wait":
            ids, name, may_wait = json.loads(request.body)["ids"], None, bool(request.wait)
        elif request.path == reader.PATH:
            (position,) = json.loads(request.body)["readers"]
            ids, name, may_wait = [position["id"]], None, bool(request.wait)
        elif path[1:2] == ["published"]:
            ids, name = path[:1], unquote(path[2])
            may_wait = request.deadline is None or request.deadline > time.monotonic()
        else:
            return
        awaited = [queue.records.get(id) for id in ids]
        for _ in range(_TIMERS_MAX):
            yield
            with self._lock:
                unfinished = [record for record in awaited if record and _is_awaited(record, name)]
                if len(unfinished) < len(awaited) or not (may_wait and queue.is_idle):
                    return
                if position and not queue.streams.is_exhausted(position):
                    return
                if not queue.fire_timer(math.inf):
                    break
        # Without a workflow of its own, the task depends on one.
        for records in (unfinished, list(queue.records.values())):
            if runs := [str(record.run) for record in records if record.run and record.state == "running"]:
                raise RuntimeError("\n".join(runs))

    def _startup(self) -> Iterator[Awaitable[object]]:
        while self._startup_hooks:
            if inspect.isawaitable(result := self._startup_hooks.pop(0)()):
                yield result
        self._has_started = True

    def _runs_tasks(self, request: Request) -> bool:
        # Tasks that a handler submits run after the handler has returned.
        creates_work = request.method == "PUT" or request.path == "/v1/tasks" or "/messages/" in request.path
        if not creates_work and request.path.endswith("/cancel"):
            # The cleanups of a workflow.
            creates_work = self.queue.records[request.path.split("/")[3]].run is not None
        return creates_work and self._eager and current.get() is None

    def _attempts(self, wake: bool) -> Iterator[tuple[Context, Handler | None]]:
        """Yields each attempt with its stub. A workflow that has started retains its function."""
        if wake:
            with self._lock:
                self.queue.wake()
        while True:
            with self._lock:
                context = self.queue.start()
            if context is None:
                return
            context._on_write = self._write
            yield context, None if context._start["workflow"] else self._stub_for(context)

    def _stub_for(self, context: Context) -> Handler | None:
        matching = (stub for stub in reversed(self.django_stubs) if stub.matches(context))
        return self.queue.stubs.get(context.kind) or next(matching, None)

    def _run(self, context: Context, stub: Handler | None) -> _execution.End:
        return copy_context().run(_execution.run, self._app, context, stub)

    def _write(self, context: Context, data: bytes) -> None:
        with self._lock:
            if (record := self.queue.records[context.id]).context is context:
                self.queue.streams.write(record, data.decode())

    def _finish(self, context: Context, end: _execution.End) -> None:
        with self._lock:
            self.queue.finish(context, end)

    def _block_on(self, awaitable: Awaitable[T]) -> T:
        """Runs async code for a blocking caller, whose thread may already have an event loop."""

        async def main() -> T:
            return await awaitable

        run: Callable[..., T] = copy_context().run
        if current.get() is not None:
            # The shared loop may be running the handler that is waiting for this result.
            with ThreadPoolExecutor(1) as nested:
                return nested.submit(run, asyncio.run, main()).result()
        # As in a worker, startup hooks and handlers share one loop.
        self._loop = self._loop or asyncio.new_event_loop()
        return self._threads.submit(run, self._loop.run_until_complete, main()).result()

    def _respond(self, request: Request) -> dict[str, Any]:
        body, path = json.loads(request.body or "{}"), request.path.split("/")[3:]
        records = self.queue.records
        with self._lock:
            if request.path == reader.PATH:
                page = self.queue.streams.read(body["readers"][0])
                return {"pages": [page] if any(page.values()) else []}
            if request.path.startswith("/v1/messages/"):
                series = self.queue.series_of(body["task"])
                return {"run": series.send(body["task"], unquote(path[0]), body["value"], body["key"])}
            if not path:
                return {"tasks": [self.queue.submit(task["id"], task) for task in body["tasks"]]}
            if path == ["wait"]:
                known = [records[id] for id in body["ids"] if id in records]
                finished = [record.outcome() for record in known if record.state not in UNFINISHED]
                return {"tasks": finished, "unknown": [id for id in body["ids"] if id not in records]}
            if request.method == "PUT" and len(path) == 1:
                return self.queue.submit(path[0], body)
            if (record := records.get(path[0])) is None:
                raise RequestError(f"task {path[0]} does not exist", 404)
            if path[1:] == ["cancel"]:
                self.queue.cancel(record)
            elif len(path) == 3:
                return _respond_for_workflow(record, path[1], unquote(path[2]), body)
            return record.view()


def _respond_for_workflow(record: Record, resource: str, name: str, body: dict[str, Any]) -> dict[str, Any]:
    if record.run is None:
        raise RequestError(f"task {record.id} is not a workflow", 400)
    if resource == "published":
        return {"state": record.state, "value": record.run.published.get(name)}
    if resource == "messages":
        record.run.send(name, body["value"], body["key"])
    else:
        record.run.signal(name, body["value"])
    return {}


def _is_awaited(record: Record, name: str | None) -> bool:
    """Returns true if a wait for the task's result, or for the published value `name`, must continue."""
    if name is not None and (record.run is None or name in record.run.published):
        return False
    return not record.is_finished


def _close_loop(loop: asyncio.AbstractEventLoop) -> None:
    if tasks := asyncio.all_tasks(loop):
        for task in tasks:
            task.cancel()
        loop.run_until_complete(asyncio.wait(tasks, timeout=5))
    loop.run_until_complete(loop.shutdown_asyncgens())
    loop.close()
