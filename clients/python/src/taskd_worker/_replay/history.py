"""The recorded state of a workflow, and the position of one replay in it."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from typing import Any

# The feature level of messages, published values, children, restarts and large payloads.
_UPGRADED_LEVEL = 5

# The feature level of discarded arguments.
LEVEL = 6


class History:
    """A read-only view of the field `workflow` of a start. See docs/reference/worker-protocol.md."""

    def __init__(self, state: Mapping[str, Any]) -> None:
        self.id: str = state["run"]
        self.version: int | None = state.get("version")
        self.level: int = state.get("level", 0)
        self.is_upgraded = self.level >= _UPGRADED_LEVEL
        self.is_forced: bool = state.get("forced", False)
        self.is_revisited: bool = state.get("revisited", False)
        """True if the history is from the worker's cache, so that the worker has replayed it before."""
        self.values: Mapping[str, str] = state.get("values", {})
        self.steps: dict[str, Mapping[str, Any]] = {}
        self.kinds: dict[str, str] = {}
        """The kind of each step and cleanup."""
        self.finished: dict[str, int] = {}
        """The position of each finished step."""
        self.results_length = 0
        for step in state.get("steps", ()):
            name = step["name"]
            self.steps[name] = step
            self.kinds[name] = step["kind"]
            if "state" in step:
                self.finished[name] = len(self.finished)
                self.results_length += len(step.get("result", ""))
        for name in state.get("cleanups", ()):
            self.kinds[name] = "cleanup"
        self.consumed: set[str] = set()
        """The finished steps that the function has waited for. For a race, that is only the winner."""
        self.now_ms: int = state.get("started_ms", 0)
        self.is_repeating = "seen" in state
        """True while the function runs code that an earlier decision has run."""
        self._seen: int = state.get("seen", 0)
        self._unread_signals: Mapping[str, int] = state.get("unread_signals", {})
        self._unread_messages: Mapping[str, int] = state.get("unread_messages", {})

    def consume(self, name: str) -> None:
        self.consumed.add(name)
        self.now_ms = max(self.now_ms, self.steps[name].get("finished_ms", 0))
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
