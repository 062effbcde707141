"""Propagates W3C trace context. OpenTelemetry is used only if the app has imported it."""

import re
import sys
from contextlib import AbstractContextManager
from typing import Any

from ._context import current

_TRACEPARENT = re.compile(r"[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}")


def is_available() -> bool:
    return opentelemetry() is not None


def is_valid(traceparent: object) -> bool:
    return isinstance(traceparent, str) and _TRACEPARENT.fullmatch(traceparent) is not None


def outgoing() -> str | None:
    """Returns the `traceparent` for a submission."""
    if trace := opentelemetry():
        span = trace.get_current_span().get_span_context()
        if span.is_valid:
            return f"00-{span.trace_id:032x}-{span.span_id:016x}-{span.trace_flags:02x}"
    context = current.get()
    return context.traceparent if context else None


def span_of(traceparent: str) -> Any:
    """Returns the submitter's span. Requires `is_available`."""
    trace = opentelemetry()
    _, trace_id, span_id, flags = (int(part, 16) for part in traceparent.split("-"))
    return trace.NonRecordingSpan(trace.SpanContext(trace_id, span_id, True, trace.TraceFlags(flags)))


def remote_span(traceparent: str) -> AbstractContextManager[object] | None:
    """Returns a context manager that makes the submitter's span the current span."""
    trace = opentelemetry()
    return trace.use_span(span_of(traceparent)) if trace else None


def opentelemetry() -> Any:
    """Returns the module `opentelemetry.trace`, or None."""
    module = sys.modules.get("opentelemetry.trace")
    # Another thread may still be importing the module.
    return module if hasattr(module, "use_span") else None
