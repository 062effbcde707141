"""Enables Sentry and OpenTelemetry. Both report only to the journal."""

import contextlib
import logging
import os

import sentry_sdk
from sentry_sdk.integrations.celery import CeleryIntegration
from sentry_sdk.integrations.logging import LoggingIntegration
from sentry_sdk.transport import Transport

from .journal import record


class JournalTransport(Transport):
    def capture_envelope(self, envelope):
        for item in envelope.items:
            if item.type == "event":
                record_error(item.payload.json)
            elif item.type == "check_in":
                record_check_in(item.payload.json)
            elif item.type == "span":
                for span in item.payload.json["items"]:
                    record_sentry_span(span)


def record_error(event):
    errors = event.get("exception", {}).get("values", [])
    fields = {
        "errors": [f"{error['type']}, caught by {error['mechanism']['type']}" for error in errors[-1:]],
        "trace": event["contexts"]["trace"]["trace_id"],
        **{name: event.get(name) for name in ("fingerprint", "level", "tags", "transaction")},
    }
    subject = errors[-1]["type"] if errors else event.get("logger")
    if "logger" in event:
        record("sentry_log", subject, {"level": event["level"], "trace": fields["trace"]})
    else:
        record("sentry_error", event.get("tags", {}).get("celery_task_id", subject), fields)


def record_check_in(event):
    fields = {name: event.get(name) for name in ("check_in_id", "monitor_config", "status")}
    fields["has_duration"] = event.get("duration") is not None
    is_start = event["status"] == "in_progress"
    names = {event["check_in_id"]: f"check-in of {event['monitor_slug']}"} if is_start else {}
    record("sentry_check_in", event["monitor_slug"], fields, names=names)


def record_sentry_span(span):
    attributes = {name: attribute["value"] for name, attribute in span["attributes"].items()}
    if id := attributes.get("messaging.message.id"):
        fields = {name: value for name, value in attributes.items() if name.startswith("messaging.")}
        fields.update(name=span["name"], status=span["status"], trace=span["trace_id"])
        record(f"sentry_{attributes['sentry.op'].removeprefix('queue.')}", id, fields)


def enable_sentry():
    sentry_sdk.init(
        transport=JournalTransport(),
        release="1",
        traces_sample_rate=1,
        auto_enabling_integrations=False,
        integrations=[
            CeleryIntegration(monitor_beat_tasks=True),
            LoggingIntegration(level=None, event_level=logging.ERROR),
        ],
    )


def enable_opentelemetry():
    from opentelemetry import trace
    from opentelemetry.instrumentation.celery import CeleryInstrumentor
    from opentelemetry.sdk.trace import TracerProvider, export

    class JournalExporter(export.SpanExporter):
        def export(self, spans):
            for span in spans:
                record_opentelemetry_span(span)
            return export.SpanExportResult.SUCCESS

    provider = TracerProvider()
    provider.add_span_processor(export.SimpleSpanProcessor(JournalExporter()))
    trace.set_tracer_provider(provider)
    CeleryInstrumentor().instrument()


def record_opentelemetry_span(span):
    id = span.attributes.get("messaging.message.id")
    fields = {
        "name": span.name,
        "attributes": dict.fromkeys(span.attributes, True),
        "state": span.attributes.get("celery.state"),
        "status": span.status.status_code.name,
        "events": [event.name for event in span.events],
        "trace": f"{span.context.trace_id:032x}",
        "parent": span.parent and f"{span.parent.span_id:016x}",
    }
    names = {f"{span.context.span_id:016x}": f"{span.name} {id}"}
    record(f"otel_{span.attributes.get('celery.action', 'other')}", id, fields, names=names)


@contextlib.contextmanager
def traced(name):
    """Starts a trace in each integration, as a web request does."""
    with contextlib.ExitStack() as stack:
        sentry_sdk.continue_trace({})
        ids = [stack.enter_context(sentry_sdk.start_span(name=name, parent_span=None)).trace_id]
        if os.environ.get("OBSERVED_OPENTELEMETRY"):
            from opentelemetry import trace

            span = stack.enter_context(trace.get_tracer(__name__).start_as_current_span(name))
            ids.append(f"{span.get_span_context().trace_id:032x}")
        record("request", name, {}, names=dict.fromkeys(ids, f"trace of {name}"))
        yield


def flush():
    sentry_sdk.flush(timeout=60)
