"""Measures the CPU time that work adds to an application and to its server."""

import contextlib
import ctypes
import os
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import NamedTuple

from harness.costs import cpu_seconds

# A measurement continues for this time, to include the work that follows a result.
SETTLE_S = 0.3
IDLE_S = 1.0

_READINGS_MAX = 100
_PR_SET_CHILD_SUBREAPER = 36


class Usage(NamedTuple):
    application_ms: float
    server_ms: float


class Meter:
    """Counts processes with all their descendants, including those that have exited."""

    def __init__(self, application: Iterable[int], server: int) -> None:
        """The processes must be warmed up and idle, and the caller must start no others afterwards."""
        # The guard of a handler process outlives its parent. This process adopts it and never reaps it, so
        # that its CPU time remains readable.
        if ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1), 0, 0, 0):
            raise OSError("failed to become a subreaper")
        self._others = children(os.getpid()) - set(application)
        self._server = server
        time.sleep(SETTLE_S)
        used, seconds = self._during(lambda: time.sleep(IDLE_S - SETTLE_S))
        self._idle_per_second = Usage(*(each / seconds for each in used))

    def measure(self, work: Callable[[], object]) -> Usage:
        """Returns the CPU time during `work`, minus what the idle processes use in the same time."""
        used, seconds = self._during(work)
        return Usage(*(each - idle * seconds for each, idle in zip(used, self._idle_per_second, strict=True)))

    def _during(self, work: Callable[[], object]) -> tuple[Usage, float]:
        before = self._totals()
        start = time.monotonic()
        work()
        time.sleep(SETTLE_S)
        after = self._totals()
        return Usage(*(new - old for old, new in zip(before, after, strict=True))), time.monotonic() - start

    def _totals(self) -> Usage:
        # A process that exits or changes its parent during a reading could count twice or not at all.
        for _ in range(_READINGS_MAX):
            parents = _parents(os.getpid())
            with contextlib.suppress(OSError):
                application = children(os.getpid()) - self._others
                totals = Usage(sum(map(_total_ms, application)), _total_ms(self._server))
                if _parents(os.getpid()) == parents:
                    return totals
        raise RuntimeError("failed to read the CPU time, because processes keep starting or exiting")


def children(pid: int) -> set[int]:
    found: set[int] = set()
    with contextlib.suppress(OSError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(OSError):
                found.update(map(int, (thread / "children").read_text().split()))
    return found


def _parents(pid: int) -> dict[int, int]:
    """Returns the parent of each descendant of a process."""
    found: dict[int, int] = {}
    for child in children(pid):
        found |= {child: pid, **_parents(child)}
    return found


def _total_ms(pid: int) -> float:
    return 1000 * (cpu_seconds(pid) + sum(map(_reaped_seconds, [pid, *_parents(pid)])))


def _reaped_seconds(pid: int) -> float:
    """Returns the CPU time of the children that a process has reaped: its `cutime` and `cstime`."""
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()[13:15]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")
