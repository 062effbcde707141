"""When a handler process resumes a parked function, and how it discards one."""

import asyncio
import contextlib
import contextvars
import gc
import json
import logging
import threading
from collections.abc import Iterator
from typing import Any

import pytest
from decisions import Leader, requested
from taskd_worker import App, AsyncFlow, Context, context
from taskd_worker._replay.parking import Parking

app = App("parked", edition="0.7")
calls: list[Any] = []
log = logging.getLogger("parked")
span: contextvars.ContextVar[int] = contextvars.ContextVar("span")
own: contextvars.ContextVar[str] = contextvars.ContextVar("own")


@app.around_task
def trace(attempt: Context) -> Iterator[None]:
    span.set(attempt.attempt)
    own.set("the hook's")
    yield


@app.task
def act(value: Any = None) -> Any: ...


@app.workflow
async def count(flow: AsyncFlow, steps: int) -> list[Any]:
    calls.append("start")
    try:
        results = []
        for number in range(steps):
            flow.publish("number", number)
            log.warning("step %d", number)
            results.append(await flow.run(str(number), act.step(results[-1:])))
        return results
    finally:
        calls.append("finally")
        log.warning("leaving")


class Clock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def parking() -> Iterator[Parking]:
    calls.clear()
    parking = Parking(2**20, Clock())
    yield parking
    parking.clear(1)


def advanced(parking: Parking, steps: int = 4) -> Leader:
    """Returns a workflow that waits for the step with the number `steps`, and was replayed just before."""
    leader = Leader(count, 20)
    for number in range(steps):
        leader.decide()
        leader.finish(str(number), number)
    leader.decide(parking)
    calls.clear()
    return leader


def test_a_function_is_replayed_only_when_its_history_has_doubled(parking: Parking, caplog: Any) -> None:
    leader, replays = Leader(count, 100), []
    for number in range(101):
        calls.clear()
        decision = leader.decide(parking)
        replays += [number] * calls.count("start")
        if number < 100:
            leader.finish(str(number), number)
    assert replays == [0, 2, 4, 8, 16, 32, 64]
    assert json.loads(decision["outcome"]["result"]) == list(range(100))
    assert caplog.messages == [*(f"step {number}" for number in range(100)), "leaving"]


def test_a_rejected_decision_is_repeated(parking: Parking) -> None:
    leader = advanced(parking)
    leader.finish("4", 4)
    rejected = leader.propose(parking)
    assert (requested(rejected), calls) == (["5"], [])
    assert leader.propose(parking) == rejected
    assert calls == ["finally", "start"]


def test_published_values_survive_a_rejected_decision(parking: Parking) -> None:
    @app.workflow
    async def announce(flow: AsyncFlow) -> None:
        calls.append("start")
        steps = [flow.start(name, act.step()) for name in "ab"]
        await steps[0]
        flow.publish("state", "half")
        await steps[1]

    leader = Leader(announce)
    leader.decide(parking)
    leader.finish("a")
    leader.propose(parking)
    leader.decide(parking)
    assert (leader.published, calls) == ({"state": '"half"'}, ["start"])


@pytest.mark.parametrize("change", ["result", "removal", "payload", "restart", "force", "age"])
def test_any_doubt_discards_the_function(parking: Parking, change: str) -> None:
    leader = advanced(parking)
    leader.finish("4", 4)
    state = leader.state()
    match change:
        case "result":
            state["steps"][1] = {**state["steps"][1], "result": "7"}
        case "removal":
            del state["steps"][3:]
        case "payload":
            leader.payload = '{"args":[21]}'
        case "restart":
            state["started_ms"] += 1
        case "force":
            state["forced"] = True
        case "age":
            parking._clock.now += 601
    leader.propose(parking, state)
    assert calls == ["finally", "start"]


def test_changes_without_their_base_request_the_whole_history(parking: Parking) -> None:
    leader = advanced(parking)
    changes = {**leader.state(), "base": "another", "steps": []}
    for _ in range(2):
        assert leader.propose(parking, changes) == {"history_missing": True, "seen": 4}
    assert calls == ["finally"]


def test_a_function_catches_up_with_the_decisions_of_other_workers(parking: Parking, caplog: Any) -> None:
    leader = advanced(parking)
    for number in (4, 5):
        leader.finish(str(number), number)
        leader.decide()
    leader.finish("6", 6)
    calls.clear()
    caplog.clear()
    assert (requested(leader.decide(parking)), calls, caplog.messages) == (["7"], [], ["step 7"])


def test_each_resumption_has_the_variables_of_its_attempt(parking: Parking) -> None:
    async def observe(flow: AsyncFlow) -> None:
        own.set("the function's")
        await flow.run("a", act.step())
        calls.append((context().attempt, span.get(), own.get()))

    @app.workflow
    async def observed(flow: AsyncFlow) -> None:
        await asyncio.create_task(observe(flow))

    leader = Leader(observed)
    leader.decide(parking)
    leader.finish("a")
    # A thread pool resumes the function on any of its threads.
    thread = threading.Thread(target=leader.decide, args=(parking,))
    thread.start()
    thread.join()
    assert calls == [(2, 2, "the function's")]


def test_the_number_and_size_of_parked_functions_are_bounded() -> None:
    for parking, expected in [(Parking(2**30, Clock()), 1000), (Parking(20_000, Clock()), 11)]:
        calls.clear()
        for number in range(1010):
            Leader(count, 1, id=str(number)).decide(parking)
        assert calls.count("start") - calls.count("finally") == expected
        parking.clear(1)
        assert calls.count("finally") == 1010


def test_a_discarded_function_has_no_effect(parking: Parking, caplog: Any) -> None:
    async def stubborn(flow: AsyncFlow, name: str) -> None:
        while True:
            with contextlib.suppress(BaseException):
                await asyncio.Event().wait()
            log.warning("ignored")
            calls.append(name)

    async def compensating(flow: AsyncFlow) -> None:
        try:
            await flow.run("a", act.step())
        except BaseException:
            calls.append("compensating")
            act.submit()
            calls.append("submitted")
            raise

    @app.workflow
    async def resisting(flow: AsyncFlow) -> None:
        await asyncio.gather(stubborn(flow, "stubborn"), compensating(flow))

    Leader(resisting).decide(parking)
    parking.clear(1)
    seen = list(calls)
    gc.collect()
    assert (set(seen), calls, caplog.messages) == ({"stubborn", "compensating"}, seen, [])


def test_a_wake_by_another_thread_suspends_the_workflow(parking: Parking) -> None:
    @app.workflow
    async def woken(flow: AsyncFlow) -> None:
        calls.append(asyncio.get_running_loop())
        await flow.run("a", act.step())

    leader = Leader(woken)
    leader.decide(parking)
    calls[0].call_soon_threadsafe(calls.append, "called")
    leader.finish("a")
    assert "another thread" in leader.attempt(parking)["error"]["message"]
    assert "called" not in calls
