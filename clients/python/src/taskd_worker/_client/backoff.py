"""Delays between the attempts of a retry loop."""

from __future__ import annotations

import math
import random

# Unlike the global generator, this one has no state that an application seeds or that `fork` copies.
_jitter = random.SystemRandom()


class Backoff:
    """A delay in seconds that doubles after each consecutive failure, up to a limit.

    Each delay is shortened at random by up to half, so that processes that failed together retry apart.
    """

    def __init__(self, first: float, limit: float) -> None:
        self._first = self._next = first
        self._limit = limit

    def next_delay(self, limit: float = math.inf) -> float:
        """Records a failure, and returns the delay before the next attempt. It is at most `limit`."""
        delay, self._next = self._next, min(2 * self._next, self._limit)
        return min(delay, limit) * _jitter.uniform(0.5, 1)

    def reset(self) -> None:
        """Records a success."""
        self._next = self._first
