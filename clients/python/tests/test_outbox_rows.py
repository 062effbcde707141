"""Large rows of an outbox in SQLite, without a cluster."""

import json
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from datetime import datetime, timedelta, timezone
from pathlib import Path

import pytest
from taskd_worker import App, Outbox, Task

LARGE = "é" * 140_000


class Shop:
    def __init__(self, file: Path) -> None:
        self.app = App("shop")
        self.outbox = Outbox(self.app, f"sqlite:///{file}")
        self.outbox.create_table()
        self.table = self.outbox._table
        self.connection = sqlite3.connect(file, isolation_level=None)

        @self.app.task(name="length")
        def length(text: str) -> int:
            return len(text)

        self.length: Task[[str], int] = length


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Shop]:
    shop = Shop(tmp_path / "db")
    with closing(shop.connection):
        yield shop


def test_only_large_rows_are_held_and_become_due_on_time(shop: Shop) -> None:
    hour = timedelta(hours=1)
    now = datetime.now(timezone.utc)
    steps = [
        shop.length.step("x" * 260_000),
        shop.length.step(LARGE),
        shop.length.using(at=now - hour).step(LARGE),
        shop.length.using(at=now + hour).step(LARGE),
        shop.length.using(delay=hour).step(LARGE),
    ]
    ids = [handle.id for handle in shop.outbox.add_many(shop.connection, steps)]
    found = shop.table.find(ids)
    assert [found[id]["state"] for id in ids] == ["ready"] * 3 + ["scheduled"] * 2
    assert [round(found[id]["late_ms"] / 3_600_000) for id in ids] == [0, 0, 0, -1, -1]
    assert [row["id"] for row in shop.table.held()] == ids[1:3]
    assert shop.table.promote() == 0
    assert [row["id"] for row in shop.table.oldest({}, {"shop.length": 100})] == ids[:1]

    row = shop.table.large_document(ids[1])
    assert row and row["document"].isascii()
    assert json.loads(json.loads(row["document"])["payload"])["args"] == [LARGE]


def test_a_statement_deletes_few_large_rows(shop: Shop) -> None:
    shop.outbox.add_many(shop.connection, [shop.length.step("x" * 270_000)] * 20)
    shop.connection.execute("UPDATE taskd_outbox SET state = 'sent', done_at = 0")
    assert len(shop.table.expired("sent")) == 16


def test_an_excessive_payload_inserts_nothing(shop: Shop) -> None:
    with pytest.raises(ValueError, match="too large"):
        shop.outbox.add_many(shop.connection, [shop.length.step(""), shop.length.step("x" * 2**25)])
    assert shop.table.counts() == []


def test_test_mode_accepts_a_large_row(shop: Shop) -> None:
    with shop.app.testing():
        assert shop.outbox.add(shop.connection, shop.length.step(LARGE)).result() == len(LARGE)
    assert shop.table.counts() == []
