"""Test mode: an in-memory replacement for the cluster, which runs the handlers itself."""

from __future__ import annotations

import asyncio
import heapq
import inspect
import json
import threading
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, TypeVar

from . import _execution
from ._context import Context, current
from ._errors import RequestError
from ._transport import Request, Transport

if TYPE_CHECKING:
    from ._app import App

T = TypeVar("T")

_UNFINISHED = ("blocked", "queued", "running")

# The interval at which a wait checks for a task that another thread or coroutine is running.
_POLL_SECONDS = 0.005


@dataclass(frozen=True)
class Submitted:
    """A snapshot of a task in test mode."""

    id: str
    kind: str
    args: list[Any]
    kwargs: dict[str, Any]
    state: str
    attempts: int


class Testing:
    """The tasks of one `with app.testing()` block."""

    # Tells pytest that this is not a test class.
    __test__ = False

    def __init__(self, app: App, eager: bool) -> None:
        self._transport = _LocalTransport(app, eager)

    @property
    def submitted(self) -> Sequence[Submitted]:
        """The tasks in submission order."""
        return [record.snapshot() for record in list(self._transport.queue.records.values())]

    def run(self) -> None:
        """Runs all waiting tasks, and the tasks that they submit."""
        self._transport.drain()

    async def arun(self) -> None:
        """The async variant of `run`. Async handlers run on the caller's event loop."""
        await self._transport.adrain()

    def _close(self) -> None:
        self._transport.close()


class _Record:
    def __init__(self, id: str, spec: dict[str, Any], position: int) -> None:
        self.id = id
        self.spec = spec
        self.position = position
        self.state = "blocked"
        self.attempts = 0
        self.blockers = 0
        self.dependents: list[_Record] = []
        self.reported: dict[str, Any] = {}
        self.end: _execution.End = {}
        self.context: Context | None = None
        # The error that dependents inherit, if this task or one of its dependencies failed.
        self.cause: dict[str, str] | None = None

    def outcome(self) -> dict[str, Any]:
        return {**self.end, "id": self.id, "state": self.state}

    def snapshot(self) -> Submitted:
        payload = json.loads(self.spec["payload"])
        args, kwargs = payload.get("args", []), payload.get("kwargs", {})
        return Submitted(self.id, self.spec["kind"], args, kwargs, self.state, self.attempts)


class _Queue:
    """Task states and the order of execution. The caller serializes access."""

    def __init__(self) -> None:
        self.records: dict[str, _Record] = {}
        self._ready: list[tuple[int, int, str]] = []
        self._by_key: dict[str, _Record] = {}
        self._by_unique: dict[tuple[str, str], _Record] = {}

    def submit(self, id: str, spec: dict[str, Any]) -> dict[str, Any]:
        if existing := self._by_key.get(spec.get("idempotency_key", "")):
            return {"id": existing.id}
        waiting = self._by_unique.get((spec["kind"], spec.get("unique", "")))
        if waiting and waiting.state == "queued" and "after" not in spec:
            if "debounce" in spec:
                waiting.spec["payload"] = spec["payload"]
            return {"id": waiting.id}
        record = self.records[id] = _Record(id, spec, len(self.records))
        if "idempotency_key" in spec:
            self._by_key[spec["idempotency_key"]] = record
        if "unique" in spec and "after" not in spec:
            self._by_unique[spec["kind"], spec["unique"]] = record
        for dependency in (self.records[other] for other in spec.get("after", ())):
            if dependency.state in _UNFINISHED:
                dependency.dependents.append(record)
                record.blockers += 1
            elif dependency.state != "succeeded":
                self.cancel(record, dependency)
        self._enqueue(record)
        return {"id": id}

    def cancel(self, record: _Record, dependency: _Record | None = None) -> None:
        """Cancels a task and its dependents, on request or because `dependency` did not succeed."""
        pending = [(record, dependency)]
        while pending:
            record, dependency = pending.pop()
            if record.context:
                record.context._cancelled = True
            elif record.state in _UNFINISHED:
                reason = "the task was cancelled"
                if dependency:
                    record.cause, reason = dependency.cause, f"the dependency {dependency.id} did not succeed"
                record.state, record.end = "cancelled", {"error": record.cause or {"message": reason}}
                pending.extend((dependent, record) for dependent in record.dependents)

    def start(self) -> Context | None:
        """Starts an attempt of the next task, if there is one."""
        while self._ready:
            record = self.records[heapq.heappop(self._ready)[2]]
            if record.state != "queued":
                continue
            record.state = "running"
            record.attempts += 1
            start = {
                "attempt": {"task": record.id, "number": record.attempts},
                "kind": record.spec["kind"],
                "payload": record.spec["payload"],
                "token": f"{'0' * 32}:1:{record.id}.{record.attempts}",
                "retries_left": record.spec.get("retries", 0) + 1 - record.attempts,
                "checkpoint": record.reported.get("checkpoint"),
                "inputs": [self.records[id].outcome() for id in record.spec.get("after", ())],
            }
            record.context = Context(start, self._report)
            return record.context
        return None

    def finish(self, context: Context, end: _execution.End) -> None:
        record = self.records[context.id]
        record.context, record.end = None, end
        if context.cancelled:
            self.cancel(record)
        elif end["outcome"] == "succeeded":
            record.state = "succeeded"
            for dependent in record.dependents:
                dependent.blockers -= 1
                self._enqueue(dependent)
        elif context.retries_left and not end["permanent"]:
            record.state = "blocked"
            self._enqueue(record)
        else:
            record.state = "dead" if record.spec.get("retries") and not end["permanent"] else "failed"
            error = end["error"]
            record.cause = {**error, "message": f"dependency {record.id} failed: {error['message']}"}
            for dependent in record.dependents:
                self.cancel(dependent, record)

    def _report(self, context: Context, fields: dict[str, Any]) -> None:
        self.records[context.id].reported.update(fields)

    def _enqueue(self, record: _Record) -> None:
        if record.state == "blocked" and not record.blockers:
            record.state = "queued"
            heapq.heappush(self._ready, (-record.spec.get("priority", 0), record.position, record.id))


class _LocalTransport(Transport):
    def __init__(self, app: App, eager: bool) -> None:
        self.queue = _Queue()
        self._app = app
        self._eager = eager
        self._lock = threading.Lock()
        self._startup_hooks = list(app._startup_hooks)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._threads = ThreadPoolExecutor(1, "taskd-testing")

    def close(self) -> None:
        if loop := self._loop:
            self._threads.submit(_close_loop, loop)
        self._threads.shutdown()

    def request(self, request: Request) -> dict[str, Any]:
        if request.path == "/v1/tasks/wait":
            self.drain()
        response = self._respond(request)
        if self._runs_tasks(request):
            self.drain()
        elif request.wait and not (response["tasks"] or response["unknown"]):
            time.sleep(_POLL_SECONDS)
        return response

    async def arequest(self, request: Request) -> dict[str, Any]:
        if request.path == "/v1/tasks/wait":
            await self.adrain()
        response = self._respond(request)
        if self._runs_tasks(request):
            await self.adrain()
        elif request.wait and not (response["tasks"] or response["unknown"]):
            await asyncio.sleep(_POLL_SECONDS)
        return response

    def drain(self) -> None:
        while self._startup_hooks:
            if inspect.isawaitable(result := self._startup_hooks.pop(0)()):
                self._block_on(result)
        for context in self._attempts():
            if _execution.is_async(self._app, context.kind):
                self._finish(context, self._block_on(_execution.arun(self._app, context)))
            else:
                self._finish(context, copy_context().run(_execution.run, self._app, context))

    async def adrain(self) -> None:
        while self._startup_hooks:
            if inspect.isawaitable(result := self._startup_hooks.pop(0)()):
                await result
        for context in self._attempts():
            if _execution.is_async(self._app, context.kind):
                self._finish(context, await _execution.arun(self._app, context))
            else:
                self._finish(context, copy_context().run(_execution.run, self._app, context))

    def _runs_tasks(self, request: Request) -> bool:
        # Tasks that a handler submits run after the handler has returned.
        is_submission = request.method == "PUT" or request.path == "/v1/tasks"
        return is_submission and self._eager and current.get() is None

    def _attempts(self) -> Iterator[Context]:
        while True:
            with self._lock:
                context = self.queue.start()
            if context is None:
                return
            yield context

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
            if not path:
                return {"tasks": [self.queue.submit(task["id"], task) for task in body["tasks"]]}
            if path == ["wait"]:
                known = [records[id] for id in body["ids"] if id in records]
                finished = [record.outcome() for record in known if record.state not in _UNFINISHED]
                return {"tasks": finished, "unknown": [id for id in body["ids"] if id not in records]}
            if request.method == "PUT":
                return self.queue.submit(path[0], body)
            if (record := records.get(path[0])) is None:
                raise RequestError(f"task {path[0]} does not exist", 404)
            if path[1:] == ["cancel"]:
                self.queue.cancel(record)
            return {"state": record.state, "attempt_count": record.attempts, "progress": record.reported}


def _close_loop(loop: asyncio.AbstractEventLoop) -> None:
    if tasks := asyncio.all_tasks(loop):
        for task in tasks:
            task.cancel()
        loop.run_until_complete(asyncio.wait(tasks, timeout=5))
    loop.run_until_complete(loop.shutdown_asyncgens())
    loop.close()
