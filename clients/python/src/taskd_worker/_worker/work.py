"""The unfinished work of an attempt, as recorded by the `offloading` module."""

from __future__ import annotations

import enum
import threading
import weakref
from collections.abc import Callable
from contextvars import ContextVar

from .._context import Context

# Finished jobs are purged when this many have accumulated.
_PURGE_JOBS_MIN = 64


class Hold(enum.IntEnum):
    """The condition under which unfinished work delays the end of its attempt."""

    NEVER = 0
    IF_STOPPED = 1
    """Probably a service that never finishes, such as a daemon thread."""
    LIMITED = 2
    """Probably work, but it could also be such a service."""
    ALWAYS = 3
    """A job in an executor."""


class Work:
    """An attempt in a handler process, with its unfinished jobs and threads."""

    def __init__(self, context: Context) -> None:
        self.context = context
        self.key = (context.id, context.attempt)
        self.has_threads = self.has_returned = self.has_ended = False
        self._probes: dict[Callable[[], object], Hold] = {}
        self._purge_at = _PURGE_JOBS_MIN

    def add(self, is_running: Callable[[], object], hold: Hold) -> None:
        self._probes[is_running] = hold
        if len(self._probes) >= self._purge_at:
            self.hold()
            self._purge_at = max(2 * len(self._probes), _PURGE_JOBS_MIN)

    def hold(self) -> Hold:
        """Returns the strongest hold of the unfinished work."""
        if not self._probes:
            return Hold.NEVER
        for is_running in self._probes.copy():
            if not is_running():
                self._probes.pop(is_running, None)
        return max(self._probes.copy().values(), default=Hold.NEVER)

    def remaining_thread(self) -> threading.Thread | None:
        """Returns a running thread that application code has started for this attempt."""
        if not self.has_threads:
            return None
        return next((thread for thread in threading.enumerate() if thread_owners.get(thread) is self), None)


owner: ContextVar[Work | None] = ContextVar("taskd_worker.work", default=None)

# The threads that application code has started, each with its attempt. They inherit no context variables.
thread_owners: weakref.WeakKeyDictionary[threading.Thread, Work | None] = weakref.WeakKeyDictionary()


def current() -> Work | None:
    """Returns the running attempt on whose behalf the caller runs."""
    work = owner.get() or thread_owners.get(threading.current_thread())
    return None if work is None or work.has_ended else work
