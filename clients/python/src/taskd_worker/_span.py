"""The OpenTelemetry span of an attempt."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from typing import Any

from . import _trace
from ._context import Context
from ._errors import Interrupted, Snooze

# The `name`, `attributes`, `start_time` and `traceparent` from which any process can create the span.
Outline = dict[str, Any]


class AttemptSpan:
    """A context manager around the hooks and the handler. Requires `_trace.is_available`.

    The span starts when it is first used, and at the latest with the handler. If a hook has opened a span
    around the handler by then, that span represents the attempt instead.
    """

    def __init__(self, context: Context, name: str) -> None:
        self._trace = _trace.opentelemetry()
        self._context = context
        self.outline: Outline = {
            "name": name,
            "attributes": {
                "messaging.system": "taskd",
                "messaging.operation.type": "process",
                "messaging.destination.name": context.kind,
                "messaging.message.id": context.id,
                "taskd.attempt": context.attempt,
            },
            "start_time": time.time_ns(),
            "traceparent": context.traceparent,
        }
        self._parent = self._trace.get_current_span()
        self._span: Any = None
        self._placeholder = _Placeholder(self)
        self._stack = ExitStack()
        # The thread pool stops an attempt from another thread. The first to acquire this lock ends the span.
        self._ending = threading.Lock()
        self._is_adopted = False

    def __enter__(self) -> None:
        self._trace.Span.register(_Placeholder)
        self._stack.enter_context(self._activate(self._placeholder))

    def __exit__(self, _type: object, error: BaseException | None, _frames: object) -> None:
        with self._stack:
            if not self._is_adopted and self._ending.acquire(blocking=False):
                span = self.started()
                if self._set_status(span, error) and error:
                    span.record_exception(error)
                span.end()

    @contextmanager
    def around_handler(self) -> Iterator[None]:
        """Selects the span, after all hooks have been entered."""
        current = self._trace.get_current_span()
        if current is self._placeholder:
            current = self.started()
        elif self._span is None:
            self._is_adopted = True
            current.set_attributes(self.outline["attributes"])
        if current.is_recording():
            self._context._on_span(self)
        error = None
        try:
            with self._activate(current):
                yield
        except BaseException as raised:
            error = raised
            raise
        finally:
            if self._is_adopted:
                self._set_status(current, error)

    def started(self) -> Any:
        """Returns the span, and starts it if necessary."""
        if self._span is None:
            # A sampler or a processor that used the placeholder would start the span again.
            with self._activate(self._parent):
                self._span = _start(self.outline, self._parent)
        return self._span

    def span_context(self) -> Any:
        return (self._parent if self._span is None else self._span).get_span_context()

    def stop(self, reason: str, stack: str) -> bool:
        """Ends the span of a handler that may never return. Returns false if only a hook can end it."""
        if not self._is_adopted and self._ending.acquire(blocking=False):
            _end_stopped(self.started(), reason, "", stack, None)
        return not self._is_adopted

    def _activate(self, span: Any) -> Any:
        return self._trace.use_span(span, record_exception=False, set_status_on_exception=False)

    def _set_status(self, span: Any, error: BaseException | None) -> bool:
        """Returns true if the attempt has failed. A handler that is stopped can still return normally."""
        cause = error.reason if isinstance(error, Interrupted) else self._context._stop_reason
        if not cause and error is not None and not isinstance(error, Snooze):
            cause = type(error).__qualname__
        if cause:
            _set_error(span, cause)
        return bool(cause)


class _Placeholder:
    """The current span in hooks. Creating a child span needs only its context, which does not start it."""

    def __init__(self, attempt: AttemptSpan) -> None:
        self._attempt = attempt

    def get_span_context(self) -> Any:
        return self._attempt.span_context()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._attempt.started(), name)


def replace_lost(outline: Outline, end: Mapping[str, Any], end_time: int) -> None:
    """Creates the span of an attempt whose process has died."""
    traceparent, error = outline["traceparent"], end.get("error", {})
    parent = _trace.span_of(traceparent) if traceparent else _trace.opentelemetry().INVALID_SPAN
    span = _start(outline, parent)
    _end_stopped(span, end["outcome"], error.get("message", ""), error.get("traceback", ""), end_time)


def _start(outline: Outline, parent: Any) -> Any:
    trace = _trace.opentelemetry()
    return trace.get_tracer("taskd-worker").start_span(
        outline["name"],
        context=trace.set_span_in_context(parent),
        kind=trace.SpanKind.CONSUMER,
        attributes=outline["attributes"],
        start_time=outline["start_time"],
    )


def _set_error(span: Any, cause: str) -> None:
    span.set_attribute("error.type", cause)
    span.set_status(_trace.opentelemetry().StatusCode.ERROR, cause)


def _end_stopped(span: Any, outcome: str, message: str, stack: str, end_time: int | None) -> None:
    _set_error(span, outcome)
    if message or stack:
        event = {"exception.type": outcome, "exception.message": message, "exception.stacktrace": stack}
        span.add_event("exception", event, end_time)
    span.end(end_time)
