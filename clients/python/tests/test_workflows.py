"""Workflows in test mode. tests/workers runs them against a node."""

import asyncio
import contextlib
import itertools
import time
from collections.abc import Callable
from datetime import date, timedelta
from typing import Any

import pytest
from taskd_worker import (
    App,
    Fail,
    Flow,
    RequestError,
    RunStep,
    SignalTimeout,
    Snooze,
    TaskFailed,
    Testing,
    chain,
    context,
)

pytestmark = pytest.mark.usefixtures("tasks")

app = App("flows", typed=True)
calls: list[object] = []
numbers = itertools.count()


@app.task
def echo(value: Any) -> Any:
    calls.append(value)
    return value


@app.task(retries=2)
async def decline() -> None:
    raise ValueError("no funds")


@app.task
def next_day(day: date) -> date:
    return day + timedelta(1)


@app.task
def large() -> str:
    return "x" * 250_000


@app.workflow(version=2, timeout="60d", key="{id}")
def order(flow: Flow, id: int) -> str:
    flow.run("charge", echo.step(id))
    flow.cleanup("refund", echo.step("refund"), on="failure")
    flow.cleanup("close", echo.step("close"))
    flow.all(flow.start(f"pack-{item}", echo.step(item)) for item in "ab")
    flow.sleep("transit", "3d")
    return f"{flow.signal('delivered', timeout='30d')['by']} {flow.version}"


def result_of(function: Callable[[Flow], Any]) -> Any:
    return app.workflow(name=f"flow{next(numbers)}")(function).submit().result()


def test_steps_run_once_and_a_signal_can_be_early(tasks: Testing) -> None:
    handle = order.submit(7)
    handle.signal("delivered", {"by": "post"})
    order.submit(7).signal("delivered", {"by": "post"})
    with pytest.raises(RequestError, match="another value"):
        handle.signal("delivered", {"by": "bike"})
    assert handle.result() == "post 2"
    assert calls == [7, "a", "b", "close"]
    assert [task.args[0] for task in tasks.submitted] == [7, *calls]
    with pytest.raises(RequestError, match="no more signals"):
        handle.signal("late")


def test_time_passes_on_request_and_for_a_result(tasks: Testing) -> None:
    first, second = order.submit(1), order.submit(2)
    tasks.run(advance="32d")
    with pytest.raises(TimeoutError):
        second.result(timeout=0)
    order.handle(first.id).signal("delivered", {"by": "post"})
    assert first.status().state == "succeeded"
    with pytest.raises(TaskFailed, match="SignalTimeout"):
        second.result()
    assert calls[-2:] == ["close", "refund"]


def test_async_variants(tasks: Testing) -> None:
    async def main() -> list[str]:
        handles = [await order.asubmit(id) for id in (1, 2)]
        await tasks.arun(advance="1d")
        for handle in handles:
            await handle.asignal("delivered", {"by": "post"})
        return await asyncio.gather(*(handle.aresult() for handle in handles))

    assert asyncio.run(main()) == ["post 2"] * 2


def test_cleanups_run_after_a_cancellation_and_a_timeout() -> None:
    cancelled = order.submit(1)
    cancelled.cancel()
    assert (cancelled.status().state, calls[-2:]) == ("cancelled", ["close", "refund"])
    with pytest.raises(TaskFailed, match="timed_out"):
        order.using(timeout="1d").submit(2).result()
    assert calls[-5:] == [2, "a", "b", "close", "refund"]


@pytest.mark.parametrize(
    ("end", "state", "cause"),
    [
        ("return", "failed", ""),
        ("fail", "failed", "; sold out"),
        ("cancel", "failed", "; the workflow had been cancelled"),
        ("wait", "timed_out", "; the workflow exceeded its timeout"),
    ],
)
def test_failed_cleanups_are_named_with_the_cause(end: str, state: str, cause: str) -> None:
    @app.workflow(name=f"cleaned-{end}", timeout="1d")
    def cleaned(flow: Flow) -> None:
        flow.cleanup("undo", echo.step("undo"), on="failure")
        flow.cleanup("a", decline.step())
        flow.cleanup("b", decline.step())
        if end == "fail":
            raise Fail("sold out")
        if end != "return":
            flow.signal("never")

    cleaned.on_failure(lambda failure: calls.append(failure.error.message))
    handle = cleaned.submit()
    if end == "cancel":
        handle.cancel()
    with pytest.raises(TaskFailed) as failed:
        handle.result()
    message = f"cleanup b failed: no funds; cleanup a failed: no funds{cause}"
    assert (failed.value.state, failed.value.message) == (state, message)
    assert calls == ["undo"] * (end != "return") + [message]


def test_failures_can_be_caught() -> None:
    def careful(flow: Flow) -> list[str]:
        with pytest.raises(TaskFailed) as failed:
            flow.run("charge", decline.step())
        with pytest.raises(SignalTimeout) as expired:
            flow.signal("paid", timeout=timedelta(-1))
        return [failed.value.state, failed.value.type, expired.value.signal]

    def strict(_: Flow) -> None:
        raise Fail("no stock")

    assert result_of(careful) == ["dead", "ValueError", "paid"]
    with pytest.raises(TaskFailed, match="ValueError: step charge failed: no funds"):
        result_of(lambda flow: flow.run("charge", decline.step()))
    with pytest.raises(TaskFailed, match="Fail: no stock"):
        result_of(strict)


def test_first_keeps_its_winner() -> None:
    @app.workflow
    def approval(flow: Flow) -> str:
        winner = flow.first([flow.start_sleep("limit", "1d"), flow.start_signal("approved")])
        flow.sleep("pause", "2d")
        return winner.name

    early, late = approval.submit(), approval.submit()
    early.signal("approved")
    assert app.results([early, late]) == ["approved", "limit"]


def test_ignored_tasks_finish_but_losers_are_cancelled(tasks: Testing) -> None:
    @app.task
    def poll() -> None:
        raise Snooze(1)

    def careless(flow: Flow) -> None:
        flow.first([flow.start("lost", poll.step()), flow.start("won", echo.step(1))])
        flow.start("ignored", echo.step(2))

    result_of(careless)
    assert [task.state for task in tasks.submitted[1:]] == ["cancelled", "succeeded", "succeeded"]


def test_delays_and_snoozes_use_the_clock_and_a_step_knows_its_workflow() -> None:
    @app.task
    def check() -> None:
        calls.append(context().step)
        raise Snooze("10h")

    @app.workflow
    def impatient(flow: Flow) -> str:
        steps = [flow.start("check", check.step()), flow.start("late", echo.using(delay="2d").step(0))]
        return flow.first([*steps, flow.start_sleep("limit", "1d")]).name

    handle = impatient.submit()
    assert handle.result() == "limit"
    assert calls == [RunStep(handle.id, "flows.impatient", "check", None)] * 3


def test_late_signal_and_the_lock_of_the_workflow_are_rejected() -> None:
    @app.workflow(lock="a")
    def locked(flow: Flow) -> None:
        with contextlib.suppress(SignalTimeout):
            flow.signal("paid", timeout=1)
        flow.run("work", echo.using(lock="a").step(0))

    handle = locked.submit()
    with pytest.raises(RuntimeError, match=r"suspended.*wait forever"):
        handle.result()
    with pytest.raises(RequestError, match="timed out"):
        handle.signal("paid")


def test_values_are_recorded_and_results_are_typed() -> None:
    @app.workflow
    def typed(flow: Flow, day: date) -> tuple[date, str, str]:
        id = flow.value("task", lambda: echo.submit("submitted").id)
        return flow.run("next", next_day.step(day)) + timedelta(1), id, flow.id

    handle = typed.submit(date(2030, 1, 1))
    day, id, flow_id = handle.result()
    assert (day, flow_id, calls) == (date(2030, 1, 3), handle.id, ["submitted"])
    assert app.handle(id).result() == "submitted"


def test_unwinding_records_nothing() -> None:
    def stubborn(flow: Flow) -> object:
        try:
            for number in itertools.count():
                try:
                    flow.sleep(f"pause-{number}", "1d")
                    break
                except:  # noqa: E722, S112 - the subject of the test
                    continue
            try:
                return flow.run("work", echo.step(number))
            except:  # noqa: E722
                return "wrong"
        finally:
            with contextlib.suppress(BaseException):
                flow.run("release", echo.step("release"))

    assert result_of(stubborn) == 0
    assert calls == [0, "release"]


MISTAKES: dict[str, Callable[[Flow], object]] = {
    "used twice": lambda flow: [flow.start_sleep("a", 1) for _ in range(2)],
    "invalid name": lambda flow: flow.sleep("a\n", 1),
    "invalid duration": lambda flow: flow.sleep("a", "soon"),
    "cannot submit tasks": lambda _: echo.submit(1),
    "cannot use the flow": lambda flow: flow.value("a", lambda: flow.sleep("b", 1)),
    "ZeroDivisionError": lambda flow: flow.value("a", lambda: 1 / 0),
    "is not JSON": lambda flow: flow.value("a", date.today),
    "maximum 4096": lambda flow: flow.value("a", lambda: "x" * 4096),
    "maximum 33554432": lambda flow: flow.run("a", echo.step("x" * (32 << 20))),
    "700 KiB": lambda flow: [flow.value(str(n), lambda: "x" * 4000) for n in range(200)],
    "single task": lambda flow: flow.run("a", chain(echo.step(1), echo.step(2))),
    "option key": lambda flow: flow.run("a", echo.using(key="1").step(1)),
    "must be a task": lambda flow: flow.cleanup("a", order.step(1)),
    "invalid topic": lambda flow: flow.receive("a", ""),
    "at most 32 names": lambda flow: [flow.publish(str(n), n) for n in range(33)],
    "invalid arguments": lambda flow: flow.restart(1),
    "at least one": lambda flow: flow.first([]),
}


@pytest.mark.parametrize("message", MISTAKES)
def test_mistake_suspends_and_cannot_be_caught(message: str) -> None:
    def mistaken(flow: Flow) -> None:
        flow.cleanup("cleanup", echo.step("cleanup"))
        try:
            MISTAKES[message](flow)
        except BaseException:  # noqa: BLE001
            flow.run("compensate", echo.step("compensate"))

    with pytest.raises(RuntimeError, match=f"(?s)is suspended.*{message}.*in mistaken"):
        result_of(mistaken)
    assert calls == []


def test_wait_that_cannot_end_is_reported() -> None:
    with pytest.raises(RuntimeError, match="waits for approved"):
        result_of(lambda flow: flow.signal("approved"))


def test_limits_fail_the_workflow_after_its_cleanups() -> None:
    def endless(flow: Flow, step: Callable[[str], object]) -> None:
        flow.cleanup("cleanup", echo.step("cleanup"))
        for number in itertools.count():
            step(str(number))

    with pytest.raises(TaskFailed, match="limit of 1000 steps"):
        result_of(lambda flow: endless(flow, lambda name: flow.start_sleep(name, 1)))

    def fill(flow: Flow, name: str) -> None:
        # Results fill the history only up to its reserve, but values are never uploaded.
        for number in range(100):
            flow.value(f"{name}-{number}", lambda: "x" * 4000)
        flow.run(name, large.step())

    with pytest.raises(TaskFailed, match="3 MiB of history"):
        result_of(lambda flow: endless(flow, lambda name: fill(flow, name)))
    assert calls == ["cleanup"] * 2


def test_workflow_in_a_chain_and_with_a_failure_callback(tasks: Testing) -> None:
    @app.workflow
    def twice(flow: Flow, number: int) -> int:
        flow.sleep("pause", flow.value("now", time.time) % 60)
        if number < 0:
            raise Fail("negative")
        return 2 * number

    twice.on_failure(lambda failure: calls.append(failure.args))
    assert chain(echo.step(2), twice.pipe(), echo.pipe()).submit().result() == 4
    twice.submit(-1)
    tasks.run(advance="1m")
    assert calls == [2, 4, [-1]]


def test_invalid_definitions() -> None:
    with pytest.raises(TypeError, match="first parameter"):
        app.workflow(name="bare")(lambda: None)
    with pytest.raises(ValueError, match="invalid version"):
        app.workflow(version=0)(lambda flow: None)
    with pytest.raises(TypeError, match="set it on a step"):
        order.using(retries=1)
    with pytest.raises(ValueError, match="maximum 33554432"):
        app.workflow(name="long")(lambda flow, text: None).submit("x" * (32 << 20))
    with pytest.raises(TypeError, match="cannot be called"):
        order(1)
