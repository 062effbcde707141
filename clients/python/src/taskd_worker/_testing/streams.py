"""The streams of test mode. Nothing is dropped, so they have no gaps."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from .._client.reader import Event

if TYPE_CHECKING:
    from .queue import Record


class Streams:
    """The events of each task. Those of a step also belong to its workflow and to all ancestors."""

    def __init__(self, records: Mapping[str, Record]) -> None:
        self._records = records
        self._events: dict[str, list[Event]] = defaultdict(list)

    def start(self, record: Record) -> None:
        """Records the start of an attempt. A first attempt is reported only with its first text."""
        if record.attempts > 1:
            self._append(record, {"type": "attempt"})

    def write(self, record: Record, text: str) -> None:
        if not self._events[record.id]:
            self._append(record, {"type": "attempt"})
        self._append(record, {"type": "text", "text": text})

    def is_exhausted(self, position: Mapping[str, str]) -> bool:
        """Returns true if a valid reader has received all events so far."""
        return self._count(position) == len(self._events[position["id"]])

    def read(self, position: Mapping[str, str]) -> dict[str, Any]:
        """Returns the page of a reader."""
        id = position["id"]
        if (record := self._records.get(id)) is None:
            return {"events": [], "error": {"kind": "not_found", "message": "the task does not exist"}}
        if (count := self._count(position)) is None:
            return {"events": [], "error": {"kind": "invalid", "message": "the cursor is invalid"}}
        events = self._events[id][count:]
        if record.is_finished:
            cursor = f"{id}-{count + len(events)}"
            events.append({"type": "end", "cursor": cursor, "task": id, "state": record.state})
        return {"events": events}

    def _count(self, position: Mapping[str, str]) -> int | None:
        """Returns the number of events before the cursor, or None if it is invalid."""
        id, _, count = position.get("after", f"{position['id']}-0").partition("-")
        is_valid = id == position["id"] and count.isdecimal() and int(count) <= len(self._events[id])
        return int(count) if is_valid else None

    def _append(self, record: Record, fields: Event) -> None:
        step = record.spec.get("step", {}).get("step")
        event = {**fields, "task": record.id, "attempt": record.attempts, "step": step}
        id: str | None = record.id
        while id:
            events = self._events[id]
            events.append({**event, "cursor": f"{id}-{len(events) + 1}"})
            id = self._records[id].spec.get("step", {}).get("run")
