"""Measures whether an operation remains available, apart from one permitted interruption."""

import http.client
import itertools
import subprocess
import threading
import time
from collections.abc import Callable, Iterable
from typing import NamedTuple

REQUEST_ERRORS = (OSError, RuntimeError, http.client.HTTPException, subprocess.TimeoutExpired)


class Period(NamedTuple):
    """Two readings of `time.monotonic`."""

    start: float
    end: float

    def overlap_s(self, other: "Period") -> float:
        return max(0, min(self.end, other.end) - max(self.start, other.start))


def longest_gap_s(successes: Iterable[float], whole: Period, excused: Period) -> float:
    """Returns the longest time in `whole` without a success, not counting the time in `excused`."""
    gaps = itertools.starmap(Period, itertools.pairwise(sorted([*whole, *successes])))
    return max(gap.overlap_s(whole) - gap.overlap_s(excused) for gap in gaps)


class Probe:
    """Repeats an operation in a thread until it is closed."""

    def __init__(self, operation: Callable[[], object], pause_s: float) -> None:
        self.successes: list[float] = []
        self.errors: list[tuple[Period, str]] = []
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._run, args=(operation, pause_s))
        self._thread.start()

    def close(self) -> None:
        self._closing.set()
        self._thread.join()

    def _run(self, operation: Callable[[], object], pause_s: float) -> None:
        while not self._closing.wait(pause_s):
            start = time.monotonic()
            try:
                operation()
            except REQUEST_ERRORS as error:
                self.errors.append((Period(start, time.monotonic()), str(error)))
            else:
                self.successes.append(time.monotonic())
