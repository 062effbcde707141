"""Messages to a business key, in test mode."""

import asyncio
from collections.abc import Iterator

import pytest
from taskd_worker import App, Flow, Handle, Testing

app = App("carts", edition="0.6")
orders: list[list[int]] = []


@app.task(delay="1h")
def ship(items: list[int]) -> None:
    orders.append(items)


@app.workflow(unique="{user}")
def cart(flow: Flow, user: str, size: int) -> list[int]:
    items = [flow.receive(f"item-{number}", "wait") for number in range(size)]
    flow.cleanup("ship", ship.step(items))
    flow.sleep("pack", "1h")
    return items


@pytest.fixture(autouse=True)
def tasks() -> Iterator[Testing]:
    orders.clear()
    with app.testing() as testing:
        yield testing


def add(item: int, size: int = 2) -> Handle[list[int]]:
    return cart.step("ann", size).send_or_start("wait", item, key=str(item))


def test_each_business_key_has_one_workflow() -> None:
    handle = cart.submit("ann", 2)
    assert asyncio.run(cart.step("bob", 2).asend_or_start("wait", 9)).id != handle.id
    assert {add(item).id for item in (1, 1, 2)} == {handle.id}
    assert handle.result() == [1, 2]
    assert add(1).id == handle.id != add(3).id


def test_unread_messages_precede_those_of_the_waiting_workflow(tasks: Testing) -> None:
    first, *_ = map(add, (1, 2, 3))
    first.send("wait", 99)
    tasks.run(advance="90m")
    second, *_ = [add(4), add(3), add(5, size=1), add(6), add(7)]
    assert second.status().state == "queued"
    tasks.run(advance="1d")
    assert orders == [[1, 2], [3, 4], [5], [6, 7]]


def test_a_cancellation_discards_unread_messages(tasks: Testing) -> None:
    add(1, size=1)
    add(2, size=1).cancel()
    add(3, size=1)
    tasks.run(advance="1d")
    assert orders == [[1], [3]]


def test_a_cancellation_forgets_only_the_keys_of_unread_messages(tasks: Testing) -> None:
    first = add(1, size=1)
    add(2, size=1).cancel()
    tasks.run(advance="1d")
    assert add(1, size=1).id == first.id
    assert add(2, size=1).result() == [2]


def test_a_stub_runs_once_for_each_message() -> None:
    shop = App("stubbed")

    @shop.workflow(unique="ann")
    def basket(flow: Flow, label: str) -> None: ...

    labels: list[str] = []
    with shop.testing(eager=False) as tasks:
        tasks.stub(basket, labels.append)
        for _ in range(2):
            for label in "abc":
                basket.step(label).send_or_start("items", key=label)
            tasks.run()
    assert labels == ["a", "b", "c"]


def test_a_workflow_that_reads_nothing_retains_the_message_that_started_it(tasks: Testing) -> None:
    cart.submit("ann", 0)
    add(1, size=0)
    add(2, size=1)
    tasks.run(advance="1d")
    assert orders == [[], [], [2]]


def test_invalid_steps_are_rejected(tasks: Testing) -> None:
    for step, message in [
        (ship.step([]), "a single workflow"),
        (cart.using(unique=None).step("ann", 1), "requires the option unique"),
        (cart.using(key="k").step("ann", 1), "the option key"),
        (cart.using(debounce=1).step("ann", 1), "the option debounce"),
        (cart.step("x" * 16384, 1), "maximum 16384"),
    ]:
        with pytest.raises((TypeError, ValueError), match=message):
            step.send_or_start("wait")
    assert not tasks.submitted
