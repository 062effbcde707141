"""Runs one attempt, in a worker or in test mode."""

from __future__ import annotations

import asyncio
import inspect
import logging
import traceback
from contextlib import AbstractContextManager, ExitStack, nullcontext
from types import TracebackType
from typing import TYPE_CHECKING, Any

from . import _django_db, _downloads, _sentry, _trace
from ._context import Context, current
from ._encoding import json as _json
from ._errors import Fail, Interrupted, Retry, Snooze
from ._handler import RETRY_ALL, Declined, Ended, Handler, Invocation
from ._log import logger, warn_once
from ._span import AttemptSpan

if TYPE_CHECKING:
    from ._app import App

# The cluster's limits for an error.
_TYPE_BYTES_MAX = 128
_MESSAGE_BYTES_MAX = 512
_TRACEBACK_BYTES_MAX = 4096

# The delay of an unknown task grows slowly, because it may reach several old workers before a new one.
_DECLINES_PER_STEP = 5
_DECLINE_SECONDS_MAX = 60

# The fields of an end in the worker protocol, without `attempt`.
End = dict[str, Any]

_NO_HOOKS = nullcontext()

# The packages whose frames are removed from the start of a traceback.
_CORE_PACKAGES = frozenset(
    f"taskd_worker{suffix}" for suffix in ("", "._client", "._encoding", "._replay", "._testing")
)


def is_async(app: App, kind: str, stub: Handler | None = None) -> bool:
    task = stub or app._tasks.get(kind)
    return task is not None and task._is_async


def run(app: App, context: Context, stub: Handler | None = None) -> End:
    """Runs a handler that is not async."""
    attempt = _Attempt(app, context)
    with attempt:
        if _downloads.are_needed(context._start):
            attempt.download()
        invocation = attempt.prepare(stub)
        with attempt.hook_stack() as hooks:
            if hooks:
                attempt.enter_hooks(hooks, _django_db.in_this_thread(context))
            value = invocation.call()
            # A decorator can hide that a function is async.
            if inspect.iscoroutine(value):
                if hooks and attempt.cleans_connections:
                    hooks.enter_context(_django_db.in_shared_thread())
                value = asyncio.run(value)
            attempt.succeed(invocation, value)
    return attempt.end


async def arun(app: App, context: Context, stub: Handler | None = None) -> End:
    """Runs an async handler."""
    attempt = _Attempt(app, context)
    with attempt:
        if _downloads.are_needed(context._start):
            await attempt.adownload()
        invocation = attempt.prepare(stub)
        with attempt.hook_stack() as hooks:
            if hooks:
                attempt.enter_hooks(hooks, _django_db.in_shared_thread())
            attempt.succeed(invocation, await invocation.call())
    return attempt.end


def require_versions(app: App, context: Context) -> None:
    """Declines a task of a newer workflow, whose assignment can precede a reload of older code."""
    if step := context._start.get("step"):
        for kind, version in step.get("versions", {}).items():
            if handler := app._tasks.get(kind):
                handler._require_version(version)


def type_name(error: BaseException) -> str:
    kind = type(error)
    if kind is _downloads.Lost:
        return _downloads.DOWNLOAD_FAILED
    return kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"


class _Attempt:
    """A context manager that makes an attempt current, and converts any exception to its end."""

    def __init__(self, app: App, context: Context) -> None:
        # A hook can suppress the handler's exception.
        self.end: End = {"outcome": "succeeded"}
        self._app = app
        self._context = context
        self._name = context.kind
        self._retry = RETRY_ALL
        self._is_test = app._transport is not app._client
        self._has_span = app._defaults.spans and _trace.is_available()
        self._scope: AbstractContextManager[None] | None = None
        # In a test, closing a connection would abort the transaction of the test case.
        self.cleans_connections = not self._is_test and _django_db.is_used()

    def __enter__(self) -> None:
        self._token = current.set(self._context)

    def __exit__(self, _type: object, error: BaseException | None, _frames: object) -> bool:
        try:
            if isinstance(error, KeyboardInterrupt) and self._is_test:
                # Ctrl-C must stop the test.
                return False
            if isinstance(error, Declined):
                self._decline(error)
            elif isinstance(error, Ended):
                self.end = error.end
            elif error is not None:
                self._fail(error)
            return True
        finally:
            current.reset(self._token)
            if self._scope:
                self._scope.__exit__(None, None, None)

    def download(self) -> None:
        app, context = self._app, self._context
        # `prepare` declines an unknown task.
        if handler := app._tasks.get(context.kind):
            _downloads.Downloads(app._client, context, app._downloaded).prepare(handler._reads_inputs)

    async def adownload(self) -> None:
        try:
            await asyncio.to_thread(self.download)
        except asyncio.CancelledError:
            raise _downloads.Unavailable("the attempt was stopped during a download") from None

    def prepare(self, stub: Handler | None) -> Invocation:
        context = self._context
        try:
            if (handler := stub or self._app._tasks.get(context.kind)) is None:
                raise Declined(f"this version of the app does not define {context.kind}")
            if context._start.get("workflow") and "workflow" not in handler._spec.values:
                raise Declined(f"this version of the app does not define {context.kind} as a workflow")
            require_versions(self._app, context)
            invocation = handler._prepare(context)
            self._name, self._retry = invocation.name, invocation.retry
            return invocation
        except Fail:
            if not self._has_span:
                raise
            # The payload is invalid, so no hook runs.
            with ExitStack() as stack:
                self._enter_spans(stack)
                raise
        finally:
            if scope := _sentry.scope(context, self._name):
                scope.__enter__()
                self._scope = scope

    def hook_stack(self) -> AbstractContextManager[ExitStack | None]:
        """Returns the stack for `enter_hooks`. An empty one would be a noticeable part of a short task."""
        is_needed = (
            self.cleans_connections or self._context.traceparent or self._has_span or self._app._task_hooks
        )
        return ExitStack() if is_needed else _NO_HOOKS

    def enter_hooks(self, stack: ExitStack, cleanup: AbstractContextManager[None]) -> None:
        context = self._context
        if self.cleans_connections:
            stack.enter_context(cleanup)
        span = self._enter_spans(stack)
        for hook in self._app._task_hooks:
            stack.enter_context(hook(context))
        if span:
            stack.enter_context(span.around_handler())

    def _enter_spans(self, stack: ExitStack) -> AttemptSpan | None:
        context = self._context
        if context.traceparent and (submitter := _trace.remote_span(context.traceparent)):
            stack.enter_context(submitter)
        if not self._has_span:
            return None
        span = AttemptSpan(context, self._name)
        stack.enter_context(span)
        return span

    def succeed(self, invocation: Invocation, value: object) -> None:
        result = invocation.encode_result(value)
        logger().debug("%s %s.%d returned", self._name, self._context.id, self._context.attempt)
        if result is not None:
            self.end[invocation.output] = result

    def _decline(self, error: Declined) -> None:
        if self._is_test:
            self._fail(Fail(str(error)))
            return
        context = self._context
        error_type = ""
        if isinstance(error, _downloads.Unavailable):
            error_type = _downloads.DOWNLOAD_FAILED
            seconds = _downloads.RETRY_SECONDS
            if not context.cancelled:
                logger().warning("%s %s.%d is postponed: %s", self._name, context.id, context.attempt, error)
        else:
            seconds = min(1 + context.attempt // _DECLINES_PER_STEP, _DECLINE_SECONDS_MAX)
            warn_once(f"leaving tasks for another worker: {error}")
        self.end = {
            "outcome": "declined",
            "retry_after_ms": 1000 * seconds,
            "error": {"type": error_type, "message": _json.shortened(str(error), _MESSAGE_BYTES_MAX)},
        }

    def _fail(self, error: BaseException) -> None:
        frames = application_frames(error)
        is_stopped = self._context.cancelled or isinstance(error, Interrupted)
        permanent = not is_stopped and self._retry.is_permanent(error)
        self.end = {"outcome": "failed", "error": describe_error(error), "permanent": permanent}
        if isinstance(error, Retry | Snooze) and error._after is not None:
            self.end["retry_after_ms"] = round(error._after * 1000)
        if isinstance(error, Snooze) and not is_stopped:
            self.end["snoozed"] = True
        try:
            self._report(error, frames, is_stopped)
        except Exception:  # noqa: BLE001 - a broken log filter must not change the outcome
            traceback.print_exc()

    def _report(self, error: BaseException, frames: TracebackType | None, is_stopped: bool) -> None:
        context, log = self._context, logger()
        reason = error.reason if isinstance(error, Interrupted) else context._stop_reason
        if is_stopped and reason not in ("timed_out", "no_progress"):
            return
        attempt = f"{self._name} {context.id}.{context.attempt}"
        retries = 0 if self.end["permanent"] else context.retries_left
        if isinstance(error, Snooze):
            log.debug("%s is snoozed for %g s", attempt, error._after)
        elif isinstance(error, Retry) and retries:
            log.info("%s will be retried: %s", attempt, self.end["error"]["message"])
        else:
            if not (retries and self._retry.expects(error)):
                _sentry.capture(error)
            level, cause = logging.WARNING if retries else logging.ERROR, (type(error), error, frames)
            outcome = "timed out" if is_stopped else "failed"
            log.log(level, "%s %s (retries left: %d)", attempt, outcome, retries, exc_info=cause)


def application_frames(error: BaseException) -> TracebackType | None:
    """Returns the traceback without the SDK's frames at its start."""
    frames = error.__traceback__
    while frames and frames.tb_frame.f_globals.get("__package__") in _CORE_PACKAGES:
        frames = frames.tb_next
    return frames


def describe_error(error: BaseException) -> dict[str, str]:
    frames = application_frames(error)
    try:
        message = str(error)
    except Exception:  # noqa: BLE001 - the application defines __str__
        message = "(the exception cannot be converted to a string)"
    return {
        "type": _json.truncated(type_name(error), _TYPE_BYTES_MAX),
        "message": _json.shortened(message, _MESSAGE_BYTES_MAX),
        "traceback": _shortened("".join(traceback.format_exception(type(error), error, frames))),
    }


def _shortened(text: str) -> str:
    """Removes the middle of a long traceback. The end is the most specific part."""
    data = text.encode(errors="backslashreplace")
    if len(data) > _TRACEBACK_BYTES_MAX:
        data = data[:1024] + b"\n[...]\n" + data[-(_TRACEBACK_BYTES_MAX - 1024 - 7) :]
    return data.decode(errors="ignore")
