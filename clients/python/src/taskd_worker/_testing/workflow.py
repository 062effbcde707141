"""The workflow engine of test mode. Its sleeps and timeouts use the queue's simulated clock."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from .._duration import milliseconds
from .._encoding import json as _json
from .._errors import RequestError, failure_of
from .._log import logger
from .._replay.decision import HISTORY_BYTES_MAX, HISTORY_RESERVE_BYTES, published_problem
from .history import Inbox, Journal, Outcome

if TYPE_CHECKING:
    from .queue import Queue, Record

# The cluster's limit for the number of a workflow's ancestors.
_DEPTH_MAX = 8

# The options that a workflow passes to its decisions.
_INHERITED = {"kind", "payload", "priority", "after"}


class Run:
    """A workflow. It runs one decision at a time until it has an outcome, and then its cleanups."""

    def __init__(self, queue: Queue, record: Record) -> None:
        self.bug = ""
        """The error of the decision that has suspended the workflow."""
        self.published: dict[str, str] = {}
        self.record = record
        self.inbox = Inbox()
        self._queue = queue
        # The specifications of the workflow's ancestors and of the workflow itself.
        self._lineage: list[dict[str, Any]] = [*record.spec.get("ancestors", ()), record.spec]
        self._decision_spec = {name: value for name, value in record.spec.items() if name in _INHERITED}
        self._journal = Journal(self.inbox, lambda: queue.now_ms)
        # The unfinished decision, steps and cleanup.
        self._tasks: dict[str, Record] = {}
        # None until the workflow starts, and while a decision is unfinished.
        self._wait: dict[str, list[str]] | None = None
        self._outcome: Outcome | None = None
        # The `restart` of the last decision. It takes effect after the cleanups, unless one fails.
        self._restart: dict[str, Any] | None = None
        # The predecessor's remaining cleanups, until the first decision after a restart is stored.
        self._inherited_cleanups: list[dict[str, Any]] = []
        # The failed cleanups of the workflow and of its descendants.
        self._cleanup_errors: list[dict[str, Any]] = []

    def __str__(self) -> str:
        subject = f"the workflow {self.record.spec['kind']}"
        if self.bug:
            return f"{subject} is suspended, because {self.bug}"
        names = ", ".join(self._journal.unfinished)
        children = [str(task.run) for task in self._tasks.values() if task.run]
        return "\n".join(
            [f"{subject} waits for {names}: send signals and messages before waiting", *children]
        )

    @property
    def accepts_messages(self) -> bool:
        return not self.record.is_finished and (self._outcome is None or self._restart is not None)

    @property
    def is_cancelled(self) -> bool:
        """True after a cancellation, even if a cleanup has then failed the workflow."""
        return bool((self._outcome or self.record.outcome())["state"] == "cancelled")

    def start(self) -> None:
        if timeout := self.record.spec.get("run_timeout"):
            self._queue.set_timer(milliseconds(timeout, "timeout"), self._time_out)
        self._begin()

    def signal(self, name: str, value: object) -> None:
        text = _json.dumps(value)
        if self.inbox.has_signal(name, text):
            return
        if self.record.is_finished or self.inbox.is_full_of_signals():
            raise RequestError(f"the workflow {self.record.id} accepts no more signals", 409)
        if self._journal.finished.get(name, {}).get("kind") == "signal" and not self._restart:
            raise RequestError(f"the wait for the signal {name} has timed out", 409)
        self.inbox.add_signal(name, text)
        if self._outcome is None:
            self._journal.deliver_signal(name)
            self._resume()

    def is_repetition(self, key: str) -> bool:
        """True if the workflow has read the message with `key`, or has it and was not cancelled."""
        return self.inbox.has_read(key) or (self.inbox.has_key(key) and not self.is_cancelled)

    def send(self, topic: str, value: object, key: str, task: dict[str, Any] | None = None) -> None:
        if self.inbox.has_key(key):
            return
        if not self.accepts_messages:
            raise RequestError(f"the workflow {self.record.id} accepts no more messages", 409)
        awaited = [name for names in (self._wait or {}).values() for name in names]
        if topic not in self._journal.receivers(awaited).values():
            self.inbox.require_room()
        self.inbox.add_message(topic, _json.dumps(value), key, task)
        self._resume()

    def stop(self, outcome: Outcome) -> None:
        """Sets the outcome, unless there is one, and cancels the unfinished steps."""
        if self._restart:
            self._outcome, self._restart = outcome, None
        elif self._outcome is None:
            self._end(outcome)

    def _begin(self) -> None:
        """Starts the first decision of an empty history."""
        self._inherited_cleanups = self._journal.cleanups
        self._journal = Journal(self.inbox, lambda: self._queue.now_ms)
        self._outcome = self._restart = None
        self._decide()

    def _end(self, outcome: Outcome) -> None:
        self._outcome, self._wait, self.bug = outcome, None, ""
        if not (tasks := list(self._tasks.values())):
            self._continue()
        for task in tasks:
            self._queue.cancel(task)

    def _time_out(self) -> None:
        # A timeout must not hide a bug.
        if not self.bug:
            self.stop({"state": "timed_out", "error": {"message": "the workflow exceeded its timeout"}})

    def _continue(self) -> None:
        if self._outcome is None:
            self._resume()
        elif not self._tasks:
            self._clean_up(self._outcome)

    def _resume(self) -> None:
        """Starts the next decision if the last one has what it waits for."""
        if self._wait is None:
            return
        ((mode, names),) = self._wait.items()
        is_ready = self._journal.satisfy(mode, names)
        if self._journal.size > HISTORY_BYTES_MAX + HISTORY_RESERVE_BYTES:
            message = "the workflow exceeds the limit of 3 MiB of history: use flow.restart() or children"
            self.stop({"state": "failed", "error": {"message": message}})
        elif is_ready:
            self._decide()

    def _decide(self) -> None:
        self._wait = None
        history = {"run": self.record.id, **self._journal.state()}
        self._submit("", {**self._decision_spec, "history": history}, self._apply)

    def _apply(self, end: Outcome) -> None:
        if self._outcome is not None:
            return
        if not (decision := end.get("decision")):
            if end.get("permanent"):
                self.stop(end)
            else:
                self.bug = str(failure_of(end))
            return
        self.bug = self._problem_of(decision)
        if self.bug:
            return
        if "outcome" in decision and self._journal.withdraw_timeout():
            self._decide()
            return
        self._journal.register(decision)
        self._inherited_cleanups = []
        self.published.update(decision.get("published", {}))
        for step in decision.get("steps", ()):
            self._start_step(step)
        self._wait, self._restart = decision.get("wait"), decision.get("restart")
        if outcome := decision.get("outcome"):
            self._end({**outcome, "state": "failed" if "error" in outcome else "succeeded"})
        elif self._restart:
            self._end({"state": "succeeded"})

    def _problem_of(self, decision: dict[str, Any]) -> str:
        """Returns the reason why the cluster would reject a decision, or an empty string."""
        tasks = [step.get("task", {}) for step in decision.get("steps", ())]
        if held := _keys(self._lineage) & _keys(tasks):
            return f"a step would wait forever for the lock or limit {min(held)}, which its workflow holds"
        if len(self._lineage) > _DEPTH_MAX and any(task.get("workflow") for task in tasks):
            return f"child workflows are nested too deeply (maximum {_DEPTH_MAX} levels)"
        # The replay does not know the values that were published before a restart.
        published = {**self.published, **decision.get("published", {})}
        return published_problem(len(published), sum(len(text.encode()) for text in published.values())) or ""

    def _start_step(self, step: dict[str, Any]) -> None:
        name, journal = step["name"], self._journal
        id = journal.add(step)

        def finish(outcome: Outcome) -> None:
            # A timer outlasts a restart and a withdrawn timeout, after which another step can have the name.
            if self._outcome is None and self._journal.unfinished.get(name, {}).get("id") == id:
                if "signal" in step or "topic" in step:
                    journal.time_out(name)
                else:
                    journal.finish(name, outcome)
                self._resume()

        if task := step.get("task"):
            self._submit(name, {**task, "ancestors": self._lineage}, finish)
        elif "until_ms" in step:
            delay_ms = max(step["until_ms"] - self._queue.now_ms, 1)
            self._queue.set_timer(delay_ms, lambda: finish({"state": "succeeded"}))
        elif delay_ms := step.get("sleep_ms") or step.get("timeout_ms"):
            self._queue.set_timer(delay_ms, lambda: finish({"state": "succeeded"}))

    def _clean_up(self, outcome: Outcome) -> None:
        def finished(end: Outcome) -> None:
            if end["state"] != "succeeded":
                message = f"cleanup {cleanup['name']} failed: {end['error']['message']}"
                self._cleanup_errors.append({**end["error"], "message": message})

        cleanups = self._inherited_cleanups or self._journal.cleanups
        for cleanup in reversed(cleanups):
            if cleanup["on"] == "always" or outcome["state"] != "succeeded":
                cleanups.remove(cleanup)
                self._submit(cleanup["name"], cleanup["task"], finished, is_cleanup=True)
                return
        if self._restart and not self._cleanup_errors:
            self.inbox.remove_signals(self._restart["read_signals"])
            self._decision_spec.update(payload=self._restart["payload"], after=())
            self._begin()
        elif not self.record.is_finished:
            outcome = _after_cleanups(outcome, self._cleanup_errors)
            if self._restart:
                outcome["error"]["message"] += "; the workflow did not restart"
                self._restart = None
            self._queue.conclude(self.record, outcome["state"], outcome)
            if outcome["state"] == "succeeded" and (count := self.inbox.unread_count):
                kind = self.record.spec["kind"]
                logger().warning(
                    "workflow %s %s succeeded with %d unread messages", kind, self.record.id, count
                )

    def _submit(
        self, name: str, spec: dict[str, Any], then: Callable[[Outcome], None], *, is_cleanup: bool = False
    ) -> None:
        id = os.urandom(16).hex()

        def finished() -> None:
            task = self._tasks.pop(id)
            for error in task.run._cleanup_errors if task.run else ():
                self._cleanup_errors.append({**error, "message": f"child {name}: {error['message']}"})
            then(task.outcome())
            self._continue()

        step = {"run": self.record.id, "workflow": self.record.spec["kind"], "step": name}
        if is_cleanup:
            step["undoes"] = step["workflow"]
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


def _keys(specs: list[dict[str, Any]]) -> set[str]:
    return {key for spec in specs for key in (*spec.get("lock", ()), *spec.get("limit", ()))}
