"""Reads the payload of an attempt."""

import re
from typing import Any, NamedTuple

from .. import _trace
from .._context import Context
from .._errors import Fail
from . import json as _json

_SHAPE = '{"args": [...], "kwargs": {...}}'

_VERSION = re.compile(r'\{"version":([0-9]{1,10}),"args":')


class Payload(NamedTuple):
    args: list[Any]
    kwargs: dict[str, Any]
    passing: object

    def with_inputs(self, context: Context) -> list[Any]:
        """Returns the positional arguments, including a piped one."""
        if not (passing := self.passing):
            return self.args
        results = [dependency.result for dependency in context.inputs]
        if passing != "results" and (passing != "result" or len(results) != 1):
            raise Fail(f'invalid payload: "pass" is {passing!r:.40}, and the task has {len(results)} inputs')
        return [results if passing == "results" else results[0], *self.args]


def version(context: Context) -> int:
    """Returns the version of the code that has submitted a workflow."""
    match = _VERSION.match(context._start["payload"] or "")
    return int(match[1]) if match else 1


def read(context: Context) -> Payload:
    """Returns the arguments, and stores the headers and the trace context in `context`. Raises `Fail`."""
    try:
        payload = _json.loads(context._start["payload"] or "{}")
    except (ValueError, RecursionError) as error:
        raise Fail(f"the payload is not JSON: {error}") from None
    args = kwargs = None
    if isinstance(payload, dict):
        args, kwargs = payload.get("args", []), payload.get("kwargs", {})
    if not isinstance(args, list) or not isinstance(kwargs, dict):
        raise Fail(f"invalid payload: expected {_SHAPE}")
    has_arguments = "args" in payload or "kwargs" in payload
    if not has_arguments and (unknown := payload.keys() - {"headers", "pass", "traceparent"}):
        raise Fail(f"invalid payload: expected {_SHAPE}, but found the key {min(unknown)!r:.40}")
    if _trace.is_valid(traceparent := payload.get("traceparent")):
        context.traceparent = traceparent
    if isinstance(headers := payload.get("headers"), dict):
        context.headers = headers
    return Payload(args, kwargs, payload.get("pass"))
