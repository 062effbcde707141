"""Behavior that must be the same with a node and in test mode."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest
import shop
from opentelemetry import trace
from taskd_worker import ResultExpired, Step, TaskFailed, chain, group

TRACEPARENT = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"


@pytest.fixture(autouse=True, params=["node", "testing"])
def mode(request: pytest.FixtureRequest) -> Iterator[None]:
    if request.param == "node":
        request.getfixturevalue("app")
        yield
    else:
        with shop.app.testing(eager=False):
            yield


def test_values_arrive_unchanged() -> None:
    values: list[Any] = [2**80, 0.1, None, True, 'é😀\0"\\', {"b": 1, "a": [[]]}, '"' * 100_000]
    args, kwargs = shop.echo.submit(*values, (1, 2), self="x").result(30)
    assert repr(args) == repr([*values, [1, 2]])
    assert kwargs == {"self": "x"}


def test_retries_receive_the_checkpoint() -> None:
    assert shop.flaky.submit(2).result(30) == [[1, 2], [2, 1], [3, 0]]
    with pytest.raises(TaskFailed, match=r"taskd_worker\.Retry: busy"):
        shop.flaky.submit(3).result(30)


@pytest.mark.parametrize(
    ("how", "attempts", "type", "message"),
    [
        ("raise", 2, "shop.Declined", "no funds \\ud83dééé"),
        ("exit", 2, "SystemExit", "3"),
        ("fail", 1, "taskd_worker.Fail", "card stolen"),
        ("lazy", 1, "taskd_worker.Fail", "type map, whose code may not have run"),
        ("large", 1, "taskd_worker.Fail", "is too large (33554434 bytes"),
    ],
)
def test_failures(how: str, attempts: int, type: str, message: str) -> None:
    handle = shop.misbehave.submit(how)
    with pytest.raises(TaskFailed) as failure:
        handle.result(30)
    assert (failure.value.state, failure.value.type) == ("dead" if attempts > 1 else "failed", type)
    assert message in failure.value.message
    assert handle.status().attempts == attempts
    if how == "raise":
        assert "raise Declined(" in str(failure.value)


def test_chains_and_groups() -> None:
    pairs = group(chain(shop.add.step(n, 1), shop.add.pipe(10)) for n in range(3))
    assert chain(pairs, shop.echo.pipe("x")).submit().result(30) == [[[11, 12, 13], "x"], {}]
    fan_out = chain(shop.add.step(1, 1), group([shop.add.pipe(1), shop.add.step(5, 5)]), shop.total.pipe())
    assert fan_out.submit().result(30) == 13
    assert chain(group([]), shop.total.pipe(7)).submit().result(30) == 7
    with pytest.raises(TaskFailed) as failure:
        chain(shop.misbehave.step("fail"), shop.echo.pipe(), shop.echo.pipe()).submit().result(30)
    assert failure.value.state == "cancelled"


@pytest.mark.parametrize("size", [70, pytest.param(2500, marks=pytest.mark.slow)])
def test_a_large_group_passes_results_in_order(size: int) -> None:
    handle = chain(group(shop.add.step(n, 0) for n in range(size)), shop.echo.pipe()).submit()
    assert handle.result(120) == [[list(range(size))], {}]


def test_a_key_returns_the_existing_task_of_the_same_kind() -> None:
    first = shop.add.using(key="{7}").submit(1, 1)
    again = shop.add.using(key="{7}").submit(5, 5)
    assert (again.id, again.existing, first.existing) == (first.id, True, False)
    assert not shop.echo.using(key="{7}").submit().existing
    assert chain(shop.add.using(key="{7}").step(9, 9), shop.add.pipe(1)).submit().result(30) == 3


def test_a_debounced_task_waits_once_per_key() -> None:
    first, second, other = shop.reindex.submit(1, 1), shop.reindex.submit(1, 2), shop.reindex.submit(2, 1)
    assert (second.id, second.existing, other.existing) == (first.id, True, False)
    for handle in (first, other, first):
        handle.cancel()
    with pytest.raises(TaskFailed, match="cancelled"):
        second.result(30)


def test_cancelling_a_chain_cancels_the_tasks_that_it_created() -> None:
    def waiting(key: str) -> Step[int]:
        return shop.add.using(key=f"chain-{key}", delay="1h").step(1, 1)

    shared = waiting("shared").submit()
    flow = chain(waiting("first"), group([waiting("shared"), waiting("member")]), shop.add.step(2, 2))
    handle, sibling = group([flow, waiting("sibling")]).submit()
    handle.cancel()
    handle.cancel()
    # The keys return the tasks of the chain.
    for created in (waiting("first").submit(), waiting("member").submit(), handle):
        assert created.status().state == "cancelled"
    for other in (shared, sibling):
        assert other.status().state != "cancelled"
        other.cancel()


def test_an_unknown_task_is_expired() -> None:
    handle = shop.app.handle("0123456789abcdef" * 2)
    for method in (handle.result, handle.status, handle.cancel):
        with pytest.raises(ResultExpired):
            method()


def test_hooks_share_the_loop_and_the_variables_of_handlers() -> None:
    assert shop.hooks_ran.submit().result(30) is True


def test_the_current_span_reaches_tasks_that_a_handler_submits() -> None:
    _, trace_id, span_id, flags = (int(part, 16) for part in TRACEPARENT.split("-"))
    with trace.use_span(trace.NonRecordingSpan(trace.SpanContext(trace_id, span_id, False, flags))):
        handle = shop.trace.submit(1)
    outer, inner = handle.result(30)
    assert [outer, *shop.app.handle(inner).result(30)] == [TRACEPARENT, TRACEPARENT, None]
    assert shop.trace.submit(0).result(30) == [None, None]


def test_async_client() -> None:
    async def main() -> None:
        handles = await asyncio.gather(*(shop.total.asubmit([n], 1) for n in range(40)))
        assert await asyncio.gather(*(handle.aresult(30) for handle in handles)) == list(range(1, 41))
        assert await shop.app.aresults(await shop.add.asubmit_many([(1, 2), (3, 4)]), 30) == [3, 7]
        await handles[0].acancel()
        assert (await handles[0].astatus()).state == "succeeded"

    asyncio.run(main())
    assert asyncio.run(shop.add.submit(2, 2).aresult()) == 4
