"""Tests in test mode, which needs no node and simulates time."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from cart import change_cart, place_order
from documents import load, store
from taskd_worker import Fail, TaskFailed, Testing
from window import fetch_page
from worker import app, chat, crawl, review, subscription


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


def test_an_item_that_follows_the_checkout_moves_to_the_next_cart() -> None:
    orders: list[list[str]] = []
    # Without `eager`, the first cart has all changes before it runs.
    with app.testing(eager=False) as tasks:
        tasks.stub(place_order, lambda _customer, _cart_id, items: orders.append(items))
        for change in ("add tea", "add cup", "remove tea", "checkout", "add jam", "checkout"):
            action, _, item = change.partition(" ")
            change_cart("ada", {"action": action, "item": item})
        tasks.run()
    assert orders == [["cup"], ["jam"]]


def test_the_window_fetches_every_page_through_restarts(tasks: Testing) -> None:
    pages: list[int] = []
    tasks.stub(fetch_page, lambda _site, page: pages.append(page))
    assert crawl.submit("wiki", 0, 60).result() == 60
    assert sorted(pages) == list(range(60))


@pytest.mark.parametrize("missing", [0, 23])
def test_the_window_reports_a_failed_page(tasks: Testing, missing: int) -> None:
    def fetch(_site: str, page: int) -> None:
        if page == missing:
            raise Fail("not found")

    tasks.stub(fetch_page, fetch)
    with pytest.raises(TaskFailed, match=f"page-{missing} failed"):
        crawl.submit("wiki", 0, 60).result()


def test_a_large_document_passes_only_by_reference() -> None:
    text = "room 101 " * 100_000
    redacted, words = review.submit(store(text)).result()
    assert (load(redacted), words) == ("room ### " * 100_000, 200_000)


def test_a_subscription_ends_in_its_second_year(tasks: Testing) -> None:
    handle = subscription.submit("ada", "30d", 0)
    tasks.run(advance="400d")
    handle.signal("cancel")
    assert handle.result() == 14
