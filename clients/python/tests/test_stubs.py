"""Replaced handlers in test mode."""

from datetime import date, datetime
from unittest.mock import AsyncMock, Mock

import pytest
from taskd_worker import App, Flow, NominalTime, TaskFailed, context

app = App("stubs", edition="0.6")
DAY = date(2030, 1, 1)


@App("billing", edition="0.6").task(retries=1, retry_on=OSError)
def charge(day: date) -> date:
    raise NotImplementedError


@app.workflow
def payment(flow: Flow, day: date) -> date:
    flow.sleep("pause", 1)
    return flow.run("charge", charge.step(day))


@app.workflow
def order(flow: Flow) -> int:
    return flow.run("payment", payment.step(DAY)).year


def test_steps_have_the_nominal_time_of_their_workflow() -> None:
    seen: list[NominalTime | None] = []

    def record(day: date) -> date:
        seen.append(context().nominal_time)
        return day

    with app.testing() as tasks:
        tasks.stub(charge, record)
        order.submit().result()
        tasks.set_nominal_time("2026-03-29T02:30:00", "Europe/Berlin")
        sleeping = order.submit()
        tasks.set_nominal_time("2026-03-30T02:30:00")
        sleeping.result()
        for text in ["2026-03-29", "2026-02-30T00:00:00", "2026-03-29T02:30:00Z"]:
            with pytest.raises(ValueError, match=r"local time|range"):
                tasks.set_nominal_time(text)
    assert seen == [None, NominalTime(date(2026, 3, 29), datetime(2026, 3, 29, 2, 30), "Europe/Berlin")]


@pytest.mark.parametrize("mock", [Mock, AsyncMock])
def test_a_stub_has_the_types_and_retries_of_its_task(mock: type[Mock]) -> None:
    stub = mock(side_effect=[OSError(), DAY, ValueError("declined")])
    with app.testing() as tasks:
        tasks.stub(charge, stub)
        assert order.submit().result() == 2030
        stub.assert_called_with(DAY)
        with pytest.raises(TaskFailed, match="step charge failed: declined"):
            order.submit().result()
    with app.testing(), pytest.raises(TaskFailed, match="does not define billing"):
        order.submit().result()


def test_a_stub_replaces_only_workflows_that_have_not_started() -> None:
    with app.testing() as tasks:
        tasks.stub(charge, lambda day: day)
        started = order.submit()
        tasks.stub(payment, lambda day: day.replace(year=2040))
        assert (order.submit().result(), started.result()) == (2040, 2030)
        with pytest.raises(TypeError, match="stub expects a task"):
            tasks.stub(payment.step(DAY), print)
