"""An application for the Python SDK of release 5. Run it in the directory of a worker for `shop:app`."""

import sqlite3
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from typing import Any

from taskd_worker import (
    App,
    Failure,
    Flow,
    Outbox,
    Retry,
    SignalTimeout,
    Snooze,
    TaskFailed,
    chain,
    context,
    group,
)

app = App("shop", typed=True, capture_logs=True)
outbox = Outbox(app, "sqlite:///shop.db")


@dataclass
class Invoice:
    due: date
    total: Decimal


@app.on_submit
def add_origin(kind: str, headers: dict[str, Any]) -> None:
    headers["origin"] = "shop"


@app.task(retries=2, timeout="1m", rate="100/s", fair="{tenant}")
def charge(tenant: str, cents: int) -> int:
    if context().attempt == 1:
        raise Retry(after="100ms")
    return cents


@app.task
async def total(amounts: list[int]) -> int:
    return sum(amounts)


@app.task(unique="{item}")
def echo(item: Any) -> Any:
    return item


@app.task
def fail() -> None:
    raise KeyError("missing")


@fail.on_failure
def report(failure: Failure) -> None:
    print(failure.id, failure.state, failure.error)


@app.task(queue="billing", retries=2, retry_on=(ConnectionError,))
def invoice(due: date, amounts: list[Decimal]) -> Invoice:
    assert context().headers == {"origin": "shop"}
    if context().attempt == 1:
        raise Snooze("100ms")
    return Invoice(due, sum(amounts, Decimal()))


@app.task
def record(action: str, number: int) -> str:
    with open("actions", "a") as actions:
        print(action, number, file=actions)
    return f"{action} {number}"


@app.workflow(version=1)
def order(flow: Flow, number: int, patience: str | None) -> str:
    flow.cleanup("release", record.step("released", number))
    price = flow.value("price", lambda: number * 100)
    done = [flow.run("charge", record.step("charged", price))]
    done += flow.all([flow.start(f"pack-{item}", record.step(item, number)) for item in ("tea", "cup")])
    flow.sleep("pause", "10ms")
    try:
        carrier = flow.signal("delivered", timeout=patience)
    except SignalTimeout:
        return flow.run("refund", record.step("refunded", number))
    return ", ".join([*done, flow.run("confirm", record.step(carrier, number))])


if __name__ == "__main__":
    assert (
        chain(group(charge.step("acme", n) for n in (1, 2**70)), total.pipe()).submit().result(30)
        == 2**70 + 1
    )
    assert echo.submit(("2026-01-02", {"$type": "date"})).result(30) == ["2026-01-02", {"$type": "date"}]
    assert charge.using(key="k").submit("acme", 1).id == charge.using(key="k").submit("acme", 1).id
    outbox.create_table()
    with sqlite3.connect("shop.db") as connection:
        billed = outbox.add(connection, invoice.step(date(2026, 1, 2), [Decimal("0.10"), Decimal("0.20")]))
    assert billed.result(60) == Invoice(date(2026, 1, 2), Decimal("0.30"))
    delivery, refund = order.submit(1, "1h"), order.submit(2, "100ms")
    delivery.signal("delivered", "post")
    assert delivery.result(30) == "charged 100, tea 1, cup 1, post 1"
    assert refund.result(30) == "refunded 2"
    try:
        fail.submit().result(30)
    except TaskFailed as error:
        assert "KeyError" in str(error.type)
        print("all as it was")
