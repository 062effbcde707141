"""Handles of submitted tasks."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Generic, TypeVar
from urllib.parse import quote

from . import _json, _results, _waiting
from ._duration import Duration, seconds
from ._errors import RequestError, ResultExpired, TaskdError, failure_of
from ._transport import Operation, Request, Transport

R_co = TypeVar("R_co", covariant=True)

# A shorter timeout could expire during the request for a task that has already finished.
_SHARED_WAIT_SECONDS_MIN = 1.0

# The cluster's limits.
_STEP_NAME_BYTES_MAX = 128
_SIGNAL_BYTES_MAX = 4096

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

    def _signal(self, name: str, value: object) -> Operation[None]:
        check_step_name(name)
        body = f'{{"value":{_json.encode(value, f"the signal {name!r}", _SIGNAL_BYTES_MAX)}}}'
        try:
            yield Request("PUT", f"/v1/tasks/{self.id}/signals/{quote(name, safe='')}", body.encode())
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
            raise ResultExpired(self.id)
        try:
            plain = _results.decode(outcome.get("result"))
            value: R_co = self._decode(plain) if self._decode else plain
        except TypeError as error:
            raise TaskdError(f"task {self.id} succeeded, but {error}") from None
        return value


def check_step_name(name: object) -> None:
    is_text = isinstance(name, str) and not _CONTROL_OR_SURROGATE.search(name)
    if not (is_text and 0 < len(str(name).encode()) <= _STEP_NAME_BYTES_MAX):
        raise ValueError(f"invalid name {name!r:.140}: expected 1 to 128 bytes of printable text")


def deadline_after(timeout: Duration | None) -> float | None:
    return None if timeout is None else time.monotonic() + seconds(timeout, "timeout")


def wait_for_all(handles: Iterable[Handle[Any]], deadline: float | None) -> Operation[None]:
    """Stores the outcome in each handle, or raises `TimeoutError`."""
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
