"""Replays a workflow function against its history, and derives one decision.

The function runs until it needs a missing outcome or makes a mistake. The decision is final from then on, so
nothing that the function does while it unwinds can change the workflow. After a restart, the decision is
final only when the function has unwound.
"""

from __future__ import annotations

import hashlib
import inspect
import json
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Any, Literal, NoReturn, TypeVar

from .. import _trace
from .._client.transport import replaying
from .._downloads import Downloads, Unavailable
from .._edition import Defaults
from .._encoding import json as _json
from .._encoding import references
from .._encoding import results as _results
from .._errors import Fail, LimitExceeded, MessageTimeout, SignalTimeout, TaskdError, TaskFailed, failure_of
from .._execution import application_frames, describe_error
from .._graph import Step
from .._handle import check_step_name
from .._log import warn_once
from .._submit import Call
from . import log as _replay_log
from .audit import Audit
from .decision import UPGRADE_HINT, Decision, Exceeded, check_size
from .deferral import Deferral, DeferredStep, EncodingRequired
from .frames import entry_point, leave_except_clause, place, with_callers
from .history import DISCARDING_LEVEL, UPGRADED_LEVEL, History
from .restart import Restart

T = TypeVar("T")

# A function that catches this many suspensions is in a loop.
_SUSPENSIONS_MAX = 16

# The values that record a restart with a large payload.
_RESTART_PREFIX = "taskd:restart:"

NON_TASK_KINDS = ("sleep", "signal", "message", "value", "cleanup")


class _Suspended(BaseException):
    """Unwinds the workflow function. `except Exception` does not catch it."""


class Replay:
    """A single call of a workflow function."""

    def __init__(
        self, kind: str, history: History, version: int, defaults: Defaults, *, may_defer: bool = True
    ) -> None:
        self.history = history
        self.version = history.version or version
        self.decision = Decision(history, self.version)
        self.audit = Audit(
            kind, history.id, () if history.is_forced else history.kinds, defaults.strict_replay
        )
        self.required: set[str] = set()
        """The started tasks that are not part of a race. A success and a restart wait for them."""
        self.topics: dict[str, str] = {}
        """The topic of each step that receives a message."""
        self.interrupted: set[str] = set()
        """The steps whose waits the failure of another step has cancelled."""
        self.computed: Mapping[str, str] = {}
        """The new values of an abandoned replay for the same decision."""
        self.large_bytes = 0
        """The size of the large results that the function has read, and may retain."""
        self._downloads: Downloads | None = None
        self._logged_claims = 0
        self._deferral = Deferral(self.decision, may_defer)
        self._kind = kind
        self._defaults = defaults
        self._claimed: dict[str, str] = {}
        # The exceptions that fail the workflow unless they are caught, and the names of their steps.
        self._failures: list[tuple[Exception, str | None]] = []
        # The failed steps that the function has consumed since its last request, and those before it.
        self._recent_failures: set[str] = set()
        self._handled: set[str] = set()
        self._restart: Restart | None = None
        self._fault: BaseException | None = None
        self._thread: int | None = None
        self._is_final = self._is_in_value = False
        self._suspensions = 0

    def attach(self, function: Callable[[], Any], encode: Callable[[Any], str | None]) -> None:
        """Sets the function, whose flow refers to this replay, and the encoder of its result."""
        self._function, self._encode = function, encode

    def download_with(self, downloads: Downloads) -> None:
        """Sets the source of large results for the next decision."""
        self._downloads = downloads

    def replace(self, abandoned: Replay) -> None:
        """Avoids repeating the effects of a replay that has raised `EncodingRequired`."""
        self.computed = abandoned.decision.fields.get("values", {})
        self._logged_claims = len(abandoned._claimed)

    def decide(self) -> dict[str, Any]:
        """Calls the function and returns the decision. Raises the exception of a bug in the function.

        Raises `EncodingRequired` if the decision needs a replay without `may_defer`.
        """
        fields, self._thread = self.decision.fields, threading.get_ident()
        with _replay_log.once(self._is_repeating) if self._defaults.log_once else nullcontext():
            try:
                result = self._call()
                if "wait" not in fields:
                    self._conclude(partial(self._encode, result))
            except (Fail, TaskdError) as error:
                self.audit.note_effect("fails", partial(application_frames, error))
                fields["outcome"] = self._failure(error)
            # An exceeded limit or a lost result can end the replay anywhere.
            if self._fault is None:
                self.audit.check_path()
        if "wait" not in fields:
            fields.pop("steps", None)
        else:
            self._deferral.record()
        if self._defaults.discard_arguments and self.history.level >= DISCARDING_LEVEL and "steps" in fields:
            fields["discard_arguments"] = True
        self.decision.fit()
        if self.decision.has_used_half():
            warn_once(f"a workflow {self._kind} has used half of its 1,000 steps or its 2 MiB of history")
        return fields

    def discard(self) -> None:
        """Ends the function after its last decision. A synchronous function has already unwound.

        The replay is part of reference cycles, which can last until a full garbage collection. Anything that
        can contain a large value is therefore released here.
        """
        self._function, self._downloads = self._suspend, None
        self._fault = self._restart = None
        self._failures.clear()
        self.decision.release()

    def __enter__(self) -> None:
        """Begins a part of a flow method, whose errors the function must not mistake for those of a step."""
        self._check_open()

    def __exit__(self, _type: object, error: BaseException | None, _frames: object) -> None:
        if error is None:
            return
        if isinstance(error, Exceeded):
            self._reject(error)
        if isinstance(error, Exception):
            self.abort(error)

    def abort(self, error: Exception) -> NoReturn:
        """Ends the replay with an error, even if the function catches every exception."""
        if not self._is_final:
            self._fault = error.with_traceback(with_callers(application_frames(error)))
        self._suspend()

    def invalidate(self, error: Exception) -> None:
        """Fails the decision from another thread, even if the function has already reached a wait."""
        self._fault = self._fault or error
        self._is_final = True

    def make_step(self, outline: Call, encode: Callable[[], Call]) -> Step[Any]:
        """Implements `task.step`. `outline` lacks the encoded fields and arguments."""
        if self.history.is_repeating and self._deferral.is_permitted:
            return DeferredStep(outline, encode, self._require_encoding)
        return self._deferral.encode(encode)

    def require_upgrade(self, feature: str, level: int = UPGRADED_LEVEL) -> None:
        if self.history.level < level:
            hint = UPGRADE_HINT.format(f"0.{level}")
            raise RuntimeError(f"the cluster does not support {feature} yet: {hint}")

    def claim(self, name: str, kind: str) -> bool:
        """Reserves a name, and returns true if the history does not have it."""
        check_step_name(name)
        if name in self._claimed:
            raise ValueError(f"the name {name!r} is used twice: in a loop, include the index in the name")
        self.decision.repeat_rejection(name)
        self._claimed[name] = kind
        self.audit.reach(name)
        if self._recent_failures:
            self._handled |= self._recent_failures
            self._recent_failures.clear()
        recorded = "value" if name in self.history.values else self.history.kinds.get(name)
        if recorded not in (None, kind):
            raise ValueError(
                f"the step {name!r} was recorded as {recorded}, but is now {kind}: "
                "restore it, and use flow.version to change it for new workflows"
            )
        return recorded is None

    def drop(self, name: str) -> None:
        self.audit.reach(name)

    def check_path(self, action: str) -> None:
        """Precedes an effect that does not wait for the decision."""
        self.audit.note_effect(action, place)
        self._audited(self.audit.check_path)

    def check_direct_call(self, kind: str) -> None:
        self._audited(lambda: self.audit.report_direct_call(kind, place()))

    def add(self, section: Literal["steps", "cleanups"], entry: dict[str, Any]) -> None:
        self.decision.add(section, entry)
        action = "starts the step" if section == "steps" else "registers the cleanup"
        self.audit.note_effect(f"{action} {entry['name']!r}", place)

    def payload_of(self, call: Call) -> str:
        return call.payload(_trace.outgoing())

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

    def wait_for_all(self, names: Sequence[str]) -> None:
        """Returns if the steps have finished, and otherwise ends the replay."""
        self._check_open()
        if missing := [name for name in names if name not in self.history.finished]:
            self._wait("all", missing)
        for name in names:
            self._consume(name)

    def wait_for_first(self, names: Sequence[str]) -> str:
        """Returns the winner of a race, or ends the replay."""
        if (winner := self.winner_of(names)) is None:
            self._wait("any", [name for name in names if name not in self.history.finished])
        # A retry of the workflow can repeat the winner.
        if winner in self.history.finished:
            self._consume(winner)
        return winner

    def winner_of(self, names: Sequence[str]) -> str | None:
        """Returns the winner of a race and records it, or returns None if the race is open."""
        record = race_record(names)
        if record not in self.decision.values:
            unfinished = [name for name in names if name not in self.history.finished]
            signals = [name for name in unfinished if self._claimed[name] == "signal"]
            topics = [self.topics[name] for name in unfinished if name in self.topics]
            if (earliest := self.history.winner(names, signals, topics)) is None:
                return None
            self.decision.record_internal(record, _json.dumps(earliest))
        winner: str = json.loads(self.decision.values[record])
        return winner

    def result(self, name: str) -> Any:
        """Returns the JSON result of a finished step, or raises its error."""
        step = self.history.steps[name]
        if step["state"] != "succeeded":
            # A local variable would form a cycle with the traceback, which retains the function's arguments.
            raise self._record_failure(name, step)
        if reason := step.get("unavailable"):
            self.abort(Fail(f"the result of the step {name!r} is not available ({reason})"))
        text = step.get("result")
        if (reference := references.parse(text)) and self._downloads:
            try:
                text = self._downloads.read(reference, f"the result of the step {name!r}")
            except (Unavailable, TaskdError) as problem:
                self.abort(problem)
            self.large_bytes += reference.size
        try:
            return _results.decode(text)
        except TypeError as error:
            raise TaskdError(f"the step {name!r} succeeded, but {error}") from None

    def check_restart(self, payload: str) -> None:
        """Raises `Exceeded` if the payload is too large, or was when an earlier decision made this call."""
        subject, decision = "the payload of the restart", self.decision
        check_size(payload, subject, decision.text_bytes_max)
        record = f"{_RESTART_PREFIX}{len(self._claimed)}"
        # The history has no record of a rejection that the function has caught, but has its consequences.
        if self._defaults.catchable_limits and references.is_large(payload) and record not in decision.values:
            if self.history.is_repeating and self.audit.has_unreached:
                check_size(payload, subject, _json.INLINE_BYTES_MAX)
            decision.record_internal(record, "true")

    def restart(self, payload: str) -> NoReturn:
        """Ends the function like a return, but with a successor instead of a result."""
        self._restart = self._restart or Restart(payload, place())
        self._restart.note_call()
        self._unwind(self._restart)

    @entry_point
    def _call(self) -> object:
        token, tracer, result = replaying.set(self), sys.gettrace(), None
        try:
            result = self._run()
        except BaseException as error:
            if isinstance(error, KeyboardInterrupt):
                raise
            if not (self._is_final or error is self._restart or self._is_restart_exposed()):
                raise
        finally:
            self._is_final = True
            replaying.reset(token)
            if self._restart:
                self._restart.close()
            self._restore_tracer(tracer)
        if self._fault:
            raise self._fault
        # A decorator can hide that a function is async.
        if inspect.iscoroutine(result):
            result.close()
            raise TypeError(
                f"the workflow {self._kind} returned a coroutine: await it, and define the function and the "
                "wrappers of its decorators with `async def`"
            )
        return result

    def _run(self) -> object:
        return self._function()

    def _restore_tracer(self, tracer: Any) -> None:
        if self._suspensions > _SUSPENSIONS_MAX:
            sys.settrace(tracer)

    def _require_encoding(self) -> None:
        # A step can outlive the replay, for example in a cache of the application.
        if not self._is_final:
            self._fault = EncodingRequired()
            self._suspend()

    def _conclude(self, encode_result: Callable[[], str | None]) -> None:
        """Completes the decision of a function that has returned or restarted."""
        fields, history = self.decision.fields, self.history
        if unfinished := self.required - history.finished.keys():
            self._set_wait("all", sorted(unfinished))
            return
        for name in sorted(self.required - history.consumed):
            if history.has_failed(name):
                self.audit.report_ignored(name)
        if (restart := self._restart) is None:
            self.audit.note_effect("returns", lambda: None)
            result = encode_result() or "null"
            try:
                _json.limited(result, f"the result of {self._kind}", self.decision.text_bytes_max)
            except ValueError as error:
                raise Fail(str(error)) from None
            fields["outcome"] = {"result": result}
            return
        self.audit.note_effect("restarts", lambda: restart.place)
        fields["restart"] = {"payload": restart.payload, "read_signals": history.read_signals()}
        tasks = {name for name, kind in (history.kinds | self._claimed).items() if kind not in NON_TASK_KINDS}
        if cancelled := tasks - history.finished.keys():
            self.audit.report_cancelled(sorted(cancelled))

    def _failure(self, error: Exception) -> dict[str, Any]:
        """Returns the outcome for an exception that fails the workflow, and raises any other."""
        # `Fail` can wrap the error of a step, which a retry of the workflow then repeats.
        causes = (error, error.__cause__, error.__context__) if isinstance(error, Fail) else (error,)
        names = [name for cause in causes for failure, name in self._failures if failure is cause]
        if not names and not isinstance(error, Fail):
            raise error
        outcome: dict[str, Any] = {"error": describe_error(error)}
        if name := next(filter(None, names), None):
            outcome["step"] = name
        if isinstance(error, TaskFailed):
            message = f"step {name} failed: {error.message or error.state}"
            outcome["error"].update(type=error.type, message=_json.shortened(message, 512))
        failed = filter(self.history.has_failed, self.history.finished)
        # The losers of races are neither required nor consumed.
        awaited = (self.required | self.interrupted | self.history.consumed) - self._handled
        if unhandled := [name for name in failed if name in awaited]:
            outcome["unhandled"] = unhandled
        return outcome

    def _reject(self, exceeded: Exceeded) -> NoReturn:
        """Raises an exceeded limit in the function, or ends the replay if the app has no edition."""
        message, name = str(exceeded), exceeded.name
        if not self._defaults.catchable_limits:
            self.abort(Fail(message) if exceeded.is_fatal else ValueError(message))
        error = LimitExceeded(message)
        if name is not None:
            self._claimed.pop(name, None)
        if exceeded.is_fatal:
            # The number of steps never decreases, so later replays raise the error without a record.
            self._failures.append((error, None))
        elif name is not None:
            with self:
                self.decision.record_rejection(name, message)
        raise error from None

    def _record_failure(self, name: str, step: Mapping[str, Any]) -> Exception:
        error: Exception = failure_of(step)
        if step["state"] == "timed_out" and step["kind"] == "signal":
            error = SignalTimeout(name)
        elif step["state"] == "timed_out" and step["kind"] == "message":
            error = MessageTimeout(self.topics[name])
        self._failures.append((error, name))
        return error

    def _consume(self, name: str) -> None:
        self.history.consume(name)
        if self.history.has_failed(name):
            self._recent_failures.add(name)

    def _is_repeating(self) -> bool:
        """Returns true if another replay runs the current code too, or has already run it."""
        # The `finally` blocks that a wait unwinds run again when the function really leaves them.
        is_repeating = self.history.is_repeating or len(self._claimed) < self._logged_claims
        return (is_repeating and not self._is_in_value) or "wait" in self.decision.fields

    def _audited(self, check: Callable[[], None]) -> None:
        """Like `with self`, for an error that already has the frames of the workflow function."""
        try:
            check()
        except RuntimeError as error:
            if not self._is_final:
                self._fault = error
            self._suspend()

    def _check_open(self) -> None:
        if threading.get_ident() != self._thread:
            self._reject_thread()
        if self._is_final:
            self._suspend()
        if self._is_in_value:
            self.abort(RuntimeError("the function of flow.value() cannot use the flow"))
        try:
            if self._restart and self._is_restart_exposed():
                self._unwind(self._restart)
        except RuntimeError as error:
            self.abort(error)

    def _reject_thread(self) -> None:
        problem = (
            "the function uses its flow from another thread, and the order of threads cannot be replayed: "
            "run steps concurrently with flow.start(), or use an async workflow and async tools"
        )
        if self._defaults.strict_threads:
            self.invalidate(RuntimeError(problem).with_traceback(place()))
            raise RuntimeError(problem)
        self.audit.report_thread(problem)

    def _is_restart_exposed(self) -> bool:
        """Returns true if a flow call or an error must be ignored. A strict restart raises instead."""
        if not (reason := self._restart and self._restart.exposure()):
            return False
        problem = (
            f"the function may mistake the exception of flow.restart() for a failure, because {reason}: "
            "call flow.restart() after the block"
        )
        if self._defaults.strict_restart:
            raise RuntimeError(problem)
        self.audit.report_exposed_restart(problem)
        return True

    def _wait(self, mode: Literal["all", "any"], names: Sequence[str]) -> NoReturn:
        self._set_wait(mode, names)
        self._suspend()

    def _set_wait(self, mode: Literal["all", "any"], names: Sequence[str]) -> None:
        self.decision.fields["wait"] = {mode: list(dict.fromkeys(names))}

    def _suspend(self) -> NoReturn:
        self._is_final = True
        self._unwind(_Suspended)

    def _unwind(self, exception: Restart | type[_Suspended]) -> NoReturn:
        self._suspensions += 1
        if self._suspensions > _SUSPENSIONS_MAX:
            leave_except_clause(exception)
        raise exception


def race_record(names: Sequence[str]) -> str:
    """Returns the name of the value that records a race's winner. The TypeScript SDK derives the same one."""
    return "first:" + hashlib.sha256("\n".join(names).encode()).hexdigest()[:32]
