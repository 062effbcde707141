"""Runs one attempt, in a worker or in test mode."""

from __future__ import annotations

import asyncio
import inspect
import json
import logging
import threading
import traceback
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

from . import _json, _trace
from ._context import Context, current
from ._errors import Fail, Retry, Snooze

if TYPE_CHECKING:
    from ._app import App

log = logging.getLogger("taskd_worker")

# The cluster's limits for an error.
_TYPE_BYTES_MAX = 128
_MESSAGE_BYTES_MAX = 512
_TRACEBACK_BYTES_MAX = 4096

_PAYLOAD_SHAPE = '{"args": [...], "kwargs": {...}}'

# The fields of an end in the worker protocol, without `attempt`.
End = dict[str, Any]


def is_async(app: App, kind: str) -> bool:
    task = app._tasks.get(kind)
    return task is not None and task._is_async


def run(app: App, context: Context) -> End:
    """Runs a handler that is not async."""
    token = current.set(context)
    try:
        end: End = {"outcome": "succeeded"}
        with ExitStack() as stack:
            value = _call(app, context, stack)
            # A decorator can hide that a function is async.
            end = _success(context, asyncio.run(value) if inspect.iscoroutine(value) else value)
        return end
    except BaseException as error:  # noqa: BLE001 - every exception is the attempt's outcome
        return _failure(context, error)
    finally:
        current.reset(token)


async def arun(app: App, context: Context) -> End:
    """Runs an async handler."""
    token = current.set(context)
    try:
        end: End = {"outcome": "succeeded"}
        with ExitStack() as stack:
            end = _success(context, await _call(app, context, stack))
        return end
    except BaseException as error:  # noqa: BLE001 - every exception is the attempt's outcome
        return _failure(context, error)
    finally:
        current.reset(token)


def type_name(error: BaseException) -> str:
    kind = type(error)
    return kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"


def _call(app: App, context: Context, stack: ExitStack) -> Any:
    task = app._tasks.get(context.kind)
    if task is None:
        raise LookupError(f"this version of the app does not define {context.kind}")
    args, kwargs = _arguments(context)
    if context.traceparent and (span := _trace.remote_span(context.traceparent)):
        stack.enter_context(span)
    for hook in app._task_hooks:
        stack.enter_context(hook(context))
    return task._function(*args, **kwargs)


def _arguments(context: Context) -> tuple[list[Any], dict[str, Any]]:
    try:
        payload = json.loads(context._start["payload"] or "{}")
    except (ValueError, RecursionError) as error:
        raise Fail(f"the payload is not JSON: {error}") from None
    args = kwargs = None
    if isinstance(payload, dict):
        args, kwargs = payload.get("args", []), payload.get("kwargs", {})
    if not isinstance(args, list) or not isinstance(kwargs, dict):
        raise Fail(f"invalid payload: expected {_PAYLOAD_SHAPE}")
    if not payload.keys() & {"args", "kwargs"} and (unknown := payload.keys() - {"pass", "traceparent"}):
        raise Fail(f"invalid payload: expected {_PAYLOAD_SHAPE}, but found the key {min(unknown)!r:.40}")
    if _trace.is_valid(traceparent := payload.get("traceparent")):
        context.traceparent = traceparent
    if passing := payload.get("pass"):
        results = [dependency.result for dependency in context.inputs]
        if passing != "results" and (passing != "result" or len(results) != 1):
            raise Fail(f'invalid payload: "pass" is {passing!r:.40}, and the task has {len(results)} inputs')
        args.insert(0, results if passing == "results" else results[0])
    return args, kwargs


def _success(context: Context, value: object) -> End:
    log.debug("%s %s.%d returned", context.kind, context.id, context.attempt)
    if value is None:
        return {"outcome": "succeeded"}
    try:
        return {"outcome": "succeeded", "result": _json.encode(value, f"the result of {context.kind}")}
    except (TypeError, ValueError) as error:
        raise Fail(str(error)) from None


def _failure(context: Context, error: BaseException) -> End:
    # Handlers run on the main thread only in test mode, where Ctrl-C must stop the test.
    if isinstance(error, KeyboardInterrupt) and threading.current_thread() is threading.main_thread():
        raise error
    frames = error.__traceback__
    while frames and frames.tb_frame.f_globals is globals():
        frames = frames.tb_next
    try:
        message = str(error)
    except Exception:  # noqa: BLE001 - the application defines __str__
        message = "(the exception cannot be converted to a string)"
    details = {
        "type": _json.truncated(type_name(error), _TYPE_BYTES_MAX),
        "message": _json.truncated(message, _MESSAGE_BYTES_MAX),
        "traceback": _shortened("".join(traceback.format_exception(type(error), error, frames))),
    }
    end: End = {"outcome": "failed", "error": details, "permanent": isinstance(error, Fail)}
    if isinstance(error, Retry | Snooze) and error._after is not None:
        end["retry_after_ms"] = round(error._after * 1000)
    if isinstance(error, Snooze):
        end["snoozed"] = True
    elif not context.cancelled:
        attempt = f"{context.kind} {context.id}.{context.attempt}"
        retries = 0 if end["permanent"] else context.retries_left
        if isinstance(error, Retry) and retries:
            log.info("%s will be retried: %s", attempt, details["message"])
        else:
            level, cause = logging.WARNING if retries else logging.ERROR, (type(error), error, frames)
            log.log(level, "%s failed (retries left: %d)", attempt, retries, exc_info=cause)
    return end


def _shortened(text: str) -> str:
    """Removes the middle of a long traceback. The end is the most specific part."""
    data = text.encode(errors="backslashreplace")
    if len(data) > _TRACEBACK_BYTES_MAX:
        data = data[:1024] + b"\n[...]\n" + data[-(_TRACEBACK_BYTES_MAX - 1024 - 7) :]
    return data.decode(errors="ignore")
