"""The iteration over the stream of a task."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import AsyncGenerator, Generator, Iterator
from dataclasses import dataclass
from typing import Literal

from ._client.backoff import Backoff
from ._client.reader import Event, Reader
from ._client.transport import Operation, Request, Transport, reject_in_workflow
from ._errors import RequestError, ResultExpired

_TYPES = ("attempt", "text", "gap", "end")

# A cursor often comes from a browser. An invalid one must not fail the request that other readers share.
_CURSOR = re.compile(r"[A-Za-z0-9._~-]{1,4096}")

# The cursor of a row of an outbox that has finished without a task. Nodes would reject it.
_ROW_CURSOR = "outbox"

_PAUSE_SECONDS_MIN = 0.05
_PAUSE_SECONDS_MAX = 1.0


@dataclass(frozen=True, slots=True)
class StreamEvent:
    """An event of `Handle.stream`."""

    type: Literal["attempt", "text", "gap", "end"]
    """An `attempt` supersedes the earlier text of its task. At a `gap`, text is or may be missing."""
    text: str
    """Empty unless the type is `text`. An event can join several writes, or split one."""
    cursor: str
    """The position after this event. Pass it as `after` to continue, also in another process."""
    task: str
    """The ID of the task or the step that the event belongs to."""
    attempt: int
    """The attempt number, or 0 if the event belongs to no single attempt."""
    step: str | None = None
    """The name of the step, if `task` is one."""
    missing_bytes: int | None = None
    """The size of a gap, if it is known."""
    state: str | None = None
    """The final state of the task, if the type is `end`."""


class Follower:
    """One iteration over a stream. It holds no resources before the iteration starts."""

    def __init__(self, transport: Transport, id: str, after: str | None, deadline: float | None) -> None:
        reject_in_workflow()
        if after not in (None, "") and not (isinstance(after, str) and _CURSOR.fullmatch(after)):
            raise ValueError(f"invalid cursor {after!r:.80}: expected the cursor of an event")
        self._transport = transport
        self._reader = Reader(id, None if after in ("", _ROW_CURSOR) else after, deadline)
        self._pauses = Backoff(_PAUSE_SECONDS_MIN, _PAUSE_SECONDS_MAX)
        self._may_be_row = getattr(transport, "router", None) is not None
        self._has_ended = False

    def events(self) -> Generator[StreamEvent, None, None]:
        try:
            while not self._has_ended:
                try:
                    batch = self._transport.read(self._reader)
                except RequestError as error:
                    batch = self._transport.run(self._recover(error))
                    time.sleep(self._pauses.next_delay(self._reader.remaining()))
                yield from self._convert(batch)
        finally:
            self._reader.is_closed = True

    async def aevents(self) -> AsyncGenerator[StreamEvent, None]:
        try:
            while not self._has_ended:
                try:
                    batch = await self._transport.aread(self._reader)
                except RequestError as error:
                    batch = await self._transport.arun(self._recover(error))
                    await asyncio.sleep(self._pauses.next_delay(self._reader.remaining()))
                for event in self._convert(batch):
                    yield event
        finally:
            self._reader.is_closed = True

    def _convert(self, batch: list[Event]) -> Iterator[StreamEvent]:
        """Yields the known events, and then enforces the timeout."""
        for event in batch:
            if event["type"] in _TYPES:
                self._has_ended = event["type"] == "end"
                yield StreamEvent(
                    event["type"],
                    event.get("text", ""),
                    event["cursor"],
                    event["task"],
                    event.get("attempt", 0),
                    event.get("step"),
                    event.get("missing_bytes"),
                    event.get("state"),
                )
        if not self._has_ended and not self._reader.remaining():
            id = self._reader.id
            hint = self._reader.outage or f"see `taskd task why {id}`"
            raise TimeoutError(f"timed out while reading the stream of task {id}; {hint}")

    def _recover(self, error: RequestError) -> Operation[list[Event]]:
        """Returns events that replace the failed read, or raises the error if it is final."""
        reader = self._reader
        if error.status == 404:
            if self._may_be_row:
                return (yield from self._find_in_outbox())
            raise ResultExpired(reader.id) from error
        is_temporary = error.status is None or error.status >= 500 or error.status == 429
        if not is_temporary or reader.deadline is None:
            raise error
        reader.outage = str(error)
        return []

    def _find_in_outbox(self) -> Operation[list[Event]]:
        """Follows a row to its task, which can have another ID. Returns the end of a row that gets none."""
        reader = self._reader
        try:
            task = yield Request("GET", f"/v1/tasks/{reader.id}")
        except RequestError as error:
            if error.status == 404:
                raise ResultExpired(reader.id) from error
            raise
        reader.id = task["id"]
        # The description of a row has no specification.
        self._may_be_row = "spec" not in task
        if "spec" in task or task["state"] not in ("cancelled", "failed"):
            return []
        return [{"type": "end", "cursor": _ROW_CURSOR, "task": reader.id, "state": task["state"]}]
