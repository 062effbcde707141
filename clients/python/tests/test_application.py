"""Typed values, headers, retry rules and callbacks, which must be the same with a node and in test mode."""

import asyncio
from collections.abc import Iterator
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from uuid import UUID

import billing
import pytest
from billing import Currency, Line
from processes import WORKER, Dev, Worker, environment, until
from taskd_worker import TaskFailed, chain, group
from taskd_worker._client.transport import Request

ID = UUID(int=7)
DUE = datetime(2030, 1, 2, 3, 4, 5, 6, timezone.utc)

node_only = pytest.mark.parametrize("mode", ["node"], indirect=True)


@pytest.fixture(scope="module")
def worker(dev: Dev) -> Iterator[Worker]:
    command = [*WORKER, "run", "billing:app", "--concurrency", "2"]
    with Worker(dev.directory, command, environment(TASKD_URL=dev.url)) as worker:
        yield worker


@pytest.fixture(autouse=True, params=["node", "testing"])
def mode(request: pytest.FixtureRequest) -> Iterator[None]:
    billing.tenant.set("")
    if request.param == "node":
        request.getfixturevalue("app")
        request.getfixturevalue("worker")
        yield
    else:
        with billing.app.testing(eager=False):
            yield


def reported(path: Path) -> str:
    return until(lambda: path.exists() and path.read_text(), "the failure callback")


def test_typed_values_travel_as_plain_json() -> None:
    args = ID, DUE, Line(Decimal("0.10"))
    handle = billing.issue.submit(*args, currency=Currency.EUR)
    invoice = billing.issue(*args, currency=Currency.EUR)
    assert handle.result(30) == invoice
    assert asyncio.run(billing.issue.handle(handle.id).aresult(30)) == invoice
    assert billing.app.handle(handle.id).result(30) == {
        "id": str(ID),
        "due": "2030-01-02T03:04:05.000006Z",
        "lines": [{"price": "0.10"}],
        "currency": "eur",
    }


def test_typed_values_pass_through_chains_and_batches() -> None:
    invoices = group([billing.issue.step(ID, DUE, Line(Decimal("0.1")))])
    total = billing.total.pipe(postage=Decimal("0.2"))
    handles = group([chain(invoices, total), chain(group([]), total)]).submit()
    assert billing.app.results(handles, 30) == [{ID: Decimal("0.3")}, {}]


def test_an_injected_argument_does_not_shift_the_annotations() -> None:
    handles = billing.year.submit_many([(date(2030, 1, 1),), (date(2031, 1, 1), "!")])
    assert billing.app.results(handles, 30) == ["2030", "2031!"]


def test_headers_are_set_at_submission() -> None:
    step = billing.headers.step()
    assert step.submit().result(30) == {}
    billing.tenant.set("acme")
    for handle in (step.submit(), asyncio.run(billing.headers.asubmit())):
        assert handle.result(30) == {"tenant": "acme", "kind": "billing.headers"}


@pytest.mark.parametrize(
    ("how", "attempts", "outcome"),
    [
        ("reset", 3, "dead ConnectionResetError"),
        ("retry", 3, "dead taskd_worker.Retry"),
        ("bug", 1, "failed KeyError"),
        ("fail", 1, "failed taskd_worker.Fail"),
    ],
)
def test_the_callback_follows_the_last_retry(tmp_path: Path, how: str, attempts: int, outcome: str) -> None:
    billing.tenant.set("acme")
    handle = billing.collect.submit(how, tmp_path / "report")
    with pytest.raises(TaskFailed):
        handle.result(30)
    assert handle.status().attempts == attempts
    assert reported(tmp_path / "report") == f"{handle.id} {outcome} acme\n"


def test_the_callback_of_a_piped_task_receives_the_submitted_arguments(tmp_path: Path) -> None:
    handle = chain(billing.remind.step(0, "bug"), billing.collect_once.pipe(tmp_path / "report")).submit()
    with pytest.raises(TaskFailed):
        handle.result(30)
    assert reported(tmp_path / "report") == f"{handle.id} failed KeyError None\n"


@node_only
def test_the_callback_follows_a_crash(tmp_path: Path) -> None:
    handle = billing.collect_once.submit("crash", tmp_path / "report")
    assert reported(tmp_path / "report").startswith(f"{handle.id} {handle.status().state} ")


@node_only
def test_a_schedule_has_typed_arguments_and_the_callback(dev: Dev) -> None:
    until(lambda: "billing-collect" in str(dev.get("/v1/schedules")), "the schedule")
    billing.app._client.request(Request("POST", "/v1/schedules/billing-collect/trigger", b"{}"))
    assert reported(dev.directory / "scheduled").endswith(" failed KeyError None\n")


def test_snoozing_uses_no_retries() -> None:
    assert billing.poll.submit(4).result(30) == [1, 1, 1, 1]


def test_a_reminder_is_moved_and_cancelled_by_key() -> None:
    first = billing.remind.using(debounce="1h").submit(1, "first")
    for delay, text in [("30d", "later"), (timedelta(hours=-1), "overdue")]:
        assert billing.remind.using(debounce=delay).submit(1, text).id == first.id
    assert first.result(30) == "overdue"

    second = billing.remind.using(debounce="1h").submit(1, "second")
    billing.remind.using(debounce="1d").submit(1, "").cancel()
    assert second.status().state == "cancelled"
