"""Selects a process for each assignment, and declines those for which none becomes available."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Collection, Iterator
from typing import Any, NamedTuple

from .. import _downloads
from .._encoding import references
from . import channel
from .attempt import ended
from .channel import Key
from .histories import ENTRIES_MAX, CachedHistory
from .pool import DECISIONS, Pool
from .process import Process
from .session import Session

# Each extra process is a full interpreter, so a high concurrency must not determine their number. The lower
# limit applies to repeated attempts, because one crash can make hundreds of tasks suspects.
_EXTRAS_MAX = 32
_EXTRAS_FOR_SUSPECTS_MAX = 8

# The time for which an assignment waits for a process that is starting, and for one that is busy.
_STARTING_SECONDS = 30.0
_BUSY_SECONDS = 0.5

# The time for which an assignment avoids a process that may soon be killed. It covers the default grace.
_STOPPING_SECONDS = 2.5

_DECLINED_MS = 2000

# Bounds the task IDs that are retained for nodes before 0.4, which do not track isolation.
_SUSPECTS_MAX = 10_000


class _Assignment(NamedTuple):
    start: dict[str, Any]
    isolate: bool
    received_at: float
    history: CachedHistory | None
    holder: int | None
    """The serial number of the process that has parked the function of a decision."""


class Placement:
    def __init__(self, session: Session, pool: Pool) -> None:
        self.waiting: dict[Key, _Assignment] = {}
        """The assignments without a process. They occupy slots, which bound their number."""
        self.at_most_once: Collection[str] = ()
        """The kinds that are defined with `on_lost="fail"`."""
        self.reuses_processes = False
        """True if only a disconnect tolerance gives an attempt a process that has run no other task."""
        self.dedicated_kinds: Collection[str] = ()
        """The kinds whose processes run no other kind."""
        self._session = session
        self._pool = pool
        self._suspects: dict[str, None] = {}
        self._holders: OrderedDict[str, int] = OrderedDict()
        # The attempts that were running when an isolated assignment first waited in vain for an idle process.
        self._long_attempts: set[Key] = set()

    def add(self, start: dict[str, Any], now: float, history: CachedHistory | None = None) -> None:
        key = (start["attempt"]["task"], start["attempt"]["number"])
        if self.reuses_processes:
            start["isolate"] = False
        isolate = start.get("isolate")
        if isolate is None:
            isolate = key[0] in self._suspects or start["kind"] in self.at_most_once
        isolate = isolate or bool(start.get("disconnect_tolerance_ms"))
        holder = self._holders.pop(history.state["run"], None) if history else None
        self.waiting[key] = _Assignment(start, isolate, now, history, holder)

    def note_holder(self, run: str, process: Process) -> None:
        """Prefers this process for the next decision of a workflow."""
        self._holders[run] = process.serial
        if len(self._holders) > ENTRIES_MAX:
            self._holders.popitem(last=False)

    def suspect(self, task: str) -> None:
        self._suspects[task] = None
        if len(self._suspects) > _SUSPECTS_MAX:
            del self._suspects[next(iter(self._suspects))]

    def decline(self, key: Key, reason: str | None = None) -> None:
        """Returns an assignment to the cluster. With a reason, its task is also delayed."""
        del self.waiting[key]
        end = (
            {**ended("declined", reason), "retry_after_ms": _DECLINED_MS}
            if reason
            else {"outcome": "declined"}
        )
        self._session.end(key, channel.encode_end(end))

    def place(self, now: float) -> Iterator[tuple[Key, dict[str, Any], CachedHistory | None, Process]]:
        """Yields the assignments that can start, each with the process whose slot it now occupies."""
        isolated: list[Key] = []
        is_draining = are_decisions_waiting = False
        for key, (start, isolate, received_at, history, holder) in list(self.waiting.items()):
            kind, process = start["kind"], None
            is_decision = history is not None and self._pool.has_decision_slots
            if is_decision and self._pool.is_process_pool:
                # The leader sends decisions in batches, and the oldest one determines what happens.
                if are_decisions_waiting and not self._session.leaving:
                    continue
                kind, is_dedicated, isolate = DECISIONS, True, False
                process = self._pool.choose_for_decision(holder)
                are_decisions_waiting = process is None
            elif is_dedicated := kind in self.dedicated_kinds:
                process = self._pool.choose_dedicated(kind)
            elif not is_draining:
                process = self._pool.choose(isolate, is_decision, holder)
            if self._session.leaving or now >= self._session.kill_at:
                self.decline(key)
            elif process and not process.reads_references and _has_references(start, history):
                self.decline(key, "the handler process has an SDK that cannot read large values")
            elif process and (not process.stopping or now >= received_at + _STOPPING_SECONDS):
                del self.waiting[key]
                self._pool.occupy(process, key, isolate, is_decision)
                if isolate:
                    self._long_attempts.clear()
                if history and process.serial != holder:
                    start = {**start, "workflow": history.whole()}
                yield key, start, history, process
            elif now >= received_at + _STARTING_SECONDS:
                self.decline(key, "no handler process became available in time")
                if isolate and not self._long_attempts:
                    self._long_attempts.update(*(each.attempts for each in self._pool.processes))
            elif is_dedicated:
                self._pool.provide_dedicated(kind, now >= received_at + _BUSY_SECONDS, now)
            elif isolate:
                is_draining = is_draining if isolated else self._must_drain()
                isolated.append(key)
        if isolated:
            others = [k for k in isolated if k[1] == 1 or self.waiting[k].start["kind"] in self.at_most_once]
            limit = _EXTRAS_MAX if others else _EXTRAS_FOR_SUSPECTS_MAX
            for key in isolated[self._pool.provide_fresh(len(isolated), limit, now) :]:
                if now >= self.waiting[key].received_at + _BUSY_SECONDS:
                    self.decline(key, "the task needs its own process, and the worker has none available")

    def _must_drain(self) -> bool:
        """Returns true if other assignments must wait, so that a process becomes idle for an isolated one."""
        return self._pool.lacks_fresh() and any(
            process.ready and not process.kind and process.attempts.isdisjoint(self._long_attempts)
            for process in self._pool.processes
        )


def _has_references(start: dict[str, Any], history: CachedHistory | None) -> bool:
    steps = history.whole()["steps"] if history else ()
    return _downloads.are_needed(start) or any(references.parse(step.get("result")) for step in steps)
