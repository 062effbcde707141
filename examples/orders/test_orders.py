"""These tests need no node: `app.testing()` runs the tasks in this process."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import orders
import pytest
import store
from taskd_worker import TaskFailed, Testing


@pytest.fixture(autouse=True)
def tasks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Testing]:
    monkeypatch.setenv("ORDERS_DB", str(tmp_path / "orders.db"))
    monkeypatch.setattr(store, "response_is_lost", lambda: False)
    store.migrate()
    with orders.app.testing() as tasks:
        yield tasks


def rows(query: str) -> list[Any]:
    with store.transaction() as db:
        return db.execute(query).fetchall()


def test_a_customer_pays_once_despite_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(store, "response_is_lost", iter([True, True, False]).__next__)
    handle = orders.place("ada", {"tea": 2, "cup": 1})
    assert handle.result() == 2100
    assert handle.status().attempts == 3
    assert rows("SELECT customer, cents FROM payments") == [("ada", 2100)]
    assert rows("SELECT item, available FROM stock ORDER BY item") == [("cup", 19), ("tea", 98)]


def test_an_order_that_is_out_of_stock_is_abandoned() -> None:
    with pytest.raises(TaskFailed):
        orders.place("ada", {"tea": 2, "cup": 21}).result()
    orders.reconcile.submit().result()
    assert rows("SELECT * FROM payments") == []
    assert rows("SELECT state FROM orders") == [("abandoned",)]
    assert rows("SELECT item, available FROM stock ORDER BY item") == [("cup", 20), ("tea", 100)]


def test_an_interrupted_submission_is_completed_once(tasks: Testing) -> None:
    with store.transaction() as db:
        db.execute("INSERT INTO orders (id, customer) VALUES (7, 'bob')")
        db.execute("INSERT INTO lines VALUES (7, 'tea', 1, 0)")
    orders.reconcile.submit()
    assert rows("SELECT state FROM orders") == [("paid",)]
    assert orders.submit(7).existing
    assert [task.kind for task in tasks.submitted] == ["orders.reconcile", "orders.reserve", "orders.charge"]
