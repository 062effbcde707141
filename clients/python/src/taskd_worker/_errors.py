"""Exceptions that handlers and the client raise."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from ._duration import Duration, seconds

if TYPE_CHECKING:
    from ._handle import Handle

_OUTCOMES = {"failed": "failed", "dead": "failed and has no retries left"}


class Retry(Exception):
    """Fails the attempt and uses up a retry. `after` replaces the backoff."""

    # Stored errors contain the module name, so it must be the public one.
    __module__ = "taskd_worker"

    def __init__(self, message: str = "", *, after: Duration | None = None) -> None:
        super().__init__(message or "the handler requested a retry")
        self._after = None if after is None else seconds(after, "after")


class Fail(Exception):
    """Fails the task without further retries."""

    __module__ = "taskd_worker"


class Snooze(Exception):
    """Runs the task again after `delay`. It uses no retry and does not increase the backoff."""

    __module__ = "taskd_worker"

    def __init__(self, delay: Duration) -> None:
        super().__init__(delay)
        self._after = seconds(delay, "delay")

    def __str__(self) -> str:
        return f"snoozed for {self._after:g} s (taskd 0.3 counts this as a failed attempt)"


class Interrupted(BaseException):
    """Raised in a handler of the process pool that must stop. `except Exception` does not catch it."""

    __module__ = "taskd_worker"

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason
        """The outcome of the attempt, such as `timed_out` or `cancelled`."""

    def __str__(self) -> str:
        return f"the attempt was stopped ({self.reason})"


class TaskdError(Exception):
    """The base class of the client's errors."""

    __module__ = "taskd_worker"


class RequestError(TaskdError):
    """The cluster rejected a request, or did not respond in time."""

    __module__ = "taskd_worker"

    def __init__(self, message: str, status: int | None = None) -> None:
        super().__init__(message)
        self.status = status
        """The HTTP status, or None if no node responded."""
        self.handles: Sequence[Handle[Any]] = ()
        """The tasks of a batch that were accepted."""
        # The field `code` of the response.
        self._code: str | None = None

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (str(self), self.status)


class ResultExpired(TaskdError):
    """The task is unknown, or its result is no longer retained."""

    __module__ = "taskd_worker"

    def __init__(self, id: str) -> None:
        super().__init__(id)
        self.id = id

    def __str__(self) -> str:
        return f"task {self.id} does not exist, belongs to another owner, or its result is no longer retained"


class TaskFailed(TaskdError):
    """The task finished in a state other than `succeeded`."""

    __module__ = "taskd_worker"

    def __init__(self, id: str, state: str, type: str, message: str, traceback: str | None) -> None:
        super().__init__(id, state, type, message, traceback)
        self.id = id
        self.state = state
        self.type = type
        """The class of the handler's exception. Empty if the handler raised none."""
        self.message = message
        self.traceback = traceback
        """The traceback from the worker."""

    def __str__(self) -> str:
        outcome = _OUTCOMES.get(self.state, f"finished in state {self.state}")
        summary = ": ".join(filter(None, [f"task {self.id} {outcome}", self.type, self.message]))
        return f"{summary}\n\nOn the worker:\n{self.traceback.rstrip()}" if self.traceback else summary


class SignalTimeout(TaskdError):
    """A workflow's signal did not arrive within its timeout."""

    __module__ = "taskd_worker"

    def __init__(self, signal: str) -> None:
        super().__init__(signal)
        self.signal = signal
        """The name of the signal."""

    def __str__(self) -> str:
        return f"the signal {self.signal} did not arrive in time"


class MessageTimeout(TaskdError):
    """A workflow did not receive a message within its timeout."""

    __module__ = "taskd_worker"

    def __init__(self, topic: str) -> None:
        super().__init__(topic)
        self.topic = topic
        """The topic of the message."""

    def __str__(self) -> str:
        return f"no message on the topic {self.topic} arrived in time"


class LimitExceeded(TaskdError):
    """A method of `Flow` had no effect, because it would have exceeded a limit. Requires an edition."""

    __module__ = "taskd_worker"


def failure_of(outcome: Mapping[str, Any]) -> TaskFailed:
    """Converts the outcome of a task that did not succeed."""
    error = outcome.get("error") or {}
    details = error.get("type", ""), error.get("message", ""), error.get("traceback")
    return TaskFailed(outcome["id"], outcome["state"], *details)
