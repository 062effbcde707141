"""Tests in test mode, which needs no node and simulates time."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from taskd_worker import Testing
from worker import app, cart, chat, subscription


@pytest.fixture(autouse=True)
def tasks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Testing]:
    monkeypatch.chdir(tmp_path)
    with app.testing() as tasks:
        yield tasks


def test_a_chat_keeps_its_context_through_a_restart_and_closes_when_idle() -> None:
    handle = chat.submit("ada", 0, [])
    for number in range(51):
        handle.send("questions", f"question {number}")
    assert handle.result() == 51
    status = handle.get("status")
    assert status["state"] == "closed"
    assert status["latest"][-1]["answer"] == "You wrote 11 characters, and I remember 30 turns."


def test_an_item_that_follows_the_checkout_stays_in_the_cart(tasks: Testing) -> None:
    handle = cart.submit("ada", 0, [])
    for action, item in [("add", "tea"), ("add", "cup"), ("remove", "tea"), ("checkout", ""), ("add", "jam")]:
        handle.send("changes", {"action": action, "item": item})
    assert handle.result() == ["jam"]
    assert [task.args[2] for task in tasks.submitted if task.kind.endswith("place_order")] == [["cup"]]


def test_a_subscription_ends_in_its_second_year(tasks: Testing) -> None:
    handle = subscription.submit("ada", "30d", 0)
    tasks.run(advance="400d")
    handle.signal("cancel")
    assert handle.result() == 14
