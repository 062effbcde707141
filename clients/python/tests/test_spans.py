"""The OpenTelemetry span that an edition creates for each attempt, and the export of telemetry."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Literal

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from processes import WORKER, Dev, Worker, environment, until
from sites import both_pools, failure
from taskd_worker import App, Context, Flow, Snooze, context

SUBMITTER = 0xF0
TRACEPARENT = f"00-4bf92f3577b34da6a3ce929d0e0e4736-{SUBMITTER:016x}-01"


@pytest.fixture
def exporter(monkeypatch: pytest.MonkeyPatch) -> InMemorySpanExporter:
    exporter, provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    # The global provider cannot be removed again.
    monkeypatch.setattr(trace, "get_tracer", provider.get_tracer)
    return exporter


def charge_three_times(app: App) -> str:
    notify = app.task(name="notify")(lambda: None)

    @app.task(retries=1)
    async def charge() -> None:
        if context().attempt < 3:
            raise Snooze(1) if context().attempt == 1 else KeyError
        await notify.asubmit()

    with app.testing():
        handle = charge.using(traceparent=TRACEPARENT).submit()
        handle.result()
    return handle.id


@pytest.mark.parametrize("hook", ["none", "annotates", "opens a span"])
def test_each_attempt_has_one_span_below_its_submitter(exporter: InMemorySpanExporter, hook: str) -> None:
    app = App("shop", edition="0.5")

    def annotate(_: Context) -> Iterator[None]:
        trace.get_current_span().set_attribute("tenant", "ada")
        yield

    def open_span(task: Context) -> Iterator[None]:
        with trace.get_tracer("shop").start_as_current_span(task.kind, attributes={"tenant": "ada"}):
            yield

    if hook != "none":
        app.around_task(annotate if hook == "annotates" else open_span)
    id = charge_three_times(app)
    spans = exporter.get_finished_spans()
    assert [(span.name, span.parent.span_id, span.attributes.get("error.type")) for span in spans] == [
        ("shop.charge", SUBMITTER, None),
        ("shop.charge", SUBMITTER, "KeyError"),
        ("shop.charge", SUBMITTER, None),
        ("shop.notify", spans[2].context.span_id, None),
    ]
    failed = spans[1]
    assert (failed.status.is_ok, [event.name for event in failed.events]) == (False, ["exception"])
    assert (failed.attributes["messaging.message.id"], failed.attributes["taskd.attempt"]) == (id, 2)
    assert failed.attributes.get("tenant") == (None if hook == "none" else "ada")


def test_a_span_processor_can_use_the_current_span(monkeypatch: pytest.MonkeyPatch) -> None:
    seen = []

    class Processor(SpanProcessor):
        def on_start(self, span: object, parent_context: object = None) -> None:
            current = trace.get_current_span()
            seen.append((current.is_recording(), current.get_span_context().span_id))

    provider = TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(Processor())
    monkeypatch.setattr(trace, "get_tracer", provider.get_tracer)
    app = App("shop", edition="0.5")
    task = app.task(name="task")(lambda: None)
    with app.testing():
        task.using(traceparent=TRACEPARENT).submit().result()
    assert seen == [(False, SUBMITTER)]


@pytest.mark.parametrize(("edition", "count"), [(None, 0), ("0.5", 1)])
def test_a_replay_repeats_no_span_of_a_step(
    exporter: InMemorySpanExporter, edition: Literal["0.5"] | None, count: int
) -> None:
    app = App("shop", edition=edition)
    pay, ship = (app.task(name=name)(lambda: None) for name in ("pay", "ship"))

    @app.workflow
    def order(flow: Flow) -> None:
        flow.run("pay", pay.step())
        flow.run("ship", ship.step())

    with app.testing():
        order.using(traceparent=TRACEPARENT).submit().result()
    names = [span.name for span in exporter.get_finished_spans()]
    assert names == count * ["shop.order", "shop.pay", "shop.order", "shop.ship", "shop.order"]


# Nothing is exported on a schedule during a test, so every line of the files proves a flush.
TELEMETRY = """
import os, signal, time
from opentelemetry import metrics, trace
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import ConsoleMetricExporter, PeriodicExportingMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, ConsoleSpanExporter
from taskd_worker import App, context

def to_file(exporter, name):
    return exporter(out=open(name, "a"), formatter=lambda data: data.to_json(indent=None) + "\\n")

provider = TracerProvider()
provider.add_span_processor(BatchSpanProcessor(to_file(ConsoleSpanExporter, "spans"), None, 600_000))
trace.set_tracer_provider(provider)
reader = PeriodicExportingMetricReader(to_file(ConsoleMetricExporter, "metrics"), 600_000)
metrics.set_meter_provider(MeterProvider([reader]))
calls = metrics.get_meter("traced").create_counter("calls")

app = App("traced", edition=os.environ["EDITION"] or None)

@app.task
def act(how: str) -> None:
    calls.add(1)
    trace.get_tracer("traced").start_span("inner").end()
    if how == "crash":
        os._exit(1)
    if how == "ignore":
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    while how == "ignore" or (how == "obey" and not context().cancelled):
        time.sleep(0.01)
"""


def traced_worker(dev: Dev, directory: Path, edition: str, *flags: str) -> tuple[Worker, Any]:
    (directory / "traced.py").write_text(TELEMETRY)
    command = [*WORKER, "run", "traced:app", "--concurrency", "1", *flags]
    act = App("traced", url=dev.url, request_timeout=60).task(name="act")(lambda _: None)
    worker = Worker(directory, command, environment(TASKD_URL=dev.url, EDITION=edition))
    return worker, act.using(traceparent=TRACEPARENT)


def exported(path: Path) -> list[Any]:
    return [json.loads(line) for line in path.read_text().split("\n")[:-1]]


@both_pools
def test_timeouts_and_crashes_have_one_span(dev: Dev, tmp_path: Path, pool: str) -> None:
    def causes(id: str) -> list[str]:
        return [
            span["attributes"]["error.type"]
            for span in exported(tmp_path / "spans")
            if span["attributes"].get("messaging.message.id") == id
            and (span["status"]["status_code"], int(span["parent_id"], 16)) == ("ERROR", SUBMITTER)
        ]

    worker, act = traced_worker(dev, tmp_path, "0.5", "--pool", pool, "--kill-grace", "1s")
    expected = {}
    with worker:
        for how, state in [("obey", "timed_out"), ("ignore", "timed_out"), ("crash", "lost")]:
            options = {"on_lost": "fail"} if how == "crash" else {"timeout": "500ms"}
            handle = act.using(**options).submit(how)
            assert failure(handle).state == state
            until(lambda id=handle.id: causes(id), f"the span of {how}")
            expected[handle.id] = [state]
    assert {id: causes(id) for id in expected} == expected


def test_forked_processes_export_before_they_exit(dev: Dev, tmp_path: Path) -> None:
    worker, act = traced_worker(dev, tmp_path, "", "--pool", "process", "--max-tasks-per-process", "2")
    with worker:
        for handle in act.submit_many([["return"]] * 3):
            handle.result(60)
    assert [span["name"] for span in exported(tmp_path / "spans")] == ["inner"] * 3
    scopes = [data["resource_metrics"][0]["scope_metrics"][0] for data in exported(tmp_path / "metrics")]
    assert [scope["metrics"][0]["data"]["data_points"][0]["value"] for scope in scopes] == [2, 1]
