"""The unfinished work of an attempt, as recorded by the `offloading` module."""

from __future__ import annotations

import codecs
import enum
import functools
import threading
import weakref
from collections.abc import Callable, Collection
from contextvars import ContextVar
from typing import Any

from .._context import Context
from .._span import AttemptSpan
from . import subprocesses
from .children import Children

# Finished jobs are purged when this many have accumulated.
_PURGE_JOBS_MIN = 64


class Hold(enum.IntEnum):
    """The condition under which unfinished work delays the end of its attempt."""

    NEVER = 0
    IF_FAILED = 1
    """Work that a success detaches, such as a subprocess or a daemon thread."""
    BOUNDED = 2
    """Work that may be permanent, such as a thread. A success retains its locks for a limited time."""
    IF_LOCKED = 3
    """A job. It is awaited like the handler if the attempt holds a lock, and otherwise briefly."""
    ALWAYS = 4


class Work:
    """An attempt in a handler process, with its unfinished jobs, threads and subprocesses."""

    def __init__(self, context: Context, children: Children, initial_members: Collection[int]) -> None:
        self.context = context
        self.key = (context.id, context.attempt)
        self.is_lock_known = "isolate" in context._start
        """False for nodes before 0.4, which send neither `isolate` nor `locked`."""
        self.is_locked: bool = context._start.get("locked", not self.is_lock_known)
        self.has_spawned = self.has_output = self.is_lingering = self.has_ended = False
        self.span: AttemptSpan | None = None
        self._children = children
        self._initial_members = initial_members
        self._probes: dict[Callable[[], object], tuple[Hold, str]] = {}
        self._pids: dict[Callable[[], object], int] = {}
        self._purge_at = _PURGE_JOBS_MIN
        # The first bytes of a character, for each standard stream whose last write has split one.
        self._incomplete: dict[object, bytes] = {}
        self.is_mid_line = False
        """True if the live log does not end with a line break."""

    def complete_text(self, stream: object, data: bytes) -> bytes:
        """Returns the valid UTF-8 that a write to `stream` completes. Invalid bytes become U+FFFD."""
        if not self._incomplete and data.isascii():
            return data
        data = self._incomplete.pop(stream, b"") + data
        text, size = codecs.utf_8_decode(data, "replace", False)
        if size < len(data):
            self._incomplete[stream] = data[size:]
        return text.encode()

    def add(self, is_running: Callable[[], object], hold: Hold, name: str = "a job of an executor") -> None:
        if threading.current_thread() in service_threads:
            hold = Hold.IF_FAILED
        self._probes[is_running] = (hold, name)
        if len(self._probes) >= self._purge_at:
            self.hold()
            self._purge_at = max(2 * len(self._probes), _PURGE_JOBS_MIN)

    def add_subprocess(self, pid: int) -> None:
        self._children.add(pid)
        is_running = functools.partial(subprocesses.is_running, pid, self._children)
        self._pids[is_running] = pid
        self.add(is_running, Hold.IF_FAILED, f"the subprocess {pid}")

    def subprocesses(self) -> list[int]:
        """Returns the subprocesses that are not known to have exited."""
        return list(self._pids.copy().values())

    def is_alone(self) -> bool:
        """Returns true if nothing but the handler can be running, which is the usual case."""
        return not (self._probes or self.has_spawned)

    def hold(self) -> Hold:
        """Returns the strongest hold of the unfinished work, apart from orphaned processes."""
        return self._strongest()[0] if self._probes else Hold.NEVER

    def leftover(self, weakest: Hold = Hold.IF_FAILED) -> str:
        """Returns the name of running work whose hold is at least `weakest`, or an empty string."""
        hold, name = self._strongest()
        if hold >= weakest:
            return name
        has_orphan = (
            weakest is Hold.IF_FAILED and self.has_spawned and subprocesses.has_orphan(self._initial_members)
        )
        return "a subprocess" if has_orphan else ""

    def _strongest(self) -> tuple[Hold, str]:
        """Returns the strongest hold, and the name of its work."""
        for is_running in self._probes.copy():
            if not is_running():
                self._probes.pop(is_running, None)
                self._pids.pop(is_running, None)
        return max(self._probes.copy().values(), default=(Hold.NEVER, ""))


owner: ContextVar[Work | None] = ContextVar("taskd_worker.work", default=None)

# The attempt that has started each observed thread. Threads inherit no context variables.
thread_owners: weakref.WeakKeyDictionary[threading.Thread, Work | None] = weakref.WeakKeyDictionary()

# Whatever one of these threads starts is a part of its service.
service_threads: weakref.WeakSet[threading.Thread] = weakref.WeakSet()


def current() -> Work | None:
    """Returns the running attempt on whose behalf the caller runs."""
    work = owner.get() or thread_owners.get(threading.current_thread())
    return None if work is None or work.has_ended else work


def weak_probe(job: object, condition: Callable[[Any], object]) -> Callable[[], object]:
    """Returns a probe that does not keep the job's result in memory."""
    reference = weakref.ref(job)
    return lambda: (found := reference()) is not None and condition(found)
