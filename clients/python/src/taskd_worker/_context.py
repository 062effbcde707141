"""The interface between a handler and its attempt."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from typing import Any

from . import _json

# The cluster's limits.
_CHECKPOINT_BYTES_MAX = 4096
_MESSAGE_BYTES_MAX = 512

Report = Callable[["Context", dict[str, Any]], None]


class Context:
    """The running attempt of a task."""

    def __init__(self, start: Mapping[str, Any], report: Report) -> None:
        self.id: str = start["attempt"]["task"]
        """The task ID."""
        self.kind: str = start["kind"]
        """The task kind."""
        self.attempt: int = start["attempt"]["number"]
        """The attempt number, starting at 1."""
        self.retries_left: int = start["retries_left"]
        """The number of retries that remain if this attempt fails."""
        self.token: str = start["token"]
        """The fencing token, in the form `CLUSTER:EPOCH:TASK.ATTEMPT`."""
        self.traceparent: str | None = None
        """The submitter's W3C trace context."""
        self._start = start
        self._report = report
        self._checkpoint: str | None = start.get("checkpoint")
        self._cancelled = False

    def __repr__(self) -> str:
        return f"<Context {self.kind} {self.id}.{self.attempt}>"

    @property
    def cancelled(self) -> bool:
        """True if the attempt must stop because of a cancellation, a timeout or a shutdown."""
        return self._cancelled

    @property
    def checkpoint(self) -> Any:
        """The last saved checkpoint of this or an earlier attempt, or None."""
        return json.loads(self._checkpoint) if self._checkpoint else None

    def save_checkpoint(self, value: object) -> None:
        """Saves a JSON value of up to 4 KiB for later attempts, in the background."""
        self._checkpoint = _json.encode(value, "the checkpoint", _CHECKPOINT_BYTES_MAX)
        self._report(self, {"checkpoint": self._checkpoint})

    def progress(self, percent: float | None = None, message: str | None = None) -> None:
        """Replaces the task's progress, and restarts its progress timeout."""
        if percent is not None and not 0 <= percent <= 100:
            raise ValueError(f"invalid percent {percent!r}: expected a number from 0 to 100")
        if message is not None:
            message = " ".join(_json.truncated(message, _MESSAGE_BYTES_MAX).splitlines())
        self._report(self, {"percent": None if percent is None else int(percent), "message": message})


current: ContextVar[Context | None] = ContextVar("taskd_worker.context", default=None)


def context() -> Context:
    """Returns the context of the running attempt. Raises `RuntimeError` outside a handler."""
    found = current.get()
    if found is None:
        raise RuntimeError("context() is available only in a submitted task; in tests, use app.testing()")
    return found
