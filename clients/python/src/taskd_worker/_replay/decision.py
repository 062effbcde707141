"""Collects what one replay adds to a workflow, within the cluster's limits."""

from __future__ import annotations

import json
from collections import ChainMap, deque
from collections.abc import Mapping
from typing import Any, Literal

from .._encoding import json as _json
from .._encoding import references
from .history import History

# The cluster's limits.
STEPS_MAX = 1000
HISTORY_BYTES_MAX = 2 * 1024 * 1024
HISTORY_RESERVE_BYTES = 1024 * 1024
PUBLISHED_MAX = 32
PUBLISHED_BYTES_MAX = 64 * 1024
_VALUE_BYTES_MAX = 4096
_PAYLOAD_BYTES_MAX_BEFORE_UPGRADE = 16 * 1024

# The cluster's limit of 1 MiB, less the room for the awaited names or the outcome.
_ADDITIONS_BYTES_MAX = 700 * 1024

# The cluster's limit, less the room for the field that the supervisor adds.
_DECISION_BYTES_MAX = 1024 * 1024 - 256

# Bounds the memory for the payloads between two waits, if the cluster stores large values.
_PAYLOADS_BYTES_MAX = 1024 * 1024 * 1024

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
        """The size of the additions if every payload is uploaded that a reference would shorten."""
        # The tasks whose payloads only an overflow would upload, and the bytes that this would save.
        self._savings: list[tuple[int, dict[str, Any]]] = []
        self._saved_bytes = self._payload_bytes = 0
        self._overflows = False
        while text := self.values.get(f"{_REJECTION_PREFIX}{self._rejection_count}"):
            name, message = json.loads(text)
            self._rejections.setdefault(name, deque()).append(message)
            self._rejection_count += 1

    def release(self) -> None:
        """Drops the payloads and the result. The previous dictionary of `fields` stays intact."""
        self.fields, self._savings = {"values": self.fields.get("values", {})}, []

    @property
    def retained_bytes(self) -> int:
        """The size of the additions, without the payloads that are always uploaded."""
        return self.added_bytes + self._saved_bytes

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
        if "task" in entry and self._history.has_storage:
            self._charge_task(entry)
        else:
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

    @property
    def text_bytes_max(self) -> int:
        """The limit for a payload and for the result."""
        return _json.VALUE_BYTES_MAX if self._history.has_storage else _json.INLINE_BYTES_MAX

    def fit(self) -> None:
        """Marks texts for an upload until the decision fits, starting with the largest payload."""
        excess = self.retained_bytes - _ADDITIONS_BYTES_MAX
        if self._overflows:
            for saving, task in sorted(self._savings, key=lambda each: -each[0]):
                if excess > 0:
                    task["payload"] = references.Stored(task["payload"])
                    excess -= saving
        # Escaping can double the size of the last text, for which the additions may have left no room.
        if self._history.has_storage and 2 * self.retained_bytes > _ADDITIONS_BYTES_MAX:
            for owner, field in (
                (self.fields.get("outcome", {}), "result"),
                (self.fields.get("restart", {}), "payload"),
            ):
                if field in owner and self._inline_size() > _DECISION_BYTES_MAX:
                    owner[field] = references.Stored(owner[field])

    def has_used_half(self) -> bool:
        """Returns true if the workflow has used more than half of its steps or of its history."""
        history = self._history
        added = sum(map(len, self.fields.get("values", {}).values()))
        is_long = 2 * (history.length + added) > HISTORY_BYTES_MAX
        if history.has_storage:
            # Results can fill the history up to its reserve, but never exceed the limit.
            is_long = is_long and 2 * (history.event_length + added) > HISTORY_RESERVE_BYTES
        return 2 * self._count > STEPS_MAX or is_long

    def _inline_size(self) -> int:
        """Returns the size of a decision without steps, in which references replace the uploaded texts."""

        def shrunk(value: Any) -> Any:
            if isinstance(value, dict):
                return {key: shrunk(item) for key, item in value.items()}
            if isinstance(value, list):
                return list(map(shrunk, value))
            is_uploaded = isinstance(value, str) and references.is_uploaded(value)
            return "0" * references.BYTES_MAX if is_uploaded else value

        return _json.size_of(_json.dumps(shrunk(self.fields)))

    def _check_payload(self, name: str, payload: str) -> None:
        subject = f"the payload of the step {name!r}"
        check_size(payload, subject, self.text_bytes_max, name)
        if not self._history.is_upgraded:
            try:
                check_size(payload, subject, _PAYLOAD_BYTES_MAX_BEFORE_UPGRADE)
            except Exceeded as error:
                raise Exceeded(f"{error}, or {UPGRADE_HINT.format('0.5')}", name) from None

    def _charge_task(self, entry: dict[str, Any]) -> None:
        """Charges a step or a cleanup whose payload can be uploaded."""
        name, task = entry["name"], entry["task"]
        size = _json.size_of(payload := task["payload"])
        if self._payload_bytes + size > _PAYLOADS_BYTES_MAX:
            raise Exceeded(
                "the workflow adds more than 1 GiB of payloads without waiting: start the steps in batches",
                name,
            )
        if size > references.BYTES_MAX:
            entry = {**entry, "task": {**task, "payload": "0" * references.BYTES_MAX}}
        is_optional = references.BYTES_MAX < size <= _json.INLINE_BYTES_MAX
        saving = _json.size_of(_json.dumps(payload)) - 2 - references.BYTES_MAX if is_optional else 0
        self._charge(entry, name, _ADDITIONS_BYTES_MAX, saving)
        self._payload_bytes += size
        if saving:
            self._savings.append((saving, task))

    def _charge(self, entry: object, name: str, bytes_max: int, saving: int = 0) -> None:
        added_bytes = self.added_bytes + len(_json.dumps(entry).encode())
        if added_bytes > bytes_max:
            hint = "" if self._history.has_storage else ", or set archive.url on every node"
            raise Exceeded(
                f"the workflow adds more than {_ADDITIONS_BYTES_MAX // 1024} KiB of steps and values without "
                f"waiting: start the steps in batches{hint}",
                name,
            )
        self.added_bytes = added_bytes
        self._saved_bytes += saving
        self._overflows = self._overflows or added_bytes + self._saved_bytes > bytes_max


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
