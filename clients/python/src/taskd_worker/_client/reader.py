"""The position of a reader in a stream, and its part of `POST /v1/streams/read`. There is no I/O."""

from __future__ import annotations

import math
import time
from collections.abc import Mapping, Sequence
from typing import Any

from .._encoding import json as _json
from .._errors import RequestError

PATH = "/v1/streams/read"

# A reader whose events have this size requests no more. One page can exceed it.
_QUEUE_BYTES_MAX = 64 * 1024

# The approximate size of an event without its text and its cursor.
_EVENT_BYTES = 256

# The HTTP status for each kind of error in a page. Other kinds are temporary.
_STATUSES = {"invalid": 400, "not_found": 404, "ambiguous": 400, "conflict": 409}

# An event as in the response.
Event = dict[str, Any]


class Reader:
    """The events that have been received but not consumed. The caller serializes access."""

    def __init__(self, id: str, after: str | None, deadline: float | None) -> None:
        self.id = id
        self.deadline = deadline
        """The end of the iteration according to `time.monotonic`."""
        self.is_closed = False
        """True if the consumer has left. A finalizer can set this at any time, without a lock."""
        self.outage = ""
        """The latest failure of a request, unless a response has arrived since."""
        self._after = after
        self._events: list[Event] = []
        self._size = 0
        self._error: Exception | None = None
        self._has_ended = False

    @property
    def wants_events(self) -> bool:
        return not (self.is_closed or self._has_ended or self._error) and self._size < _QUEUE_BYTES_MAX

    @property
    def is_ready(self) -> bool:
        """True if `take` returns events or raises an error."""
        return bool(self._events or self._error)

    def remaining(self) -> float:
        return math.inf if self.deadline is None else max(self.deadline - time.monotonic(), 0)

    def position(self) -> dict[str, str]:
        return {"id": self.id} if self._after is None else {"id": self.id, "after": self._after}

    def accept(self, page: Mapping[str, Any]) -> None:
        for event in page["events"]:
            self._events.append(event)
            self._after = event["cursor"]
            self._size += _EVENT_BYTES + len(event["cursor"]) + len(event.get("text", ""))
            self._has_ended |= event["type"] == "end"
        self._after = page.get("cursor") or self._after
        if problem := page.get("error"):
            status = 403 if problem.get("code") == "forbidden" else _STATUSES.get(problem["kind"], 503)
            self.fail(RequestError(f"cannot read the stream of task {self.id}: {problem['message']}", status))

    def fail(self, error: Exception) -> None:
        self._error = error

    def take(self) -> list[Event]:
        """Removes and returns all events. Without any, raises the error once. Reading can then continue."""
        if not self._events and (error := self._error):
            self._error = None
            raise error
        events, self._events = self._events, []
        self._size = 0
        return events


def request_body(readers: Sequence[Reader], wait: float) -> bytes:
    positions = [reader.position() for reader in readers]
    return _json.dumps({"readers": positions, "wait_ms": math.ceil(wait * 1000)}).encode()
