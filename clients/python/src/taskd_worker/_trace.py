"""Propagates W3C trace context and creates spans. OpenTelemetry is used only if the app has imported it."""

import re
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Any

from ._context import Context, current
from ._errors import Snooze

_TRACEPARENT = re.compile(r"[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}")

# The time that a process which exits has to export its spans.
_FLUSH_MS = 1000


def is_available() -> bool:
    return _opentelemetry() is not None


def is_valid(traceparent: object) -> bool:
    return isinstance(traceparent, str) and _TRACEPARENT.fullmatch(traceparent) is not None


def outgoing() -> str | None:
    """Returns the `traceparent` for a submission."""
    if trace := _opentelemetry():
        span = trace.get_current_span().get_span_context()
        if span.is_valid:
            return f"00-{span.trace_id:032x}-{span.span_id:016x}-{span.trace_flags:02x}"
    context = current.get()
    return context.traceparent if context else None


def remote_span(traceparent: str) -> AbstractContextManager[object] | None:
    """Returns a context manager that makes the submitter's span the current span."""
    trace = _opentelemetry()
    if not trace:
        return None
    _, trace_id, span_id, flags = (int(part, 16) for part in traceparent.split("-"))
    span = trace.NonRecordingSpan(trace.SpanContext(trace_id, span_id, True, trace.TraceFlags(flags)))
    manager: AbstractContextManager[object] = trace.use_span(span)
    return manager


@contextmanager
def attempt_span(context: Context, name: str) -> Iterator[None]:
    """Runs an attempt in a child of the current span. Requires `is_available`."""
    trace = _opentelemetry()
    attributes = {
        "messaging.system": "taskd",
        "messaging.operation.type": "process",
        "messaging.destination.name": context.kind,
        "messaging.message.id": context.id,
        "taskd.attempt": context.attempt,
    }
    with trace.get_tracer("taskd-worker").start_as_current_span(
        name,
        kind=trace.SpanKind.CONSUMER,
        attributes=attributes,
        record_exception=False,
        set_status_on_exception=False,
    ) as span:
        try:
            yield
        except Snooze:
            raise
        except BaseException as error:
            # OpenTelemetry's own handling would ignore `Interrupted` and `CancelledError`.
            span.set_status(trace.StatusCode.ERROR, type(error).__qualname__)
            span.record_exception(error)
            raise


def flush() -> None:
    """Exports the finished spans. A forked process does not run the provider's exit handler."""
    if trace := _opentelemetry():
        # The default provider has no such method.
        with suppress(Exception):
            trace.get_tracer_provider().force_flush(_FLUSH_MS)


def _opentelemetry() -> Any:
    module = sys.modules.get("opentelemetry.trace")
    # Another thread may still be importing the module.
    return module if hasattr(module, "use_span") else None
