"""The recorded state of a workflow, and the position of one replay in it."""

from __future__ import annotations

import copy
import math
from collections.abc import Iterable, Mapping
from typing import Any

# The feature level of messages, published values, children, restarts and large payloads.
UPGRADED_LEVEL = 5

# The feature level of discarded arguments.
DISCARDING_LEVEL = 6

# The feature level of sleeps and timeouts that end at a point in time.
INSTANTS_LEVEL = 7


class History:
    """The field `workflow` of a start. See docs/reference/worker-protocol.md."""

    def __init__(self, state: Mapping[str, Any]) -> None:
        self.id: str = state["run"]
        self.started_ms: int = state.get("started_ms", 0)
        self.is_forced: bool = state.get("forced", False)
        self.values: dict[str, str] = {}
        self.steps: dict[str, Mapping[str, Any]] = {}
        self.kinds: dict[str, str] = {}
        """The kind of each step and cleanup."""
        self.order: list[str] = []
        """The finished steps, in the order in which they finished."""
        self.finished: dict[str, int] = {}
        """The position of each step in `order`."""
        self.length = 0
        """The total length of the results and values."""
        self.event_length = 0
        """The part of `length` that is never uploaded: the values, the signals and the messages."""
        self.consumed: set[str] = set()
        """The finished steps that the function has waited for. For a race, that is only the winner."""
        self.now_ms = self.started_ms
        self.extend(state)

    def extend(self, state: Mapping[str, Any]) -> list[str]:
        """Adds the changes or a later state of this history, and returns the new steps and cleanups."""
        self.version: int | None = state.get("version")
        self.level: int = state.get("level", 0)
        self.is_upgraded = self.level >= UPGRADED_LEVEL
        self.has_storage: bool = state.get("has_storage", False)
        """True if the cluster stores large values."""
        self.cursor: str | None = state.get("cursor")
        self.is_revisited: bool = state.get("revisited", False)
        """True if the history is from the worker's cache, so that the worker has replayed it before."""
        self.is_repeating = self._has_predecessor = "seen" in state
        """True while the function runs code that an earlier decision has run."""
        self._seen: int = state.get("seen", 0)
        self._unread_signals: Mapping[str, int] = state.get("unread_signals", {})
        self._unread_messages: Mapping[str, int] = state.get("unread_messages", {})
        for name, text in state.get("values", {}).items():
            if name not in self.values:
                self.values[name] = text
                self.length += len(text)
                self.event_length += len(text)
        kinds: dict[str, str] = {}
        for step in state.get("steps", ()):
            if (name := step["name"]) in self.finished:
                continue
            self.steps[name] = step
            kinds[name] = step["kind"]
            if "state" in step:
                self.finished[name] = len(self.order)
                self.order.append(name)
                self.length += (length := len(step.get("result", "")))
                self.event_length += length if step["kind"] in ("signal", "message") else 0
        kinds.update(dict.fromkeys(state.get("cleanups", ()), "cleanup"))
        added = [name for name in kinds if name not in self.kinds]
        self.kinds.update(kinds)
        return added

    def precedes(self, state: Mapping[str, Any]) -> bool:
        """Returns true if `state` has only additions to this history."""
        if (state.get("started_ms", 0), state.get("forced", False)) != (self.started_ms, self.is_forced):
            return False
        if "base" in state:
            return bool(state["base"] == self.cursor)
        later = History(state)
        return (
            later.order[: len(self.order)] == self.order
            and all(later.steps[name] == self.steps[name] for name in self.order)
            and self.kinds.items() <= later.kinds.items()
            and self.values.items() <= later.values.items()
        )

    def rewound(self) -> History:
        """Returns this history for a replay from the start. The two share their records."""
        other = copy.copy(self)
        other.consumed, other.now_ms, other.is_repeating = set(), self.started_ms, self._has_predecessor
        return other

    def consume(self, name: str) -> None:
        self.consumed.add(name)
        self.now_ms = max(self.now_ms, self.steps[name].get("finished_ms", 0))
        self.advance_to(name)

    def advance_to(self, name: str) -> None:
        """Notes that the function can now depend on the outcome of a step."""
        self.is_repeating = self.is_repeating and self.was_seen(name)

    def was_seen(self, name: str) -> bool:
        """Returns true if the step had already finished in the previous decision's history."""
        return self.finished.get(name, self._seen) < self._seen

    def has_failed(self, name: str) -> bool:
        return bool(self.steps[name]["state"] != "succeeded")

    def winner(self, names: Iterable[str], signals: Iterable[str], topics: Iterable[str]) -> str | None:
        """Returns the winner of a race, or None if it is open.

        `signals` and `topics` are the events that the unfinished members wait for.
        """
        finished = [name for name in names if name in self.finished]
        if not finished:
            return None
        winner = min(finished, key=lambda name: (self._sequence(name), self.finished[name]))
        unread = [self._unread_signals.get(name, math.inf) for name in signals]
        unread += [self._unread_messages.get(topic, math.inf) for topic in topics]
        return None if min(unread, default=math.inf) < self._sequence(winner) else winner

    def read_signals(self) -> list[str]:
        signals = (name for name in self.consumed if self.kinds[name] == "signal")
        return sorted(name for name in signals if self.steps[name]["state"] != "timed_out")

    def _sequence(self, name: str) -> int:
        # Release 0.4 sends no sequence numbers.
        return int(self.steps[name].get("sequence", 0))


def missing(state: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the decision that requests the whole history instead of its changes."""
    return {"history_missing": True, **({"seen": state["seen"]} if "seen" in state else {})}
