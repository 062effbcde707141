"""An order as a workflow: payment, parallel packing, a delivery signal, and a refund if anything fails.

A step can be repeated after its effect has happened, so every task is idempotent.
"""

import os
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager

from taskd_worker import App, Fail, Flow, Handle, Outbox, SignalTimeout, TaskFailed

PRICES = {"tea": 450, "cup": 1200, "vase": 3000}
SOLD_OUT = {"vase"}

SCHEMA = """
CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY, workflow TEXT);
CREATE TABLE IF NOT EXISTS payments (order_id INTEGER PRIMARY KEY, cents INTEGER, state TEXT);
CREATE TABLE IF NOT EXISTS parcels (order_id INTEGER, item TEXT, PRIMARY KEY (order_id, item));
"""


def connect() -> sqlite3.Connection:
    return sqlite3.connect(os.environ.get("FULFILLMENT_DB", "fulfillment.db"), timeout=10)


@contextmanager
def transaction() -> Iterator[sqlite3.Connection]:
    with closing(connect()) as db, db:
        yield db


app = App("fulfillment", edition="0.7")
outbox = Outbox(app, connect)


@app.on_startup
def migrate() -> None:
    with closing(connect()) as db:
        db.executescript(SCHEMA)
    outbox.create_table()


@app.task(retries=5)
def charge(order: int, cents: int) -> None:
    with transaction() as db:
        db.execute("INSERT OR IGNORE INTO payments VALUES (?, ?, 'paid')", (order, cents))


@app.task(retries=20)
def refund(order: int) -> None:
    """Has no effect if the order was not charged."""
    with transaction() as db:
        db.execute("UPDATE payments SET state = 'refunded' WHERE order_id = ?", (order,))


@app.task(retries=5)
def pack(order: int, item: str) -> str:
    if item in SOLD_OUT:
        raise Fail(f"{item} is sold out")
    with transaction() as db:
        db.execute("INSERT OR IGNORE INTO parcels VALUES (?, ?)", (order, item))
    return f"{order}-{item}"


@app.workflow(version=1, timeout="30d")
def fulfill(flow: Flow, order: int, items: list[str]) -> str:
    # Registered first, because a cancellation can arrive while the customer is being charged.
    flow.cleanup("refund", refund.step(order), on="failure")
    flow.run("charge", charge.step(order, sum(PRICES[item] for item in items)))
    parcels = flow.all(flow.start(f"pack-{item}", pack.step(order, item)) for item in sorted(set(items)))
    try:
        delivery = flow.signal("delivered", timeout="7d")
    except SignalTimeout:
        raise Fail("the parcels were lost") from None
    return f"{len(parcels)} parcels delivered by {delivery['by']}"


def place(items: list[str]) -> int:
    """Stores an order and starts its workflow in one transaction. The cluster does not have to be running."""
    with transaction() as db:
        order = db.execute("INSERT INTO orders DEFAULT VALUES").lastrowid or 0
        handle = outbox.add(db, fulfill.step(order, items))
        db.execute("UPDATE orders SET workflow = ? WHERE id = ?", (handle.id, order))
        if unknown := set(items) - PRICES.keys():
            # The rollback also removes the workflow.
            raise ValueError(f"unknown item {min(unknown)}")
    return order


def workflow_of(order: int) -> Handle[str]:
    with transaction() as db:
        row = db.execute("SELECT workflow FROM orders WHERE id = ?", (order,)).fetchone()
    if row is None:
        raise ValueError(f"unknown order {order}")
    return fulfill.handle(row[0])


def main(arguments: list[str]) -> None:
    migrate()
    match arguments:
        case ["place", *items] if items:
            order = place(items)
            print(f"order {order}, workflow {workflow_of(order).id}")
        case ["deliver", number, carrier]:
            # A carrier's webhook would do this.
            workflow_of(int(number)).signal("delivered", {"by": carrier})
        case ["cancel", number]:
            workflow_of(int(number)).cancel()
        case ["wait", number]:
            print(workflow_of(int(number)).result())
        case _:
            sys.exit(
                "usage: fulfillment.py place ITEM... | deliver ORDER CARRIER | cancel ORDER | wait ORDER"
            )


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except TaskFailed as error:
        sys.exit(f"the order was not delivered: {error.message}")
    except ValueError as error:
        sys.exit(str(error))
