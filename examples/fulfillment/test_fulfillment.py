"""These tests need no node, and a week passes instantly."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from fulfillment import app, migrate, place, transaction, workflow_of
from taskd_worker import TaskFailed, Testing


@pytest.fixture(autouse=True)
def tasks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Testing]:
    monkeypatch.setenv("FULFILLMENT_DB", str(tmp_path / "fulfillment.db"))
    with app.testing() as tasks:
        migrate()
        yield tasks


def payments() -> list[Any]:
    with transaction() as db:
        return db.execute("SELECT cents, state FROM payments").fetchall()


def test_an_order_is_delivered_on_the_sixth_day(tasks: Testing) -> None:
    order = workflow_of(place(["tea", "tea", "cup"]))
    tasks.run(advance="6d")
    order.signal("delivered", {"by": "post"})
    assert order.result() == "2 parcels delivered by post"
    assert payments() == [(2100, "paid")]


@pytest.mark.parametrize(
    ("item", "message", "cents"), [("tea", "were lost", 450), ("vase", "sold out", 3000)]
)
def test_a_failed_order_is_refunded(item: str, message: str, cents: int) -> None:
    with pytest.raises(TaskFailed, match=message):
        workflow_of(place([item])).result()
    assert payments() == [(cents, "refunded")]


def test_a_cancelled_order_is_refunded(tasks: Testing) -> None:
    order = workflow_of(place(["cup"]))
    tasks.run()
    order.cancel()
    assert (order.status().state, payments()) == ("cancelled", [(1200, "refunded")])
