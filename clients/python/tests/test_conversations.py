"""Messages, published values, children and restarts in test mode. tests/workers runs them against a node."""

import asyncio
import itertools
import sqlite3
from collections.abc import Callable
from contextlib import closing, suppress
from datetime import date, datetime, timedelta, timezone
from pathlib import Path
from typing import Any

import pytest
from processes import Dev
from taskd_worker import (
    App,
    Fail,
    Flow,
    Handle,
    MessageTimeout,
    Outbox,
    RequestError,
    ResultExpired,
    TaskdError,
    TaskFailed,
    Testing,
    chain,
)

pytestmark = pytest.mark.usefixtures("tasks")

app = App("talk", edition="0.5")
calls: list[object] = []
numbers = itertools.count()


@app.task
def echo(value: Any) -> Any:
    calls.append(value)
    return value


@app.task
def decline() -> None:
    raise ValueError("no funds")


def define(function: Callable[..., Any]) -> Any:
    return app.workflow(name=f"flow{next(numbers)}")(function)


def start(function: Callable[[Flow], Any]) -> Handle[Any]:
    return define(function).submit()


def drain(flow: Flow, topic: str) -> list[object]:
    values: list[object] = []
    with suppress(MessageTimeout):
        while True:
            values.append(flow.receive(f"drain-{topic}-{len(values)}", topic, timeout=0))
    return values


def test_messages_arrive_in_order_and_once_per_key() -> None:
    handle = start(lambda flow: [flow.receive(f"item-{n}", "a/b") for n in range(4)])
    handle.send("a/b", "tea", key="1")
    handle.send("other", "ignored")
    handle.send("a/b", "repeated", key="1")
    handle.send("a/b", "cup")
    handle.send("a/b", "cup")
    asyncio.run(handle.asend("a/b"))
    assert handle.result() == ["tea", "cup", "cup", None]
    handle.send("a/b", "repeated after the end", key="1")
    with pytest.raises(RequestError, match="no more messages") as raised:
        handle.send("a/b")
    assert raised.value.status == 409


def test_unread_messages_are_bounded_and_reported(caplog: pytest.LogCaptureFixture) -> None:
    handle = start(lambda flow: [flow.signal("go"), flow.receive("one", "t"), flow.receive("two", "end")])
    for number in range(1000):
        handle.send("t", number)
    with pytest.raises(RequestError) as raised:
        handle.send("t", key="late")
    assert raised.value.status == 429
    handle.signal("go")
    handle.send("t", key="late")
    handle.send("end")
    assert handle.result() == [None, 0, None]
    assert "succeeded with 1000 unread messages" in caplog.text


def test_invalid_messages_are_rejected() -> None:
    handle = start(lambda flow: flow.receive("one", "t"))
    with pytest.raises(ValueError, match="invalid topic"):
        handle.send("")
    with pytest.raises(ValueError, match="invalid key"):
        handle.send("t", key="")
    with pytest.raises(ValueError, match="maximum 16384"):
        handle.send("t", "x" * 16384)
    with pytest.raises(TypeError, match="is not JSON"):
        handle.send("t", date.today())
    with pytest.raises(RequestError, match="not a workflow"):
        echo.submit(1).send("t")
    with pytest.raises(ResultExpired):
        app.handle("0" * 32).send("t")


def test_an_uncaught_timeout_fails_the_workflow() -> None:
    with pytest.raises(TaskFailed, match=r"taskd_worker\.MessageTimeout: no message on the topic news"):
        start(lambda flow: flow.receive("one", "news", timeout="1h")).result()


@pytest.mark.parametrize("order", list(itertools.permutations(["a", "b", "signal", "timer"])))
def test_the_earliest_event_wins_and_losers_take_no_message(tasks: Testing, order: tuple[str, ...]) -> None:
    def busy(flow: Flow) -> object:
        timer = flow.start_sleep("timer", "1h")
        flow.signal("go")
        members = [timer, flow.start_signal("signal"), *(flow.start_receive(t, t) for t in "ab")]
        return flow.first(members).name, drain(flow, "a") + drain(flow, "b")

    handle = start(busy)
    for event in order:
        if event == "timer":
            tasks.run(advance="1h")
        else:
            (handle.signal if event == "signal" else handle.send)(event, event)
    handle.signal("go")
    assert handle.result() == [order[0], [topic for topic in "ab" if topic != order[0]]]


def test_a_loser_receives_when_it_is_awaited_again(tasks: Testing) -> None:
    def patient(flow: Flow) -> object:
        reply = flow.start_receive("reply", "t")
        flow.first([reply, flow.start_sleep("limit", "1h")])
        return flow.receive("other", "t"), reply.result()

    handle = start(patient)
    tasks.run(advance="1h")
    handle.send("t", 1)
    handle.send("t", 2)
    assert handle.result() == [1, 2]


def test_a_timeout_is_withdrawn_for_a_message_that_precedes_the_end(tasks: Testing) -> None:
    def idle(flow: Flow) -> object:
        pause = flow.start_sleep("pause", "1h")
        values = drain(flow, "t")
        pause.result()
        return values

    handle = start(idle)
    tasks.run(advance="1m")
    handle.send("t", "late")
    assert handle.result() == ["late"]


def test_published_values_are_the_latest_and_outlast_the_workflow() -> None:
    def order(flow: Flow) -> None:
        status = {"stage": "new"}
        flow.publish("status", status)
        status["stage"] = "paid"
        flow.sleep("transit", "1d")
        flow.publish("tracking", None)
        flow.signal("paid")
        flow.publish("status", status)
        raise Fail("lost")

    handle = start(order)
    assert handle.get("status") == {"stage": "new"}
    with pytest.raises(TimeoutError, match="to publish 'tracking'"):
        handle.get("tracking", timeout=0)
    assert asyncio.run(handle.aget("tracking")) is None
    with pytest.raises(RuntimeError, match="waits for paid"):
        handle.get("unknown")
    handle.signal("paid")
    assert handle.get("status") == {"stage": "paid"}
    with pytest.raises(TaskdError, match="state failed without publishing 'unknown'"):
        handle.get("unknown")


def test_a_workflow_in_the_outbox_has_published_nothing(dev: Dev, tmp_path: Path) -> None:
    shop = App("unsent", url=dev.url)
    outbox = Outbox(shop, lambda: sqlite3.connect(tmp_path / "shop.db", check_same_thread=False))
    outbox.create_table()
    with closing(sqlite3.connect(tmp_path / "shop.db")) as connection, connection:
        handle = outbox.add(connection, shop.workflow(name="order")(lambda flow: None).step())
    with pytest.raises(TimeoutError, match="to publish 'status'"):
        handle.get("status", timeout=0.2)
    handle.cancel()
    with pytest.raises(TaskdError, match="state cancelled without publishing"):
        handle.get("status")
    with pytest.raises(RequestError, match="its outbox row is cancelled"):
        handle.send("news")


def test_the_time_follows_the_consumed_outcomes() -> None:
    def timed(flow: Flow) -> list[float]:
        began = flow.now()
        assert abs(began - datetime.now(timezone.utc)) < timedelta(hours=1)
        short, long = flow.start_sleep("short", 10), flow.start_sleep("long", 30)
        times = [flow.now()]
        for wait in (lambda: flow.first([long, short]), long.result, short.result):
            wait()
            times.append(flow.now())
        return [(time - began).total_seconds() for time in times]

    assert start(timed).result() == [0, 10, 30, 30]


@app.workflow
def nested(flow: Flow, levels: int) -> date:
    if levels:
        return flow.run("child", nested.step(levels - 1)) + timedelta(1)
    return date(2030, 1, 1)


def test_children_return_typed_results_up_to_a_depth() -> None:
    assert nested.submit(8).result() == date(2030, 1, 9)
    with pytest.raises(RuntimeError, match=r"(?s)waits for child.*suspended.*maximum 8 levels"):
        nested.submit(9).result()


def test_a_step_cannot_need_the_lock_of_an_ancestor() -> None:
    child = define(lambda flow: flow.run("work", echo.using(lock="a").step(0)))
    parent = define(lambda flow: flow.run("child", child.step()))
    with pytest.raises(RuntimeError, match=r"suspended.*wait forever for the lock or limit a"):
        parent.using(lock="a").submit().result()


def test_a_cancellation_reaches_the_child_before_the_cleanups() -> None:
    def guarded(flow: Flow, name: str, wait: Callable[[], object]) -> None:
        flow.cleanup("undo", echo.step(name), on="failure")
        wait()

    child = define(lambda flow: guarded(flow, "child", lambda: flow.signal("never")))
    handle = start(lambda flow: guarded(flow, "parent", lambda: flow.run("child", child.step())))
    handle.cancel()
    assert (handle.status().state, calls) == ("cancelled", ["child", "parent"])


@pytest.mark.parametrize("state", ["failed", "timed_out", "cancelled"])
def test_any_end_of_a_child_reaches_the_parent(tasks: Testing, state: str) -> None:
    child = define(lambda flow: [flow.signal("fail"), flow.run("pay", decline.step())])

    def parent(flow: Flow) -> str:
        with pytest.raises(TaskFailed) as raised:
            flow.run("child", child.using(timeout="1d").step())
        return raised.value.state

    handle = start(parent)
    of_child = app.handle(tasks.submitted[-1].id)
    if state == "failed":
        of_child.signal("fail")
    elif state == "cancelled":
        of_child.cancel()
    assert handle.result() == state


def test_a_restart_waits_for_steps_runs_cleanups_and_encodes_its_arguments() -> None:
    @app.workflow
    def daily(flow: Flow, day: date, *, last: int = 3) -> tuple[date, str]:
        flow.cleanup("close", echo.step("close"))
        flow.cleanup("undo", echo.step("undo"), on="failure")
        flow.start("report", echo.using(delay="1h").step(day.day))
        if day.day < last:
            with suppress(Exception):
                flow.restart(day + timedelta(1), last=2)
        return day, flow.id

    handle = chain(echo.step("2030-01-01"), daily.pipe()).submit()
    assert handle.result() == (date(2030, 1, 2), handle.id)
    assert calls == ["2030-01-01", 1, "close", 2, "close"]


def test_a_restart_retains_unread_events_keys_and_published_values(tasks: Testing) -> None:
    def rounds(flow: Flow, is_first: bool = True) -> object:
        if is_first:
            flow.publish("first", flow.receive("one", "t"))
            flow.start_signal("unread")
            flow.start_sleep("pause", "1h")
            flow.signal("read")
            flow.restart(False)
        began = flow.now()
        flow.sleep("pause", "2h")
        return drain(flow, "t"), flow.signal("unread"), flow.signal("read"), (flow.now() - began).seconds

    handle = start(rounds)
    for number in range(3):
        handle.send("t", number, key=str(number))
    handle.signal("unread", "early")
    handle.signal("read", "old")
    handle.send("t", "repeated", key="0")
    handle.signal("read", "new")
    assert (handle.result(), handle.get("first")) == ([[1, 2], "early", "new", 7200], 0)


@pytest.mark.parametrize("state", ["failed", "cancelled"])
def test_a_failed_cleanup_or_a_cancellation_prevents_a_restart(state: str) -> None:
    def again(flow: Flow) -> None:
        flow.cleanup("close", (decline.step() if state == "failed" else echo.using(delay="1h").step(0)))
        flow.restart()

    handle = start(again)
    handle.cancel()
    with pytest.raises(TaskFailed) as raised:
        handle.result()
    assert raised.value.state == state


def test_the_limit_of_published_values_spans_restarts() -> None:
    def talkative(flow: Flow, number: int = 0) -> None:
        flow.publish(str(number), "x" * 30_000)
        flow.restart(number + 1)

    with pytest.raises(RuntimeError, match=r"suspended.*maximum 65536"):
        start(talkative).result()
