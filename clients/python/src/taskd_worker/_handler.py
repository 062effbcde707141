"""What a worker runs for a task kind: a task, a failure callback or a Django queue."""

from __future__ import annotations

import inspect
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NamedTuple

from ._context import Context
from ._encoding import payload as _payload
from ._encoding.payload import Payload
from ._encoding.signature import Signature, parameters_of
from ._errors import Fail, Retry, Snooze, TaskFailed, failure_of
from ._options import Spec

RetryOn = type[BaseException] | Iterable[type[BaseException]]


class Declined(Exception):
    """This version of the application does not define the task. Another worker may."""


class Ended(Exception):
    """Carries the end of an attempt whose handler has already logged and reported the outcome."""

    def __init__(self, end: dict[str, Any]) -> None:
        self.end = end


class RetryPolicy:
    """Classifies exceptions according to `retry_on`."""

    def __init__(self, retry_on: RetryOn | None = None) -> None:
        self._retries_all = retry_on is None
        listed = tuple(retry_on) if isinstance(retry_on, Iterable) else (retry_on or Retry,)
        if not all(isinstance(item, type) and issubclass(item, BaseException) for item in listed):
            raise TypeError(f"invalid retry_on {retry_on!r:.80}: expected exception classes")
        self._expected = (Retry, Snooze, *listed)

    def expects(self, error: BaseException) -> bool:
        return isinstance(error, self._expected)

    def is_permanent(self, error: BaseException) -> bool:
        return isinstance(error, Fail) or not (self._retries_all or self.expects(error))


RETRY_ALL = RetryPolicy()


class Invocation(NamedTuple):
    """The code of one attempt."""

    name: str
    """The name in logs and error reports."""
    call: Callable[[], Any]
    encode_result: Callable[[Any], object] = lambda _: None
    retry: RetryPolicy = RETRY_ALL
    output: str = "result"
    """The field of the end that receives the encoded result."""


class Handler(ABC):
    # False if large results of dependencies need no download.
    _reads_inputs = True

    def __init__(self, spec: Spec, queue: str, function: Callable[..., Any]) -> None:
        self._spec = spec
        self._queue = queue
        self._function = function
        self._is_async = inspect.iscoroutinefunction(function)

    @abstractmethod
    def _prepare(self, context: Context) -> Invocation:
        """Reads the payload before any hook runs. Raises `Fail` or `Declined`."""

    def _require_version(self, version: int) -> None:  # noqa: B027 - only workflows have versions
        """Raises `Declined` if this is a workflow with a lower version."""

    async def _run_blocking(self, attempt: Callable[[], dict[str, Any]]) -> dict[str, Any]:
        """Runs an attempt that is not async for an async test."""
        return attempt()


@dataclass(frozen=True)
class Failure:
    """A task that has failed and will not be retried, as passed to its failure callback."""

    id: str
    state: str
    error: TaskFailed
    args: list[Any]
    """The submitted positional arguments, which do not include a piped one."""
    kwargs: dict[str, Any]
    headers: dict[str, Any]


def failure_in(context: Context, payload: Payload, signature: Signature) -> Failure:
    """Returns the failure that a callback's attempt is about."""
    if not (outcome := context._start.get("failure")):
        raise Fail(f"{context.kind} is a failure callback, which cannot be submitted directly")
    args, kwargs, passing = payload
    # Invalid arguments may be the reason for the failure.
    with suppress(Exception):
        args, kwargs = signature.decode(args, kwargs, bool(passing))
    return Failure(outcome["id"], outcome["state"], failure_of(outcome), args, kwargs, context.headers)


def check_callback(callback: Callable[..., object], subject: str) -> None:
    """Rejects a callback at its definition, instead of at the first failure."""
    try:
        with suppress(ValueError):
            parameters_of(callback, follow_wrapped=False).bind(None)
    except TypeError:
        raise TypeError(f"{subject} must be a function that takes one argument") from None


class FailureCallback(Handler):
    def __init__(self, kind: str, queue: str, callback: Callable[[Failure], object], task: Signature) -> None:
        check_callback(callback, kind)
        super().__init__(Spec(kind, {}), queue, callback)
        self._task = task

    def _prepare(self, context: Context) -> Invocation:
        try:
            payload = _payload.read(context)
        except Fail:
            payload = Payload([], {}, None)
        return Invocation(context.kind, lambda: self._function(failure_in(context, payload, self._task)))
