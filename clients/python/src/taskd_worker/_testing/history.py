"""The events and the history of a workflow in test mode. They follow docs/reference/worker-protocol.md."""

from __future__ import annotations

import bisect
import itertools
import os
from collections import deque
from collections.abc import Callable, Collection, Iterable
from typing import Any, NamedTuple

from .._encoding import json as _json
from .._encoding import references
from .._errors import RequestError
from .._replay.decision import HISTORY_BYTES_MAX
from .._replay.history import INSTANTS_LEVEL

# The state of a task or a gate, with its result or error.
Outcome = dict[str, Any]

# The cluster's limits for signals, for unread messages, and for the retained keys of read messages.
_SIGNALS_MAX = 1000
_MESSAGES_MAX = 1000

# The cluster's charges for an entry of the history, and for an error.
_ITEM_BYTES = 100
_ERROR_BYTES = 750

# The length of a typical reference.
_REFERENCE_BYTES = 256

# Numbers signals, messages, outcomes and the creation of steps. A message retains its number when it moves.
_sequence = itertools.count(1)


class Event(NamedTuple):
    sequence: int
    text: str
    key: str = ""
    task: dict[str, Any] | None = None
    """The workflow that a message of `send_or_start` starts if necessary."""


class Inbox:
    """The signals and the unread messages, which outlast a restart."""

    def __init__(self) -> None:
        self.signals: dict[str, Event] = {}
        self.starter: str | None = None
        """The key of the message that has started the workflow."""
        self._messages: dict[str, deque[Event]] = {}
        self._unread_keys: set[str] = set()
        self._read_keys: deque[str] = deque(maxlen=_MESSAGES_MAX)

    @property
    def unread_count(self) -> int:
        return len(self._unread_keys)

    def has_signal(self, name: str, text: str) -> bool:
        """Returns true for a repetition. Raises `RequestError` if the signal has another value."""
        if name in self.signals and self.signals[name].text != text:
            raise RequestError(f"the signal {name} has already been sent with another value", 409)
        return name in self.signals

    def is_full_of_signals(self) -> bool:
        return len(self.signals) >= _SIGNALS_MAX

    def add_signal(self, name: str, text: str) -> None:
        self.signals[name] = Event(next(_sequence), text)

    def remove_signals(self, names: Iterable[str]) -> None:
        for name in names:
            del self.signals[name]

    def has_key(self, key: str) -> bool:
        return key in self._unread_keys or self.has_read(key)

    def has_read(self, key: str) -> bool:
        return key in self._read_keys

    def require_room(self) -> None:
        if self.unread_count >= _MESSAGES_MAX:
            raise RequestError(f"the workflow has {_MESSAGES_MAX} unread messages: try again later", 429)

    def add_message(self, topic: str, text: str, key: str, task: dict[str, Any] | None) -> None:
        self.insert_message(topic, Event(next(_sequence), text, key, task))

    def insert_message(self, topic: str, message: Event) -> None:
        if not self.has_key(message.key):
            bisect.insort(self._messages.setdefault(topic, deque()), message)
            self._unread_keys.add(message.key)

    def oldest_messages(self) -> dict[str, int]:
        """Returns the sequence number of the oldest unread message, by topic."""
        return {topic: messages[0].sequence for topic, messages in self._messages.items()}

    def take_message(self, topic: str) -> Event:
        message = self._messages[topic][0]
        self._remove(topic, message)
        self._read_keys.append(message.key)
        return message

    def take_transferable(self) -> list[tuple[str, Event, dict[str, Any]]]:
        """Removes the messages that move to the next workflow. Each has its topic and its task."""
        unread = sorted(
            (message, topic) for topic, messages in self._messages.items() for message in messages
        )
        # Workflows that read nothing would otherwise start each other forever.
        retained = None if self._read_keys else self.starter
        taken = [
            (topic, event, event.task) for event, topic in unread if event.task and event.key != retained
        ]
        for topic, message, _ in taken:
            self._remove(topic, message)
        return taken

    def _remove(self, topic: str, message: Event) -> None:
        self._messages[topic].remove(message)
        if not self._messages[topic]:
            del self._messages[topic]
        self._unread_keys.remove(message.key)


class Journal:
    """The history of a workflow since its start or its latest restart."""

    def __init__(self, inbox: Inbox, clock: Callable[[], int]) -> None:
        self.finished: dict[str, dict[str, Any]] = {}
        self.unfinished: dict[str, dict[str, Any]] = {}
        self.cleanups: list[dict[str, Any]] = []
        self.size = 0
        """The bytes that count toward the limit of the history."""
        self._inbox = inbox
        self._clock = clock
        self._fields: dict[str, Any] = {"level": INSTANTS_LEVEL, "started_ms": clock(), "has_storage": True}
        self._values: dict[str, str] = {}
        self._topics: dict[str, str] = {}
        self._last_creation = 0
        # The waits whose time has passed while their topics had unread messages.
        self._overdue: list[str] = []

    def state(self) -> dict[str, Any]:
        """Returns the field `workflow` of a decision's start, without the ID."""
        received = {name for name, step in self.finished.items() if step["kind"] == "signal"}
        signals = self._inbox.signals
        return {
            **self._fields,
            "values": dict(self._values),
            "cleanups": [cleanup["name"] for cleanup in self.cleanups],
            "steps": [*self.finished.values(), *self.unfinished.values()],
            "unread_signals": {name: signals[name].sequence for name in signals.keys() - received},
            "unread_messages": self._inbox.oldest_messages(),
        }

    def register(self, decision: dict[str, Any]) -> None:
        """Stores the parts of a decision that later decisions receive, except for its steps."""
        self._fields.setdefault("version", decision["version"])
        self._fields["seen"] = decision["seen"]
        for name, text in decision.get("values", {}).items():
            self._values[name] = text
            self._charge(name, text)
        for cleanup in decision.get("cleanups", ()):
            self.cleanups.append(cleanup)
            self._charge(cleanup["name"], "")
            self.size += self._stored_size(cleanup["task"]["payload"])

    def add(self, step: dict[str, Any]) -> str:
        """Adds a step of a decision, and returns its ID."""
        name, id = step["name"], os.urandom(16).hex()
        if "task" in step:
            kind = step["task"]["kind"]
        elif "topic" in step:
            kind, self._topics[name] = "message", step["topic"]
        else:
            kind = "signal" if "signal" in step else "sleep"
        digest = {"digest": step["digest"]} if "digest" in step else {}
        self.unfinished[name] = {"name": name, "kind": kind, "id": id, **digest}
        self._last_creation = next(_sequence)
        self._charge(name, kind)
        self.deliver_signal(name)
        return id

    def finish(self, name: str, outcome: Outcome, sequence: int | None = None) -> None:
        self.finished[name] = {
            **self.unfinished.pop(name),
            **outcome,
            # The history has no tracebacks.
            "error": {**outcome.get("error", {}), "traceback": None},
            "sequence": sequence or next(_sequence),
            "finished_ms": self._clock(),
        }
        if outcome["state"] != "succeeded":
            self.size += _ERROR_BYTES
        elif self.finished[name]["kind"] in ("signal", "message"):
            self.size += _json.size_of(outcome["result"])
        else:
            self.size += self._stored_size(outcome.get("result", ""))

    def time_out(self, name: str) -> None:
        """Ends a wait whose time has passed, as soon as its topic has no unread message."""
        self._overdue.append(name)
        self._finish_overdue()

    def deliver_signal(self, name: str) -> None:
        """Finishes the wait for a signal, if both exist."""
        if name in self._inbox.signals and self.unfinished.get(name, {}).get("kind") == "signal":
            self._deliver(name, self._inbox.signals[name])

    def receivers(self, names: Collection[str]) -> dict[str, str]:
        """Returns the topic of each unfinished step in `names` that has one, oldest step first."""
        return {
            name: self._topics[name] for name in self.unfinished if name in self._topics and name in names
        }

    def satisfy(self, mode: str, names: Collection[str]) -> bool:
        """Delivers the messages that a decision waits for, and returns true if its wait is over."""
        while not (all if mode == "all" else any)(name in self.finished for name in names):
            oldest = self._inbox.oldest_messages()
            receivers = [name for name, topic in self.receivers(names).items() if topic in oldest]
            if not receivers:
                return False
            name = min(receivers, key=lambda name: oldest[self._topics[name]])
            self._deliver(name, self._inbox.take_message(self._topics[name]))
            self._finish_overdue()
        return True

    def withdraw_timeout(self) -> bool:
        """Removes the last wait for a message if it has timed out, but its message has arrived since."""
        oldest = self._inbox.oldest_messages()
        # A decision that has seen a timeout may have registered a cleanup because of it.
        seen = self._fields.get("seen", 0) if self.cleanups else 0
        for name, step in list(self.finished.items())[seen:]:
            is_last_timeout = step["state"] == "timed_out" and step["sequence"] > self._last_creation
            if is_last_timeout and self._topics.get(name) in oldest:
                del self.finished[name]
                self.size -= _ERROR_BYTES + _entry_bytes(name, step["kind"])
                return True
        return False

    def _finish_overdue(self) -> None:
        oldest = self._inbox.oldest_messages()
        for name in self._overdue:
            if name in self.unfinished and self._topics.get(name) not in oldest:
                self.finish(name, {"state": "timed_out"})
        self._overdue = [name for name in self._overdue if name in self.unfinished]

    def _deliver(self, name: str, event: Event) -> None:
        self.finish(name, {"state": "succeeded", "result": event.text}, event.sequence)

    def _stored_size(self, text: str) -> int:
        """Returns the size of a result or a payload in a cluster, where a reference can replace it."""
        size = _json.size_of(text)
        has_no_room = size > references.BYTES_MAX and self.size + size > HISTORY_BYTES_MAX
        return _REFERENCE_BYTES if has_no_room or references.is_uploaded(text) else size

    def _charge(self, name: str, content: str) -> None:
        self.size += _entry_bytes(name, content)


def _entry_bytes(name: str, content: str) -> int:
    return _ITEM_BYTES + len((name + content).encode())
