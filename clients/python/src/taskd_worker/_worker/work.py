"""The unfinished work of an attempt, as recorded by the `offloading` module."""

from __future__ import annotations

import enum
import threading
import weakref
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

from .._context import Context
from . import subprocesses

# Finished jobs are purged when this many have accumulated.
_PURGE_JOBS_MIN = 64


class Hold(enum.IntEnum):
    """The condition under which unfinished work delays the end of its attempt."""

    NEVER = 0
    IF_FAILED = 1
    """Background work, which must not overlap with a retry, but which continues after a success."""
    BRIEFLY = 2
    """Work that should finish, but that may be permanent. After a bounded wait, it is background work."""
    ALWAYS = 3


class Work:
    """An attempt in a handler process, with its unfinished jobs and threads."""

    def __init__(self, context: Context) -> None:
        self.context = context
        self.key = (context.id, context.attempt)
        self.has_spawned = self.is_lingering = self.has_ended = False
        self._probes: dict[Callable[[], object], tuple[Hold, str]] = {}
        self._purge_at = _PURGE_JOBS_MIN

    @property
    def is_locked(self) -> bool:
        # Nodes before 0.4 send neither field.
        return bool(self.context._start.get("locked", "isolate" not in self.context._start))

    def add_job(self, is_running: Callable[[], object]) -> None:
        self.add(is_running, Hold.ALWAYS if self.is_locked else Hold.BRIEFLY)

    def add(self, is_running: Callable[[], object], hold: Hold, name: str = "a job") -> None:
        self._probes[is_running] = (hold, name)
        if len(self._probes) >= self._purge_at:
            self.hold()
            self._purge_at = max(2 * len(self._probes), _PURGE_JOBS_MIN)

    def hold(self) -> Hold:
        """Returns the strongest hold of the unfinished work in this process."""
        return self._strongest()[0] if self._probes else Hold.NEVER

    def leftover(self) -> str:
        """Returns the name of any work that may still be running, or an empty string."""
        if name := self._strongest()[1]:
            return name
        return "a subprocess" if self.has_spawned and subprocesses.may_belong_to(self.key) else ""

    def _strongest(self) -> tuple[Hold, str]:
        """Returns the strongest hold, and the name of its work."""
        for is_running in self._probes.copy():
            if not is_running():
                self._probes.pop(is_running, None)
        return max(self._probes.copy().values(), default=(Hold.NEVER, ""))


owner: ContextVar[Work | None] = ContextVar("taskd_worker.work", default=None)

# The attempt that has started each thread, except for services. Threads inherit no context variables.
thread_owners: weakref.WeakKeyDictionary[threading.Thread, Work | None] = weakref.WeakKeyDictionary()


def current() -> Work | None:
    """Returns the running attempt on whose behalf the caller runs."""
    work = owner.get() or thread_owners.get(threading.current_thread())
    return None if work is None or work.has_ended else work


def weak_probe(job: object, condition: Callable[[Any], object]) -> Callable[[], object]:
    """Returns a probe that does not keep the job's result in memory."""
    reference = weakref.ref(job)
    return lambda: (found := reference()) is not None and condition(found)
