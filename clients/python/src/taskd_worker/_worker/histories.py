"""Retains the histories of workflows, so that the leader sends only what has changed.

The supervisor owns the cache, so it serves all handler processes and outlasts them. Each replay receives its
own copy of the whole history. See "Cached histories" in docs/reference/worker-protocol.md.
"""

from __future__ import annotations

import sys
from collections import OrderedDict
from typing import Any, NamedTuple

from .._execution import End

# The field `workflow` of a start.
State = dict[str, Any]

DEFAULT_BYTES = 64 * 1024 * 1024

_ENTRIES_MAX = 10_000

# The memory of a step, a value or a cleanup, without its result or error.
_ITEM_BYTES = 800


class _Entry(NamedTuple):
    state: State
    size: int


class Histories:
    """A cache that evicts the history whose last decision is the oldest."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._entries: OrderedDict[str, _Entry] = OrderedDict()
        self._size = 0

    def complete(self, state: State) -> State | None:
        """Returns the whole history for a decision that starts, or None if its base is not retained."""
        retained = self._remove(state["run"])
        if "base" not in state:
            return state
        if retained is None or retained["cursor"] != state["base"]:
            return None
        return _merged(retained, state)

    def retain(self, state: State, end: End) -> End:
        """Stores the history of a decision that has ended, if its workflow continues. Returns the new end."""
        decision = end.get("decision", {})
        if "wait" not in decision or (size := _size_of(state)) > self._bytes_max:
            return end
        self._remove(state["run"])
        self._entries[state["run"]] = _Entry(state, size)
        self._size += size
        while self._size > self._bytes_max or len(self._entries) > _ENTRIES_MAX:
            self._remove(next(iter(self._entries)))
        return {**end, "decision": {**decision, "cached": state["cursor"]}}

    def _remove(self, run: str) -> State | None:
        if (entry := self._entries.pop(run, None)) is None:
            return None
        self._size -= entry.size
        return entry.state


def missing(state: State) -> End:
    """Returns the end that requests the whole history."""
    seen = {"seen": state["seen"]} if "seen" in state else {}
    return {"outcome": "succeeded", "decision": {"history_missing": True, **seen}}


def _merged(base: State, changes: State) -> State:
    changed = {step["name"] for step in changes.get("steps", ())}
    steps = [step for step in base.get("steps", ()) if step["name"] not in changed]
    steps += changes.get("steps", ())
    return {
        **{name: value for name, value in changes.items() if name != "base"},
        "revisited": True,
        "values": {**base.get("values", {}), **changes.get("values", {})},
        "cleanups": [*base.get("cleanups", ()), *changes.get("cleanups", ())],
        # The sort is stable, so the finished steps stay in the order in which they finished.
        "steps": sorted(steps, key=lambda step: "state" not in step),
    }


def _size_of(state: State) -> int:
    """Estimates the memory that a history occupies."""
    texts = [*state.get("values", {}).values(), *state.get("cleanups", ())]
    texts += [*state.get("unread_signals", ()), *state.get("unread_messages", ())]
    texts += [
        step.get("result") or (step.get("error") or {}).get("message") for step in state.get("steps", ())
    ]
    return _ITEM_BYTES * (1 + len(texts)) + sum(map(sys.getsizeof, texts))
