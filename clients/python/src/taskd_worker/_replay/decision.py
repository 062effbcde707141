"""Collects what one replay adds to a workflow, within the cluster's limits."""

from __future__ import annotations

import json
from collections import ChainMap, deque
from collections.abc import Mapping
from typing import Any, Literal

from .._encoding import json as _json
from .history import History

# The cluster's limits.
STEPS_MAX = 1000
HISTORY_BYTES_MAX = 2 * 1024 * 1024
PUBLISHED_MAX = 32
PUBLISHED_BYTES_MAX = 64 * 1024
_VALUE_BYTES_MAX = 4096
_PAYLOAD_BYTES_MAX_BEFORE_UPGRADE = 16 * 1024

# The cluster's limit of 1 MiB, less the room for the awaited names or the outcome.
_ADDITIONS_BYTES_MAX = 700 * 1024

# The additional room for the SDK's own entries, such as timers, the winners of races and the exceeded limits.
_RESERVE_BYTES = 128 * 1024

# The numbered values that record exceeded limits. The TypeScript SDK uses the same form.
_REJECTION_PREFIX = "taskd:limit:"

# The sleeps that implement the timers of asyncio.
TIMER_PREFIX = "taskd:timer:"

UPGRADE_HINT = "upgrade all nodes to taskd {}, and run `taskd cluster finish-upgrade`"


class Exceeded(Exception):
    """A request that exceeds a limit. It has added nothing to the decision."""

    def __init__(self, message: str, name: str | None = None, *, is_fatal: bool = False) -> None:
        super().__init__(message)
        self.name = name
        """The name that the request has claimed, if any."""
        self.is_fatal = is_fatal
        """True if the error fails the workflow instead of suspending it, unless the function catches it."""


class Decision:
    """The current decision of one call of a workflow function."""

    def __init__(self, history: History, version: int) -> None:
        self._history = history
        self._version = version
        self._published: dict[str, str] = {}
        self._published_bytes: dict[str, int] = {}
        self._rejection_count = 0
        # The messages of the recorded rejections that the replay has yet to repeat, by name.
        self._rejections: dict[str, deque[str]] = {}
        self.begin()

    def begin(self) -> None:
        """Starts a decision for the current state of the history."""
        history = self._history
        self.fields: dict[str, Any] = {"version": self._version, "seen": len(history.finished)}
        """The decision in the form of the worker protocol."""
        # The history does not show whether the previous decision's values were published.
        if self._published:
            self.fields["published"] = dict(self._published)
        self.values = ChainMap({}, history.values)
        """The recorded and the new values."""
        self._count = len(history.kinds)
        self.added_bytes = 0
        while text := self.values.get(f"{_REJECTION_PREFIX}{self._rejection_count}"):
            name, message = json.loads(text)
            self._rejections.setdefault(name, deque()).append(message)
            self._rejection_count += 1

    def is_recorded(self, kinds: Mapping[str, str]) -> bool:
        """Returns true if the history has everything that the decision adds. `kinds` covers its names."""
        history, fields = self._history, self.fields
        steps = fields.get("steps", ())
        names = [entry["name"] for entry in (*steps, *fields.get("cleanups", ()))]
        return (
            all(history.kinds.get(name) == kinds[name] for name in names)
            and all(history.steps[step["name"]].get("digest") == step.get("digest") for step in steps)
            and fields.get("values", {}).items() <= history.values.items()
        )

    def add(self, section: Literal["steps", "cleanups"], entry: dict[str, Any]) -> None:
        name = entry["name"]
        if self._count >= STEPS_MAX:
            message = f"the workflow exceeds the limit of {STEPS_MAX} steps: use flow.restart() or children"
            raise Exceeded(message, name, is_fatal=True)
        if "task" in entry:
            self._check_payload(name, entry["task"]["payload"])
        self._charge(entry, name, _ADDITIONS_BYTES_MAX + _RESERVE_BYTES * name.startswith(TIMER_PREFIX))
        self._count += 1
        self.fields.setdefault(section, []).append(entry)

    def record(self, name: str, text: str) -> None:
        """Adds the result of `flow.value`."""
        check_size(text, f"the value {name!r}", _VALUE_BYTES_MAX, name)
        self._charge({name: text}, name, _ADDITIONS_BYTES_MAX)
        self.values[name] = self.fields.setdefault("values", {})[name] = text

    def record_internal(self, name: str, text: str) -> None:
        """Adds a value of the SDK. Raises `ValueError`, because the replay cannot continue without it."""
        try:
            self._charge({name: text}, name, _ADDITIONS_BYTES_MAX + _RESERVE_BYTES)
        except Exceeded as error:
            raise ValueError(str(error)) from None
        self.values[name] = self.fields.setdefault("values", {})[name] = text

    def record_rejection(self, name: str, message: str) -> None:
        """Records an exceeded limit. A later replay could stay within it, because it adds fewer steps."""
        self.record_internal(f"{_REJECTION_PREFIX}{self._rejection_count}", _json.dumps([name, message]))
        self._rejection_count += 1

    def repeat_rejection(self, name: str) -> None:
        """Raises `Exceeded` if an earlier replay has recorded that for this use of `name`."""
        if messages := self._rejections.get(name):
            raise Exceeded(messages.popleft())

    def publish(self, name: str, text: str) -> None:
        sizes = {**self._published_bytes, name: len(text.encode())}
        if problem := published_problem(len(sizes), sum(sizes.values())):
            raise Exceeded(f"cannot publish {name!r}: {problem}")
        self._published_bytes = sizes
        self._published[name] = self.fields.setdefault("published", {})[name] = text

    def has_used_half(self) -> bool:
        """Returns true if the workflow has used more than half of its steps or of its history."""
        length = self._history.length + sum(map(len, self.fields.get("values", {}).values()))
        return 2 * self._count > STEPS_MAX or 2 * length > HISTORY_BYTES_MAX

    def _check_payload(self, name: str, payload: str) -> None:
        subject = f"the payload of the step {name!r}"
        check_size(payload, subject, _json.VALUE_BYTES_MAX, name)
        if not self._history.is_upgraded:
            try:
                check_size(payload, subject, _PAYLOAD_BYTES_MAX_BEFORE_UPGRADE)
            except Exceeded as error:
                raise Exceeded(f"{error}, or {UPGRADE_HINT.format('0.5')}", name) from None

    def _charge(self, entry: object, name: str, bytes_max: int) -> None:
        added_bytes = self.added_bytes + len(_json.dumps(entry).encode())
        if added_bytes > bytes_max:
            raise Exceeded(
                f"the workflow adds more than {_ADDITIONS_BYTES_MAX // 1024} KiB of steps and values without "
                "waiting: start the steps in batches, or pass references to large data",
                name,
            )
        self.added_bytes = added_bytes


def check_size(text: str, subject: str, bytes_max: int, name: str | None = None) -> None:
    """Raises `Exceeded` if `text` is too large."""
    try:
        _json.limited(text, subject, bytes_max)
    except ValueError as error:
        raise Exceeded(str(error), name) from None


def published_problem(count: int, size: int) -> str | None:
    """Describes the limit that `count` published values of `size` bytes in total exceed."""
    if count > PUBLISHED_MAX:
        return f"a workflow can publish at most {PUBLISHED_MAX} names"
    if size > PUBLISHED_BYTES_MAX:
        return f"the published values are too large ({size} bytes as JSON, maximum {PUBLISHED_BYTES_MAX})"
    return None
