"""Replays a workflow function against its history, and derives one decision.

The function runs until it needs a missing outcome or makes a mistake. The decision is final from then on, so
nothing that the function does while it unwinds can change the workflow.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from types import FrameType, TracebackType
from typing import Any, Literal, NoReturn, TypeVar

from . import _json, _results
from ._audit import Audit
from ._errors import Fail, SignalTimeout, TaskdError, TaskFailed, failure_of
from ._execution import application_frames, describe_error
from ._handle import check_step_name
from ._log import warn_once
from ._transport import replaying

T = TypeVar("T")

# The cluster's limits.
STEPS_MAX = 1000
HISTORY_BYTES_MAX = 2 * 1024 * 1024
# The cluster's limit of 1 MiB, less the room for the awaited names or the outcome.
_ADDITIONS_BYTES_MAX = 700 * 1024

# A function that catches this many suspensions is in a loop.
_SUSPENSIONS_MAX = 16


class _Suspended(BaseException):
    """Unwinds the workflow function. `except Exception` does not catch it."""


class Replay:
    """The history of a workflow, and what one call of its function adds to it."""

    def __init__(self, kind: str, history: Mapping[str, Any], version: int, is_strict: bool) -> None:
        self.id: str = history["run"]
        self.version: int = history.get("version", version)
        self.values: dict[str, str] = dict(history.get("values", {}))
        self.required: set[str] = set()
        """The started tasks that are not part of a race. A success waits for them."""
        self._kind = kind
        steps, cleanups = history.get("steps", ()), history.get("cleanups", ())
        # In the order in which they finished.
        self._finished = {step["name"]: step for step in steps if "state" in step}
        self._kinds: dict[str, str] = {step["name"]: step["kind"] for step in steps}
        self._kinds.update(dict.fromkeys(cleanups, "cleanup"))
        self._count = len(self._kinds)
        self.audit = Audit(kind, self.id, self._kinds, is_strict)
        self._kinds.update(dict.fromkeys(self.values, "value"))
        self._claimed: set[str] = set()
        self._decision: dict[str, Any] = {"version": self.version}
        self._added_bytes = 0
        # The exceptions that the function has received, and the names of their steps.
        self._failures: list[tuple[Exception, str]] = []
        self._fault: Exception | None = None
        self._is_final = self._is_in_value = False
        self._suspensions = 0

    def decide(self, function: Callable[[], object], encode: Callable[[Any], str | None]) -> dict[str, Any]:
        """Calls the function and returns the decision. Raises the exception of a bug in the function."""
        try:
            result = self._call(function)
            if unfinished := sorted(self.required - self._finished.keys()):
                self._decision.setdefault("wait", {"all": unfinished})
            if "wait" not in self._decision:
                self.audit.note_effect("returns", lambda: None)
                for name in sorted(self.required - {name for _, name in self._failures}):
                    if self._finished[name]["state"] != "succeeded":
                        self.audit.report_ignored(name)
                self._decision["outcome"] = {"result": encode(result) or "null"}
        except (Fail, TaskdError) as error:
            self.audit.note_effect("fails", partial(application_frames, error))
            self._decision["outcome"] = self._failure(error)
        # An exceeded limit or a lost result can end the replay anywhere.
        if self._fault is None:
            self.audit.check_path()
        if "outcome" in self._decision:
            self._decision.pop("steps", None)
        texts = [*self.values.values(), *(step.get("result", "") for step in self._finished.values())]
        if 2 * self._count > STEPS_MAX or 2 * sum(map(len, texts)) > HISTORY_BYTES_MAX:
            warn_once(f"a workflow {self._kind} has used half of its 1,000 steps or its 2 MiB of history")
        return self._decision

    def __enter__(self) -> None:
        """Begins a part of a flow method, whose errors the function must not mistake for those of a step."""
        self._check_open()

    def __exit__(self, _type: object, error: BaseException | None, _frames: object) -> None:
        if isinstance(error, Exception):
            self.abort(error)

    def abort(self, error: Exception) -> NoReturn:
        """Ends the replay with an error, even if the function catches every exception."""
        if not self._is_final:
            self._fault = error.with_traceback(_with_callers(application_frames(error)))
        self._suspend()

    def claim(self, name: str, kind: str) -> bool:
        """Reserves a name, and returns true if the history does not have it."""
        check_step_name(name)
        if name in self._claimed:
            raise ValueError(f"the name {name!r} is used twice: in a loop, include the index in the name")
        self._claimed.add(name)
        self.audit.reach(name)
        if (recorded := self._kinds.get(name, kind)) != kind:
            raise ValueError(
                f"the step {name!r} was recorded as {recorded}, but is now {kind}: "
                "restore it, and use flow.version to change it for new workflows"
            )
        return name not in self._kinds

    def check_path(self, action: str) -> None:
        """Precedes an effect that does not wait for the decision."""
        self.audit.note_effect(action, _place)
        self._audited(self.audit.check_path)

    def check_direct_call(self, kind: str) -> None:
        self._audited(lambda: self.audit.report_direct_call(kind, _place()))

    def add(self, section: Literal["steps", "cleanups"], entry: dict[str, Any]) -> None:
        self._count += 1
        if self._count > STEPS_MAX:
            raise Fail(f"the workflow exceeds the limit of {STEPS_MAX} steps: continue in a new workflow")
        self._charge(entry)
        self._decision.setdefault(section, []).append(entry)
        action = "starts the step" if section == "steps" else "registers the cleanup"
        self.audit.note_effect(f"{action} {entry['name']!r}", _place)

    def record(self, name: str, text: str) -> None:
        self._charge({name: text})
        self.values[name] = self._decision.setdefault("values", {})[name] = text

    def outside(self, function: Callable[[], T]) -> T:
        """Calls the function of a value, which can make requests but cannot use the flow."""
        token, self._is_in_value = replaying.set(None), True
        try:
            result = function()
        finally:
            replaying.reset(token)
            self._is_in_value = False
        self._check_open()
        return result

    def wait(self, mode: Literal["all", "any"], names: Sequence[str]) -> None:
        """Returns if the steps have finished, and otherwise ends the replay."""
        self._check_open()
        missing = [name for name in names if name not in self._finished]
        if missing and (mode == "all" or len(missing) == len(names)):
            self._decision["wait"] = {mode: list(dict.fromkeys(missing))}
            self._suspend()

    def earliest(self, names: Collection[str]) -> str:
        return next(str(name) for name in self._finished if name in names)

    def result(self, name: str) -> Any:
        """Returns the JSON result of a finished step, or raises its error."""
        step = self._finished[name]
        if step["state"] != "succeeded":
            is_timeout = (step["kind"], step["state"]) == ("signal", "timed_out")
            error = SignalTimeout(name) if is_timeout else failure_of(step)
            self._failures.append((error, name))
            raise error
        if reason := step.get("unavailable"):
            self.abort(Fail(f"the result of the step {name!r} is not available ({reason})"))
        try:
            return _results.decode(step.get("result"))
        except TypeError as error:
            raise TaskdError(f"the step {name!r} succeeded, but {error}") from None

    def _call(self, function: Callable[[], object]) -> object:
        token, tracer, result = replaying.set(self), sys.gettrace(), None
        try:
            result = function()
        except BaseException as error:
            if not self._is_final or isinstance(error, KeyboardInterrupt):
                raise
        finally:
            self._is_final = True
            replaying.reset(token)
            if self._suspensions > _SUSPENSIONS_MAX:
                sys.settrace(tracer)
        if self._fault:
            raise self._fault
        # A decorator can hide that a function is async.
        if inspect.iscoroutine(result):
            result.close()
            raise TypeError(not_async(self._kind))
        return result

    def _failure(self, error: Exception) -> dict[str, Any]:
        """Returns the outcome for an exception that fails the workflow, and raises any other."""
        # `Fail` can wrap the error of a step, which a retry of the workflow then repeats.
        causes = (error, error.__cause__, error.__context__) if isinstance(error, Fail) else (error,)
        name = next((name for cause in causes for failure, name in self._failures if failure is cause), None)
        if name is None and not isinstance(error, Fail):
            raise error
        details = describe_error(error)
        if isinstance(error, TaskFailed):
            message = f"step {name} failed: {error.message or error.state}"
            details.update(type=error.type, message=_json.truncated(message, 512))
        return {"error": details} if name is None else {"error": details, "step": name}

    def _audited(self, check: Callable[[], None]) -> None:
        """Like `with self`, for an error that already has the frames of the workflow function."""
        try:
            check()
        except RuntimeError as error:
            if not self._is_final:
                self._fault = error
            self._suspend()

    def _charge(self, entry: object) -> None:
        self._added_bytes += len(_json.dumps(entry).encode())
        if self._added_bytes > _ADDITIONS_BYTES_MAX:
            raise ValueError(
                f"the workflow adds more than {_ADDITIONS_BYTES_MAX // 1024} KiB of steps and values without "
                "waiting: start the steps in batches, or pass references to large data"
            )

    def _check_open(self) -> None:
        if self._is_final:
            self._suspend()
        if self._is_in_value:
            self.abort(RuntimeError("the function of flow.value() cannot use the flow"))

    def _suspend(self) -> NoReturn:
        self._is_final = True
        self._suspensions += 1
        if self._suspensions > _SUSPENSIONS_MAX:
            _leave_except_clause()
        raise _Suspended


def not_async(kind: str) -> str:
    return f"the workflow {kind} must be defined with `def`, not `async def`; its steps can be async tasks"


def _callers() -> Iterator[FrameType]:
    """Yields the running frames of the workflow function, starting with the innermost."""
    frame = inspect.currentframe()
    while frame and frame.f_code is not Replay._call.__code__:
        if frame.f_globals.get("__name__", "").partition(".")[0] not in (__package__, "contextlib"):
            yield frame
        frame = frame.f_back


def _with_callers(traceback: TracebackType | None) -> TracebackType | None:
    """Prepends the frames of the workflow function to a traceback."""
    for frame in _callers():
        traceback = TracebackType(traceback, frame, frame.f_lasti, frame.f_lineno)
    return traceback


def _place() -> TracebackType | None:
    """Returns the current position in the workflow function."""
    return _with_callers(None)


def _leave_except_clause() -> None:
    """Ends a loop around a bare `except:` by raising again on its next line, which is outside the `try`."""

    def trace(frame: FrameType, event: str, _argument: object) -> Any:
        if event == "line":
            raise _Suspended
        return trace

    for frame in _callers():
        frame.f_trace = trace
    sys.settrace(lambda *_: None)
