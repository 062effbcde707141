"""Retains the histories of workflows, so that the leader sends only what has changed.

The supervisor owns the cache, so it serves all handler processes and outlasts them. A process that holds the
parked function of a workflow receives the changes, and any other receives a copy of the whole history. See
"Cached histories" in docs/reference/worker-protocol.md.
"""

from __future__ import annotations

import sys
from collections import OrderedDict
from typing import Any

# The field `workflow` of a start.
State = dict[str, Any]

DEFAULT_BYTES = 64 * 1024 * 1024

ENTRIES_MAX = 10_000

# The memory of a step, a value or a cleanup, without its result or error.
_ITEM_BYTES = 800


class CachedHistory:
    """A history to which changes are added in place."""

    def __init__(self, state: State) -> None:
        self._finished: list[dict[str, Any]] = []
        self._unfinished: dict[str, dict[str, Any]] = {}
        self._values: dict[str, str] = {}
        self._cleanups: list[str] = []
        self._bytes = 0
        self.add(state)

    def add(self, state: State) -> None:
        self.state = state
        """The latest changes, or the whole history if they have no `base`."""
        values, cleanups = state.get("values", {}), state.get("cleanups", ())
        self._values.update(values)
        self._cleanups += cleanups
        texts = [*values.values(), *cleanups]
        for step in state.get("steps", ()):
            if "state" in step:
                self._unfinished.pop(step["name"], None)
                self._finished.append(step)
                texts.append(step.get("result") or (step.get("error") or {}).get("message"))
            else:
                self._unfinished[step["name"]] = step
        self._bytes += _ITEM_BYTES * len(texts) + sum(map(sys.getsizeof, texts))

    def whole(self) -> State:
        if "base" not in self.state:
            return self.state
        return {
            **{name: value for name, value in self.state.items() if name != "base"},
            "revisited": True,
            "values": self._values,
            "cleanups": self._cleanups,
            "steps": [*self._finished, *self._unfinished.values()],
        }

    def size(self) -> int:
        """Estimates the memory that the history occupies."""
        unread = len(self.state.get("unread_signals", ())) + len(self.state.get("unread_messages", ()))
        return self._bytes + _ITEM_BYTES * (1 + len(self._unfinished) + unread)


class Histories:
    """A cache that evicts the history whose last decision is the oldest."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._entries: OrderedDict[str, CachedHistory] = OrderedDict()
        self._size = 0

    def take(self, state: State) -> CachedHistory | None:
        """Returns the history for a decision that starts, or None if its base is not retained."""
        retained = self._remove(state["run"])
        if "base" not in state:
            return CachedHistory(state)
        if retained is None or retained.state["cursor"] != state["base"]:
            return None
        retained.add(state)
        return retained

    def retain(self, history: CachedHistory) -> bool:
        """Stores the history of a workflow that waits. Returns false if it is too large."""
        state = history.state
        if history.size() > self._bytes_max:
            return False
        self._remove(state["run"])
        self._entries[state["run"]] = history
        self._size += history.size()
        while self._size > self._bytes_max or len(self._entries) > ENTRIES_MAX:
            self._remove(next(iter(self._entries)))
        return True

    def _remove(self, run: str) -> CachedHistory | None:
        if history := self._entries.pop(run, None):
            self._size -= history.size()
        return history
