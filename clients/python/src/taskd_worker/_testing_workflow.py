"""The workflow engine of test mode. Its sleeps and timeouts use the queue's simulated clock."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from . import _json
from ._duration import milliseconds
from ._errors import RequestError, failure_of
from ._replay import HISTORY_BYTES_MAX, STEPS_MAX

if TYPE_CHECKING:
    from ._testing_queue import Queue, Record

# The state of a task or a gate, with its result or error.
Outcome = dict[str, Any]


# The cluster's charges for an entry of the history, and for an error.
_ITEM_BYTES = 100
_ERROR_BYTES = 750

# The options that a workflow passes to its decisions.
_INHERITED = {"kind", "payload", "priority", "after"}


class Run:
    """A workflow. It runs one decision at a time until it has an outcome, and then its cleanups."""

    def __init__(self, queue: Queue, record: Record) -> None:
        self.bug = ""
        """The error of the decision that has suspended the workflow."""
        self._queue = queue
        self._record = record
        self._history: dict[str, Any] = {"run": record.id}
        self._history_bytes = 0
        self._values: dict[str, str] = {}
        self._cleanups: list[dict[str, Any]] = []
        self._signals: dict[str, str] = {}
        self._finished: dict[str, dict[str, Any]] = {}
        self._unfinished: dict[str, dict[str, Any]] = {}
        # The unfinished decision, steps and cleanup.
        self._tasks: dict[str, Record] = {}
        self._wait: dict[str, list[str]] | None = {"all": []}
        self._outcome: Outcome | None = None
        self._cleanup_errors: list[dict[str, Any]] = []

    def __str__(self) -> str:
        subject = f"the workflow {self._record.spec['kind']}"
        if self.bug:
            return f"{subject} is suspended, because {self.bug}"
        return f"{subject} waits for {', '.join(self._unfinished)}: send signals before requesting the result"

    def start(self) -> None:
        if timeout := self._record.spec.get("run_timeout"):
            self._queue.set_timer(milliseconds(timeout, "timeout"), self._time_out)
        self._continue()

    def signal(self, name: str, value: object) -> None:
        text = _json.dumps(value)
        if self._signals.get(name) == text:
            return
        if name in self._signals:
            raise RequestError(f"the signal {name} has already been sent with another value", 409)
        if self._record.is_finished or len(self._signals) >= STEPS_MAX:
            raise RequestError(f"the workflow {self._record.id} accepts no more signals", 409)
        if self._finished.get(name, {}).get("kind") == "signal":
            raise RequestError(f"the wait for the signal {name} has timed out", 409)
        self._signals[name] = text
        if self._unfinished.get(name, {}).get("kind") == "signal":
            self._finish_step(name, {"state": "succeeded", "result": text})

    def stop(self, outcome: Outcome) -> None:
        """Sets the outcome, unless there is one, and cancels the unfinished steps."""
        if self._outcome is None:
            self._outcome, self.bug = outcome, ""
            if not (tasks := list(self._tasks.values())):
                self._continue()
            for task in tasks:
                self._queue.cancel(task)

    def _time_out(self) -> None:
        # A timeout must not hide a bug.
        if not self.bug:
            self.stop({"state": "timed_out", "error": {"message": "the workflow exceeded its timeout"}})

    def _continue(self) -> None:
        if self._outcome is not None:
            if not self._tasks:
                self._clean_up(self._outcome)
        elif self._history_bytes > HISTORY_BYTES_MAX:
            message = "the workflow exceeds the limit of 2 MiB of history: return references to large data"
            self.stop({"state": "failed", "error": {"message": message}})
        elif self._wait is not None:
            ((mode, names),) = self._wait.items()
            if (all if mode == "all" else any)(name in self._finished for name in names):
                self._decide()

    def _decide(self) -> None:
        self._wait = None
        history = {
            **self._history,
            "values": dict(self._values),
            "cleanups": [cleanup["name"] for cleanup in self._cleanups],
            "steps": [*self._finished.values(), *self._unfinished.values()],
        }
        inherited = {name: value for name, value in self._record.spec.items() if name in _INHERITED}
        self._submit("", {**inherited, "history": history}, self._apply)

    def _apply(self, end: Outcome) -> None:
        if self._outcome is not None:
            return
        if not (decision := end.get("decision")):
            if end.get("permanent"):
                self.stop(end)
            else:
                self.bug = str(failure_of(end))
            return
        tasks = [step.get("task", {}) for step in decision.get("steps", ())]
        if held := _keys(self._record.spec).intersection(key for task in tasks for key in _keys(task)):
            self.bug = (
                f"a step would wait forever for the lock or limit {min(held)}, which its workflow holds"
            )
            return
        self._history.setdefault("version", decision["version"])
        for name, text in decision.get("values", {}).items():
            self._values[name] = text
            self._charge(name, text)
        for cleanup in decision.get("cleanups", ()):
            self._cleanups.append(cleanup)
            self._charge(cleanup["name"], cleanup["task"]["payload"])
        for step in decision.get("steps", ()):
            self._start_step(step["name"], step)
        if outcome := decision.get("outcome"):
            self.stop({**outcome, "state": "failed" if "error" in outcome else "succeeded"})
        self._wait = decision.get("wait")

    def _start_step(self, name: str, step: dict[str, Any]) -> None:
        task = step.get("task")
        kind = task["kind"] if task else "signal" if "signal" in step else "sleep"
        self._unfinished[name] = {"name": name, "kind": kind, "id": os.urandom(16).hex()}
        self._charge(name, kind)
        if task:
            self._submit(name, task, lambda outcome: self._finish_step(name, outcome))
        elif kind == "signal" and name in self._signals:
            self._finish_step(name, {"state": "succeeded", "result": self._signals[name]})
        elif delay := step.get("sleep_ms") or step.get("timeout_ms"):
            state = "succeeded" if kind == "sleep" else "timed_out"
            self._queue.set_timer(delay, lambda: self._finish_step(name, {"state": state}))

    def _finish_step(self, name: str, outcome: Outcome) -> None:
        if self._outcome is None and (step := self._unfinished.pop(name, None)):
            # The history has no tracebacks.
            error = {**outcome.get("error", {}), "traceback": None}
            self._finished[name] = {**step, **outcome, "error": error}
            has_failed = outcome["state"] != "succeeded"
            self._history_bytes += _ERROR_BYTES if has_failed else len(outcome.get("result", "").encode())
            # A decision that is being applied continues afterward.
            if self._wait is not None:
                self._continue()

    def _charge(self, name: str, content: str) -> None:
        self._history_bytes += _ITEM_BYTES + len((name + content).encode())

    def _clean_up(self, outcome: Outcome) -> None:
        def finished(end: Outcome) -> None:
            if end["state"] != "succeeded":
                message = f"cleanup {cleanup['name']} failed: {end['error']['message']}"
                self._cleanup_errors.append({**end["error"], "message": message})

        while self._cleanups:
            cleanup = self._cleanups.pop()
            if cleanup["on"] == "always" or outcome["state"] != "succeeded":
                self._submit(cleanup["name"], cleanup["task"], finished)
                return
        if not self._record.is_finished:
            outcome = _after_cleanups(outcome, self._cleanup_errors)
            self._queue.conclude(self._record, outcome["state"], outcome)

    def _submit(self, name: str, spec: dict[str, Any], then: Callable[[Outcome], None]) -> None:
        id = os.urandom(16).hex()

        def finished() -> None:
            then(self._tasks.pop(id).outcome())
            self._continue()

        step = {"run": self._record.id, "workflow": self._record.spec["kind"], "step": name}
        self._queue.submit(id, {**spec, "step": step})
        self._tasks[id] = self._queue.records[id]
        self._tasks[id].on_finished = finished


def _after_cleanups(outcome: Outcome, errors: list[dict[str, Any]]) -> Outcome:
    """Returns the final outcome, whose message names the failed cleanups before the workflow's own error."""
    if not errors:
        return outcome
    state, messages = outcome["state"], [error["message"] for error in errors]
    if state in ("succeeded", "cancelled"):
        messages += ["the workflow had been cancelled"] * (state == "cancelled")
        return {"state": "failed", "error": {**errors[0], "message": "; ".join(messages)}}
    own = outcome["error"]
    return {"state": state, "error": {**own, "message": "; ".join([*messages, own["message"]])}}


def _keys(spec: dict[str, Any]) -> set[str]:
    return {*spec.get("lock", ()), *spec.get("limit", ())}
