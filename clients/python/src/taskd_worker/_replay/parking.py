"""The async workflow functions that a handler process retains between their decisions.

Losing one costs only a replay.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from .._encoding.references import is_large
from .async_replay import AsyncReplay

_FUNCTIONS_MAX = 1000
_AGE_SECONDS_MAX = 600

# Bounds the expired functions that one decision discards.
_EXPIRED_MAX = 8

# The memory of a step, a value or a cleanup, without its result.
_ITEM_BYTES = 1500

# The most that large values add to the size of a function. Whether it retains them is unknown, and
# discarding it repeats their downloads. The charge still limits the number of such functions.
_LARGE_BYTES_MAX = 4 * 1024 * 1024


class _Entry(NamedTuple):
    replay: AsyncReplay
    payload: str
    size: int
    parked_at: float


class Parking:
    """A cache that discards the function whose last decision is the oldest. Threads can share it."""

    def __init__(self, bytes_max: int, clock: Callable[[], float]) -> None:
        self._bytes_max = bytes_max
        self._clock = clock
        self._lock = threading.Lock()
        self._entries: OrderedDict[str, _Entry] = OrderedDict()
        self._size = 0

    def take(self, run: str, payload: str) -> AsyncReplay | None:
        """Removes and returns the function of a workflow, if it was called with this payload."""
        with self._lock:
            entry = self._remove(run)
        if entry and (entry.payload != payload or self._is_expired(entry)):
            entry.replay.discard()
            return None
        return entry.replay if entry else None

    def put(self, replay: AsyncReplay, start: Mapping[str, Any]) -> bool:
        """Takes over a waiting function. Returns false if it is too large, and the caller must discard it."""
        history, payload = replay.history, start["payload"]
        inputs = start.get("inputs", ())
        inline_bytes = sum(len(task.get("result") or "") for task in inputs)
        large_bytes = replay.large_bytes + sum(task.get("large_bytes", 0) for task in inputs)
        if is_large(payload or ""):
            large_bytes += len(payload)
        else:
            inline_bytes += len(payload or "")
        # The function retains another form of each of these texts.
        size = 2 * (inline_bytes + history.length + replay.decision.retained_bytes)
        size += _ITEM_BYTES * (1 + len(history.kinds) + len(history.values))
        if size > self._bytes_max:
            return False
        size = min(size + min(large_bytes, _LARGE_BYTES_MAX), self._bytes_max)
        with self._lock:
            evicted = [self._remove(history.id)]
            self._entries[history.id] = _Entry(replay, payload, size, self._clock())
            self._size += size
            while self._is_full() or (len(evicted) <= _EXPIRED_MAX and self._is_expired(self._oldest())):
                evicted.append(self._remove(self._oldest().replay.history.id))
        for entry in filter(None, evicted):
            entry.replay.discard()
        return True

    def clear(self, seconds: float) -> None:
        """Discards as many functions as the time permits."""
        deadline = self._clock() + seconds
        for run in list(self._entries):
            if self._clock() >= deadline:
                return
            with self._lock:
                entry = self._remove(run)
            if entry:
                entry.replay.discard()

    def _is_full(self) -> bool:
        return self._size > self._bytes_max or len(self._entries) > _FUNCTIONS_MAX

    def _is_expired(self, entry: _Entry) -> bool:
        return self._clock() - entry.parked_at > _AGE_SECONDS_MAX

    def _oldest(self) -> _Entry:
        return next(iter(self._entries.values()))

    def _remove(self, run: str) -> _Entry | None:
        if entry := self._entries.pop(run, None):
            self._size -= entry.size
        return entry
