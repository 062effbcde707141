"""The task states of test mode."""

from __future__ import annotations

import heapq
import itertools
import json
import os
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from .. import _execution
from .._context import Context
from .._duration import milliseconds
from .._handler import Handler
from .series import Series
from .streams import Streams
from .workflow import Run

UNFINISHED = ("blocked", "queued", "scheduled", "running")

# The default of `tasks.on_failure_retries`.
_CALLBACK_RETRIES = 5

# Ends a wait for a task that always snoozes.
_SNOOZES_MAX = 1000


@dataclass(frozen=True)
class Submitted:
    """A snapshot of a task in test mode."""

    id: str
    kind: str
    args: list[Any]
    kwargs: dict[str, Any]
    state: str
    attempts: int
    headers: dict[str, Any]


class Record:
    def __init__(self, id: str, spec: dict[str, Any], position: int) -> None:
        self.id = id
        self.spec = spec
        self.position = position
        self.state = "blocked"
        self.submitted_ms = time.time_ns() // 1_000_000
        self.attempts = 0
        self.snoozes = 0
        self.blockers = 0
        self.dependents: list[Record] = []
        self.reported: dict[str, Any] = {}
        self.end: _execution.End = {}
        self.context: Context | None = None
        # The error that dependents inherit, if this task or one of its dependencies failed.
        self.cause: dict[str, str] | None = None
        self.run: Run | None = None
        self.nominal: dict[str, str] | None = None
        # Informs the workflow or the series that the task belongs to.
        self.on_finished: Callable[[], None] = lambda: None

    @property
    def is_finished(self) -> bool:
        return self.state not in UNFINISHED

    def outcome(self) -> dict[str, Any]:
        return {**self.end, "id": self.id, "state": self.state}

    def view(self) -> dict[str, Any]:
        return {
            **self.outcome(),
            "spec": self.spec,
            "submitted_ms": self.submitted_ms,
            "attempts": [],
            "attempt_count": self.attempts,
            "progress": self.reported,
        }

    def snapshot(self) -> Submitted:
        payload = json.loads(self.spec["payload"])
        args, kwargs = payload.get("args", []), payload.get("kwargs", {})
        return Submitted(
            self.id, self.spec["kind"], args, kwargs, self.state, self.attempts, payload.get("headers", {})
        )


class Queue:
    """Task states and the order of execution. The caller serializes access."""

    def __init__(self) -> None:
        self.records: dict[str, Record] = {}
        self.streams = Streams(self.records)
        self.stubs: dict[str, Handler] = {}
        self.nominal: dict[str, str] | None = None
        """The nominal time of new tasks. Steps have that of their workflow."""
        self._series: dict[tuple[str, str], Series] = {}
        self._ready: list[tuple[int, int, str]] = []
        self._positions = itertools.count()
        self._snoozed: list[Record] = []
        self._by_key: dict[str, Record] = {}
        self._by_unique: dict[tuple[str, str], Record] = {}
        self.now_ms = time.time_ns() // 1_000_000
        """The simulated time of workflows, in Unix milliseconds."""
        self._timers: list[tuple[int, int, Callable[[], None]]] = []
        self._timer_numbers = itertools.count()
        self._running = 0

    @property
    def is_idle(self) -> bool:
        """True if only a timer or a request can change the state of a task."""
        return not (self._ready or self._snoozed or self._running)

    def set_timer(self, delay_ms: int, callback: Callable[[], None]) -> None:
        heapq.heappush(self._timers, (self.now_ms + delay_ms, next(self._timer_numbers), callback))

    def fire_timer(self, until_ms: float) -> bool:
        """Advances the clock to the next timer. Returns false if there is none until `until_ms`."""
        if not self._timers or self._timers[0][0] > until_ms:
            return False
        self.now_ms, _, callback = heapq.heappop(self._timers)
        callback()
        return True

    def series_of(self, spec: dict[str, Any]) -> Series:
        return self._series.setdefault((spec["kind"], spec["unique"]), Series(self))

    def submit(self, id: str, spec: dict[str, Any]) -> dict[str, Any]:
        if existing := self._by_key.get(spec.get("idempotency_key", "")):
            return {"id": existing.id}
        waiting = self._by_unique.get((spec["kind"], spec.get("unique", "")))
        if waiting and waiting.state == "queued" and not waiting.attempts and "after" not in spec:
            if "debounce" in spec:
                waiting.spec["payload"] = spec["payload"]
            return {"id": waiting.id}
        record = self.records[id] = Record(id, spec, next(self._positions))
        parent = self.records.get((spec.get("step") or {}).get("run", ""))
        record.nominal = parent.nominal if parent else self.nominal
        if spec.get("workflow"):
            record.run = Run(self, record)
            if "unique" in spec:
                self.series_of(spec).add(record.run)
        if "idempotency_key" in spec:
            self._by_key[spec["idempotency_key"]] = record
        if "unique" in spec and "after" not in spec:
            self._by_unique[spec["kind"], spec["unique"]] = record
        for dependency in (self.records[other] for other in spec.get("after", ())):
            if dependency.state in UNFINISHED:
                dependency.dependents.append(record)
                record.blockers += 1
            elif dependency.state != "succeeded":
                self.cancel(record, dependency)
        if "step" in spec and "delay" in spec:
            self._defer(record, milliseconds(spec["delay"], "delay"))
        self._enqueue(record)
        return {"id": id}

    def cancel(self, record: Record, dependency: Record | None = None) -> None:
        """Cancels a task and its dependents, on request or because `dependency` did not succeed."""
        pending = [(record, dependency)]
        while pending:
            record, dependency = pending.pop()
            if record.context:
                record.context._cancelled = True
            elif record.run and record.state == "running":
                record.run.stop({"state": "cancelled", "error": {"message": "the workflow was cancelled"}})
            elif record.state in UNFINISHED:
                reason = "the task was cancelled"
                if dependency:
                    record.cause, reason = dependency.cause, f"the dependency {dependency.id} did not succeed"
                record.state, record.end = "cancelled", {"error": record.cause or {"message": reason}}
                pending.extend((dependent, record) for dependent in record.dependents)
                record.on_finished()

    def wake(self) -> None:
        """Queues the snoozed tasks."""
        while self._snoozed:
            record = self._snoozed.pop()
            if record.state == "scheduled":
                record.state = "blocked"
                self._enqueue(record)
                if record.snoozes >= _SNOOZES_MAX:
                    raise RuntimeError(f"{record.spec['kind']} has snoozed {record.snoozes} times")

    def make_ready(self, record: Record) -> None:
        record.state = "queued"
        if record.attempts and record.spec.get("fifo"):
            # As in a cluster, the tasks that are already waiting overtake a retry.
            record.position = next(self._positions)
        heapq.heappush(self._ready, (-record.spec.get("priority", 0), record.position, record.id))

    def start(self) -> Context | None:
        """Starts an attempt of the next task, if there is one."""
        while self._ready:
            record = self.records[heapq.heappop(self._ready)[2]]
            if record.state != "queued":
                continue
            if record.run and "unique" in record.spec and self.series_of(record.spec).is_locked:
                continue
            record.state = "running"
            if record.run and record.spec["kind"] not in self.stubs:
                record.run.start()
                continue
            self._running += 1
            record.attempts += 1
            start = {
                "attempt": {"task": record.id, "number": record.attempts},
                "kind": record.spec["kind"],
                "payload": record.spec["payload"],
                "token": f"{'0' * 32}:1:{record.id}.{record.attempts}",
                "retries_left": record.spec.get("retries", 0) + 1 + record.snoozes - record.attempts,
                "submitted_ms": record.submitted_ms,
                "failure": record.spec.get("failure"),
                "step": record.spec.get("step"),
                "nominal": record.nominal,
                "workflow": record.spec.get("history"),
                "checkpoint": record.reported.get("checkpoint"),
                "inputs": [self.records[id].outcome() for id in record.spec.get("after", ())],
            }
            record.context = Context(start, self._report)
            if not start["workflow"]:
                self.streams.start(record)
            return record.context
        return None

    def finish(self, context: Context, end: _execution.End) -> None:
        record = self.records[context.id]
        record.context, record.end = None, end
        self._running -= 1
        if context.cancelled:
            self.cancel(record)
        elif end["outcome"] == "succeeded":
            self.conclude(record, "succeeded", end)
        elif end.get("snoozed"):
            record.state, record.end = "scheduled", {}
            record.snoozes += 1
            if "step" in record.spec:
                self._defer(record, max(end["retry_after_ms"], 1))
            else:
                self._snoozed.append(record)
        elif context.retries_left and not end["permanent"]:
            record.state = "blocked"
            self._enqueue(record)
        else:
            is_dead = record.spec.get("retries") and not end["permanent"]
            self.conclude(record, "dead" if is_dead else "failed", end)

    def conclude(self, record: Record, state: str, end: _execution.End) -> None:
        """Gives a task or a workflow that has run its final state."""
        record.state, record.end = state, end
        if state not in ("succeeded", "cancelled"):
            error = end["error"]
            record.cause = {**error, "message": f"dependency {record.id} failed: {error['message']}"}
            if kind := record.spec.get("on_failure_kind"):
                callback = {"kind": kind, "payload": record.spec["payload"], "retries": _CALLBACK_RETRIES}
                self.submit(os.urandom(16).hex(), {**callback, "failure": record.outcome()})
        for dependent in record.dependents:
            if state == "succeeded":
                dependent.blockers -= 1
                self._enqueue(dependent)
            else:
                self.cancel(dependent, record)
        record.on_finished()

    def _defer(self, record: Record, delay_ms: int) -> None:
        """Lets a step of a workflow wait for the simulated clock."""

        def release() -> None:
            if record.state == "scheduled":
                record.state = "blocked"
                self._enqueue(record)

        record.state = "scheduled"
        self.set_timer(delay_ms, release)

    def _report(self, context: Context, fields: dict[str, Any]) -> None:
        self.records[context.id].reported.update(fields)

    def _enqueue(self, record: Record) -> None:
        if record.state == "blocked" and not record.blockers:
            self.make_ready(record)
