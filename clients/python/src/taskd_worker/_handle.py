"""Handles of submitted tasks."""

from __future__ import annotations

import asyncio
import math
import os
import re
import time
from collections.abc import AsyncGenerator, Callable, Generator, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Generic, NoReturn, TypeVar
from urllib.parse import quote

from ._client import transfers
from ._client import waiting as _waiting
from ._client.backoff import Backoff
from ._client.transport import Download, Operation, Request, Transport
from ._duration import Duration, seconds
from ._encoding import json as _json
from ._encoding import references
from ._encoding import results as _results
from ._errors import RequestError, ResultExpired, TaskdError, failure_of
from ._stream import Follower, StreamEvent

R_co = TypeVar("R_co", covariant=True)

# A shorter timeout could expire during the request for a task that has already finished.
_SHARED_WAIT_SECONDS_MIN = 1.0

# The cluster's limits.
_STEP_NAME_BYTES_MAX = 128
_SIGNAL_BYTES_MAX = 4096
_MESSAGE_BYTES_MAX = 16 * 1024

# The bounds of the interval at which `get` polls.
_POLL_SECONDS_MIN = 0.05
_POLL_SECONDS_MAX = 1.0

FINAL_STATES = ("succeeded", "cancelled", "failed", "timed_out", "lost", "dead")

_CONTROL_OR_SURROGATE = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")


@dataclass(frozen=True)
class Status:
    """The current state of a task."""

    state: str
    attempts: int
    percent: int | None
    message: str | None


class Handle(Generic[R_co]):
    """A reference to a submitted task. Store its `id`, and restore it with `Task.handle` or `App.handle`."""

    __slots__ = ("_created", "_decode", "_outcome", "_transport", "existing", "id")

    def __init__(
        self,
        transport: Transport,
        id: str,
        existing: bool = False,
        decode: Callable[[Any], Any] | None = None,
    ) -> None:
        self.id = id
        """The task ID."""
        self.existing = existing
        """True if the submission returned another task because of `key` or `unique`."""
        self._transport = transport
        self._decode = decode
        self._outcome: _waiting.Outcome | None = None
        # The IDs of the tasks that a chain created, in submission order. None for a single task.
        self._created: list[str] | None = None

    def __repr__(self) -> str:
        return f"<Handle {self.id}>"

    def result(self, timeout: Duration | None = None) -> R_co:
        """Waits for the task and returns its result.

        Raises `TaskFailed`, `ResultExpired` or `TimeoutError`. A timeout does not cancel the task.
        """
        self._transport.run(wait_for_all([self], deadline_after(timeout)))
        return self._value()

    async def aresult(self, timeout: Duration | None = None) -> R_co:
        """The async variant of `result`."""
        deadline = deadline_after(timeout)
        if self._outcome is None and deadline is None:
            self._outcome = await _waiting.shared_outcome(self._transport, self.id, None)
        elif self._outcome is None and deadline and deadline - time.monotonic() > _SHARED_WAIT_SECONDS_MIN:
            # After an error, the wait below either reports it or continues until the deadline.
            with suppress(RequestError):
                remaining = deadline - time.monotonic()
                self._outcome = await _waiting.shared_outcome(self._transport, self.id, remaining)
        await self._transport.arun(wait_for_all([self], deadline))
        return self._value()

    def stream(
        self, after: str | None = None, timeout: Duration | None = None
    ) -> Generator[StreamEvent, None, None]:
        """Yields what the task, or the steps of a workflow or a run, pass to `Context.write`.

        `after` is the cursor of an earlier event. The last event is `end`, also if the task has failed.
        `timeout` limits the whole iteration. Raises `TimeoutError`, `ResultExpired` or `RequestError`.
        """
        return Follower(self._transport, self.id, after, deadline_after(timeout)).events()

    def astream(
        self, after: str | None = None, timeout: Duration | None = None
    ) -> AsyncGenerator[StreamEvent, None]:
        """The async variant of `stream`."""
        return Follower(self._transport, self.id, after, deadline_after(timeout)).aevents()

    def status(self) -> Status:
        """Returns the state and the progress. Raises `ResultExpired` if the task is unknown."""
        return self._transport.run(self._status())

    async def astatus(self) -> Status:
        """The async variant of `status`."""
        return await self._transport.arun(self._status())

    def cancel(self) -> None:
        """Requests cancellation without waiting for it. Has no effect on a finished task.

        The handle that a chain returned cancels all tasks that the chain created.
        """
        self._transport.run(self._cancel())

    async def acancel(self) -> None:
        """The async variant of `cancel`."""
        await self._transport.arun(self._cancel())

    def signal(self, name: str, value: object = None) -> None:
        """Sends a signal with a JSON value of up to 4 KiB to a workflow or to a run of a job.

        A repetition has no effect. Raises `RequestError` if the value differs or the workflow has finished.
        """
        self._transport.run(self._signal(name, value))

    async def asignal(self, name: str, value: object = None) -> None:
        """The async variant of `signal`."""
        await self._transport.arun(self._signal(name, value))

    def send(self, topic: str, value: object = None, *, key: str | None = None) -> None:
        """Sends a message with a JSON value of up to 16 KiB to a workflow. A repeated `key` has no effect.

        Raises `RequestError` with the status 429 if the workflow has too many unread messages, and 409 if it
        has finished.
        """
        self._transport.run(self._send(topic, value, key))

    async def asend(self, topic: str, value: object = None, *, key: str | None = None) -> None:
        """The async variant of `send`."""
        await self._transport.arun(self._send(topic, value, key))

    def get(self, name: str, *, timeout: Duration | None = None) -> Any:
        """Waits until a workflow has published `name`, and returns the latest value.

        Raises `TimeoutError`, or `TaskdError` if the workflow has finished without publishing it.
        """
        deadline = deadline_after(timeout)
        pauses = self._pauses(name, deadline)
        while (text := self._transport.run(self._published(name, deadline))) is None:
            time.sleep(next(pauses))
        return _json.loads(text)

    async def aget(self, name: str, *, timeout: Duration | None = None) -> Any:
        """The async variant of `get`."""
        deadline = deadline_after(timeout)
        pauses = self._pauses(name, deadline)
        while (text := await self._transport.arun(self._published(name, deadline))) is None:
            await asyncio.sleep(next(pauses))
        return _json.loads(text)

    def _send(self, topic: str, value: object, key: str | None) -> Operation[None]:
        body = f"{{{message_members(topic, value, key)}}}".encode()
        try:
            yield Request("POST", f"/v1/tasks/{self.id}/messages/{quote(topic, safe='')}", body)
        except RequestError as error:
            yield from self._explain(error, "messages")

    def _published(self, name: str, deadline: float | None) -> Operation[str | None]:
        """Returns a published value as JSON, or None if the workflow can still publish it."""
        check_step_name(name)
        request = Request("GET", f"/v1/runs/{self.id}/published/{quote(name, safe='')}", deadline=deadline)
        try:
            response = yield from _waiting.until_deadline(request, f"the value {name!r}")
        except RequestError as error:
            yield from self._explain(error, "published values")
        text: str | None = response.get("value")
        if text is None and (state := response["state"]) in FINAL_STATES:
            raise TaskdError(
                f"the workflow {self.id} has finished in state {state} without publishing {name!r}"
            )
        return text

    def _pauses(self, name: str, deadline: float | None) -> Iterator[float]:
        """Yields the pauses between the requests of `get`, and raises `TimeoutError` at the deadline."""
        backoff = Backoff(_POLL_SECONDS_MIN, _POLL_SECONDS_MAX)
        while (remaining := math.inf if deadline is None else deadline - time.monotonic()) > 0:
            yield min(backoff.next_delay(), remaining)
        raise TimeoutError(
            f"timed out while waiting for the workflow {self.id} to publish {name!r}; "
            f"see `taskd task why {self.id}`"
        )

    def _explain(self, error: RequestError, feature: str) -> Operation[NoReturn]:
        """Raises the cause of a rejection. A node of release 0.4 responds with 404 for a running workflow."""
        if error.status != 404:
            raise error
        if (yield from self._status()).state in FINAL_STATES:
            raise ResultExpired(self.id) from error
        raise RequestError(f"{error} ({feature} require a workflow and taskd 0.5)", 404) from error

    def _signal(self, name: str, value: object) -> Operation[None]:
        check_step_name(name)
        body = f'{{"value":{_json.encode(value, f"the signal {name!r}", _SIGNAL_BYTES_MAX)}}}'
        path = f"/v1/tasks/{self.id}/signals/{quote(name, safe='')}"
        try:
            # The workflow can read the signal and restart before a retry arrives.
            yield Request("PUT", path, body.encode(), idempotency_key=os.urandom(16).hex())
        except RequestError as error:
            if error.status == 404:
                raise ResultExpired(self.id) from error
            raise

    def _status(self) -> Operation[Status]:
        try:
            task = yield Request("GET", f"/v1/tasks/{self.id}")
        except RequestError as error:
            if error.status != 404:
                raise
            task = yield from self._purged()
        progress = task.get("progress") or {}
        return Status(
            task["state"], task.get("attempt_count", 0), progress.get("percent"), progress.get("message")
        )

    def _cancel(self) -> Operation[None]:
        # In reverse order, a step that finishes in the meantime cannot release the next one.
        for id in [self.id] if self._created is None else reversed(self._created):
            try:
                yield Request("POST", f"/v1/tasks/{id}/cancel", b"{}")
            except RequestError as error:
                if error.status not in (404, 409):
                    raise
                if error.status == 404 and self._created is None:
                    yield from self._purged()

    def _purged(self) -> Operation[_waiting.Outcome]:
        """Returns the final state, which the cluster retains for longer than the task."""
        found = yield from _waiting.outcomes([self.id], None, wait=False)
        if not found.get(self.id):
            raise ResultExpired(self.id) from None
        return found[self.id]

    def _value(self) -> R_co:
        outcome = self._outcome
        if not outcome:
            raise ResultExpired(self.id)
        unavailable = outcome.get("unavailable")
        if unavailable == "forbidden":
            raise RequestError(f"cannot read the result of task {self.id}: it belongs to another owner", 403)
        if outcome["state"] != "succeeded":
            raise failure_of(outcome)
        if unavailable:
            raise ResultExpired(self.id) from outcome.get("loss")
        try:
            plain = _results.decode(outcome.get("value", outcome.get("result")))
            value: R_co = self._decode(plain) if self._decode else plain
        except TypeError as error:
            raise TaskdError(f"task {self.id} succeeded, but {error}") from None
        return value


def check_step_name(name: object, subject: str = "name") -> None:
    is_text = isinstance(name, str) and not _CONTROL_OR_SURROGATE.search(name)
    if not (is_text and 0 < len(str(name).encode()) <= _STEP_NAME_BYTES_MAX):
        raise ValueError(f"invalid {subject} {name!r:.140}: expected 1 to 128 bytes of printable text")


def message_members(topic: str, value: object, key: str | None) -> str:
    """Validates a message, and returns the members of its JSON object."""
    # With a key, the request is safe to repeat.
    key = os.urandom(16).hex() if key is None else key
    check_step_name(topic, "topic")
    check_step_name(key, "key")
    text = _json.encode(value, f"the message for {topic!r}", _MESSAGE_BYTES_MAX)
    return f'"value":{text},"key":{_json.dumps(key)}'


def deadline_after(timeout: Duration | None) -> float | None:
    return None if timeout is None else time.monotonic() + seconds(timeout, "timeout")


def wait_for_all(handles: Sequence[Handle[Any]], deadline: float | None) -> Operation[None]:
    """Stores the outcome in each handle, or raises `TimeoutError`. A large result is stored as `value`."""
    yield from _wait_for_outcomes(handles, deadline)
    for handle in handles:
        outcome = handle._outcome or {}
        if "value" not in outcome and (reference := references.parse(outcome.get("result"))):
            download = Download(reference, deadline)
            try:
                outcome["value"] = yield from _waiting.until_deadline(download, f"the result of {handle.id}")
            except RequestError as error:
                if not transfers.is_lost(error):
                    raise
                outcome.update(value=None, unavailable="expired", loss=error)


def _wait_for_outcomes(handles: Iterable[Handle[Any]], deadline: float | None) -> Operation[None]:
    by_id: dict[str, list[Handle[Any]]] = {}
    for handle in handles:
        # An unknown task appears when the transaction that added it to an outbox commits.
        if not handle._outcome:
            by_id.setdefault(handle.id, []).append(handle)
    ids = list(by_id)
    for start in range(0, len(ids), _waiting.IDS_MAX):
        pending, wait = ids[start : start + _waiting.IDS_MAX], False
        while pending:
            # A wait for all IDs would return after every single task. Tasks finish roughly in order, so wait
            # for the last one, and then collect the others.
            wait = wait or len(pending) == 1
            found = yield from _waiting.outcomes(pending[-1:] if wait else pending, deadline, wait=wait)
            for id, outcome in found.items():
                for handle in by_id.pop(id, ()):
                    handle._outcome = outcome
            expired = deadline is not None and time.monotonic() >= deadline
            if expired and not found and (not wait or len(pending) == 1):
                id = pending[0]
                has_outbox = getattr(by_id[id][0]._transport, "router", None)
                hint = f"see `taskd task why {id}`" + (
                    " or `taskd-worker outbox status`" if has_outbox else ""
                )
                raise TimeoutError(f"timed out while waiting for task {id}; {hint}")
            pending = [id for id in pending if id in by_id]
            wait = not wait and not expired
