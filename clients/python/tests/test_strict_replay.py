"""Replays whose result may be wrong, in test mode. tests/workers runs them against a node."""

import itertools
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from typing import Any, Literal

import pytest
from taskd_worker import App, Fail, Flow, TaskFailed

numbers = itertools.count()


class Shop:
    def __init__(self, stack: ExitStack, edition: Literal["0.5"] | None) -> None:
        self.app = App(f"shop{next(numbers)}", edition=edition)
        self.calls: list[str] = []
        self.act = self.app.task(name="act")(lambda what: self.calls.append(what))
        stack.enter_context(self.app.testing())

    def run(self, flow: Flow, *names: str) -> None:
        for name in names:
            flow.run(name, self.act.step(name))

    def redeploy(self, old: "Body", new: "Body") -> object:
        """Runs `old` until it waits for a signal, and returns the result of continuing with `new`."""
        bodies = [old]

        @self.app.workflow
        def payout(flow: Flow) -> str:
            bodies[-1](self, flow)
            flow.signal("settled")
            return "done"

        handle = payout.submit()
        bodies.append(new)
        handle.signal("settled")
        return handle.result()


Body = Callable[[Shop, Flow], object]


@pytest.fixture
def strict() -> Iterator[Shop]:
    with ExitStack() as stack:
        yield Shop(stack, "0.5")


@pytest.fixture
def lenient() -> Iterator[Shop]:
    with ExitStack() as stack:
        yield Shop(stack, None)


def wire(shop: Shop, flow: Flow) -> None:
    shop.run(flow, "wire")


def instant(shop: Shop, flow: Flow) -> None:
    shop.run(flow, "instant")


def reject(_shop: Shop, _flow: Flow) -> None:
    raise Fail("rejected")


DIVERGENCES: dict[str, Body] = {
    "starts the step 'instant'": instant,
    "starts the step 'pause'": lambda _, flow: flow.sleep("pause", 1),
    "registers the cleanup 'undo'": lambda shop, flow: flow.cleanup("undo", shop.act.step("undo")),
    "computes the value 'id'": lambda shop, flow: flow.value("id", lambda: shop.calls.append("value")),
    "fails": reject,
    "returns": lambda *_: None,
}


@pytest.mark.parametrize("action", DIVERGENCES)
def test_divergence_suspends_before_any_effect(strict: Shop, action: str) -> None:
    place = "" if action == "returns" else ".*in payout"
    with pytest.raises(RuntimeError, match=f"(?s)suspended.*replay {action}, but .* step 'wire'{place}"):
        strict.redeploy(wire, DIVERGENCES[action])
    assert strict.calls == ["wire"]


def test_divergence_warns_once_without_an_edition(lenient: Shop, caplog: pytest.LogCaptureFixture) -> None:
    assert (lenient.redeploy(wire, instant), lenient.calls) == ("done", ["wire", "instant"])
    assert len(caplog.records) == 1
    assert "recorded step 'wire'" in caplog.text
    assert "in instant" in caplog.text


def test_a_recorded_cleanup_must_be_reached(strict: Shop) -> None:
    def cleanup(name: str) -> Body:
        return lambda shop, flow: flow.cleanup(name, shop.act.step(name))

    with pytest.raises(RuntimeError, match="recorded step 'refund'"):
        strict.redeploy(cleanup("refund"), cleanup("renamed"))


def test_a_step_can_be_dropped(strict: Shop) -> None:
    def changed(shop: Shop, flow: Flow) -> None:
        for name in ("wire", "settled", "unknown"):
            flow.drop(name)
        instant(shop, flow)

    assert (strict.redeploy(wire, changed), strict.calls) == ("done", ["wire", "instant"])


def test_steps_can_be_reordered_and_started_early(strict: Shop) -> None:
    def old(shop: Shop, flow: Flow) -> None:
        flow.value("unused", lambda: 1)
        shop.run(flow, "a", "b")

    def new(shop: Shop, flow: Flow) -> None:
        flow.start("c", shop.act.step("c"))
        shop.run(flow, "b", "a")

    assert (strict.redeploy(old, new), strict.calls) == ("done", ["a", "b", "c"])


def call_directly(shop: Shop) -> Any:
    @shop.app.workflow
    def order(flow: Flow) -> None:
        flow.value("allowed", lambda: shop.act("value"))
        with suppress(BaseException):
            shop.act("charge")
        shop.run(flow, "pack")

    return order.submit().result()


def test_a_direct_call_suspends(strict: Shop) -> None:
    with pytest.raises(RuntimeError, match=r"(?s)suspended.*act is called as a function.*in order"):
        call_directly(strict)
    assert strict.calls == ["value"]


def test_a_direct_call_warns_once_without_an_edition(lenient: Shop, caplog: pytest.LogCaptureFixture) -> None:
    call_directly(lenient)
    assert lenient.calls == ["value", "charge", "pack", "charge"]
    assert len(caplog.records) == 1
    assert "is called as a function" in caplog.text


@pytest.mark.parametrize("is_handled", [False, True])
def test_an_ignored_failure_warns(strict: Shop, caplog: pytest.LogCaptureFixture, is_handled: bool) -> None:
    decline = strict.app.task(name="decline")(lambda: 1 / 0)

    @strict.app.workflow
    def order(flow: Flow) -> str:
        receipt = flow.start("receipt", decline.step())
        if is_handled:
            with suppress(TaskFailed):
                receipt.result()
        return "done"

    assert order.submit().result() == "done"
    assert ("without handling the failure of the step 'receipt'" in caplog.text) != is_handled
