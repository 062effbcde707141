"""The OpenTelemetry span that an edition creates for each attempt."""

from typing import Any, Literal

import pytest
from opentelemetry import trace
from taskd_worker import App, Snooze, context

TRACE_ID = 0x4BF92F3577B34DA6A3CE929D0E0E4736
SUBMITTER = 0xF0


class Span(trace.NonRecordingSpan):
    def __init__(self, number: int, name: str, options: dict[str, Any]) -> None:
        super().__init__(trace.SpanContext(TRACE_ID, number, False))
        self.name = name
        self.options = options
        self.parent = trace.get_current_span().get_span_context().span_id
        self.events: list[object] = []

    def set_status(self, status: Any, description: str | None = None) -> None:
        self.events.append(status)

    def record_exception(self, exception: BaseException, *_: Any, **__: Any) -> None:
        self.events.append(type(exception))

    def end(self, end_time: int | None = None) -> None:
        self.events.append("end")


class Tracer:
    def __init__(self) -> None:
        self.spans: list[Span] = []

    def start_as_current_span(self, name: str, **options: Any) -> Any:
        self.spans.append(Span(len(self.spans) + 1, name, options))
        return trace.use_span(self.spans[-1], end_on_exit=True)


def run(edition: Literal["0.5"] | None, monkeypatch: pytest.MonkeyPatch) -> tuple[str, list[Span]]:
    tracer, app = Tracer(), App("shop", edition=edition)
    monkeypatch.setattr(trace, "get_tracer", lambda _: tracer)
    notify = app.task(name="notify")(lambda: None)

    @app.task(retries=1)
    async def charge() -> None:
        if context().attempt < 3:
            raise Snooze(1) if context().attempt == 1 else KeyError
        await notify.asubmit()

    with app.testing():
        handle = charge.using(traceparent=f"00-{TRACE_ID:032x}-{SUBMITTER:016x}-01").submit()
        handle.result()
    return handle.id, tracer.spans


def test_each_attempt_has_a_span_below_its_submitter(monkeypatch: pytest.MonkeyPatch) -> None:
    id, spans = run("0.5", monkeypatch)
    assert [(span.name, span.parent, span.events) for span in spans] == [
        ("shop.charge", SUBMITTER, ["end"]),
        ("shop.charge", SUBMITTER, [trace.StatusCode.ERROR, KeyError, "end"]),
        ("shop.charge", SUBMITTER, ["end"]),
        ("shop.notify", 3, ["end"]),
    ]
    attributes = spans[1].options["attributes"]
    assert (attributes["messaging.message.id"], attributes["taskd.attempt"]) == (id, 2)


def test_an_app_without_an_edition_has_no_spans(monkeypatch: pytest.MonkeyPatch) -> None:
    assert run(None, monkeypatch)[1] == []
