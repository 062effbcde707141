"""The interface between a handler and its attempt."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import date, datetime, timezone
from typing import Any

from ._encoding import json as _json
from ._encoding import results as _results
from ._errors import Fail, TaskFailed, failure_of

# The cluster's limits.
_CHECKPOINT_BYTES_MAX = 4096
_MESSAGE_BYTES_MAX = 512

# The error type of an attempt that has exceeded the limit of `Context._set_time_limit`.
TIME_LIMIT_ERROR = "TimeLimit"

_SURROGATE = re.compile(r"[\ud800-\udfff]")

Report = Callable[["Context", dict[str, Any]], None]


@dataclass(frozen=True)
class Origin:
    """The schedule that created a task or its run."""

    schedule: str
    tick: datetime
    """The time at which the schedule was due or was triggered, in UTC."""
    triggered: bool
    """True if the schedule was triggered manually."""


@dataclass(frozen=True)
class NominalTime:
    """The local date and time that a run is for. It does not depend on when the run starts."""

    date: date
    local_time: datetime
    """Naive, because it can be a time that a clock change has skipped."""
    zone: str
    """The IANA name of the time zone, such as `Europe/Berlin`."""


@dataclass(frozen=True)
class RunStep:
    """The step of a job or a workflow that a task belongs to."""

    run: str
    """The ID of the run."""
    job: str
    """The name of the job, or the kind of the workflow."""
    name: str
    """Empty in a workflow function."""
    index: int | None
    """The position of the item in `for_each`, starting at 0."""


@dataclass(frozen=True)
class Input:
    """The outcome of a dependency. A skipped step has the state `cancelled`."""

    state: str
    result: Any
    error: TaskFailed | None
    """The error, unless the dependency succeeded."""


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
        self.headers: dict[str, Any] = {}
        """The values that the submitter's `on_submit` hooks have set."""
        self._start = start
        self._report = report
        self._checkpoint: str | None = start.get("checkpoint")
        self._cancelled = False
        # True if this process retains the workflow function of the decision.
        self._has_parked = False
        # The outcome that a cancelled attempt will have, such as `timed_out`.
        self._stop_reason: str | None = None
        # Receives the attempt's `AttemptSpan` before the handler starts, if the span is recorded.
        self._on_span: Callable[[Any], None] = _ignore
        # Receives true before a download and false after it, so that it counts toward no timeout.
        self._on_transfer: Callable[[Context, bool], None] = _ignore
        # Receives the text of the stream in UTF-8.
        self._on_write: Callable[[Context, bytes], None] = _ignore

    def __repr__(self) -> str:
        return f"<Context {self.kind} {self.id}.{self.attempt}>"

    @property
    def cancelled(self) -> bool:
        """True if the attempt must stop because of a cancellation, a timeout or a shutdown."""
        return self._cancelled

    @property
    def origin(self) -> Origin | None:
        """The schedule that created the task or its run, or None."""
        if not (origin := self._start.get("origin")):
            return None
        tick = datetime.fromtimestamp(origin["tick_ms"] / 1000, timezone.utc)
        return Origin(origin["schedule"], tick, origin.get("triggered", False))

    @property
    def nominal_time(self) -> NominalTime | None:
        """The local date and time that the task is for, if it belongs to a schedule or to a job's run."""
        if not (nominal := self._start.get("nominal")):
            return None
        local_time = datetime.fromisoformat(nominal["local_time"])
        return NominalTime(local_time.date(), local_time, nominal["zone"])

    @property
    def step(self) -> RunStep | None:
        """The step of a job or a workflow that the task belongs to, or None."""
        if not (step := self._start.get("step")):
            return None
        return RunStep(
            step["run"], step.get("job") or step.get("workflow", ""), step["step"], step.get("index")
        )

    @property
    def inputs(self) -> list[Input]:
        """The outcomes of the task's dependencies. Raises `Fail` if a result cannot be read."""
        return [_input(task) for task in self._start.get("inputs", ())]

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
            message = " ".join(_json.shortened(message, _MESSAGE_BYTES_MAX).splitlines())
        self._report(self, {"percent": None if percent is None else int(percent), "message": message})

    def write(self, text: str) -> None:
        """Appends text to the task's stream, which `Handle.stream` reads. Never waits for the cluster."""
        if not isinstance(text, str):
            raise TypeError(f"write expects a str, but got {type(text).__name__}")
        if self._start.get("workflow"):
            raise RuntimeError(
                "a workflow function cannot write to its stream, because it is replayed: write from a step"
            )
        try:
            data = text.encode()
        except UnicodeEncodeError:
            data = _SURROGATE.sub("\ufffd", text).encode()
        if data:
            self._on_write(self, data)

    def _set_time_limit(self, seconds: float) -> None:
        """Makes the worker stop the attempt after this time. Unlike a timeout, that fails the task."""
        self._report(self, {"time_limit": seconds})


def _ignore(*_: object) -> None:
    pass


def _input(task: Mapping[str, Any]) -> Input:
    if reason := task.get("unavailable"):
        raise Fail(f"the result of the dependency {task['id']} is not available ({reason})")
    if task["state"] != "succeeded":
        return Input(task["state"], None, failure_of(task))
    text = task["load"]() if "load" in task else task.get("result")
    try:
        return Input(task["state"], _results.decode(text), None)
    except TypeError as error:
        raise Fail(f"the dependency {task['id']} succeeded, but {error}") from None
    except (ValueError, RecursionError):
        raise Fail(f"the result of the dependency {task['id']} is not JSON") from None


current: ContextVar[Context | None] = ContextVar("taskd_worker.context", default=None)


def context() -> Context:
    """Returns the context of the running attempt. Raises `RuntimeError` outside a handler."""
    found = current.get()
    if found is None:
        raise RuntimeError("context() is available only in a submitted task; in tests, use app.testing()")
    return found
