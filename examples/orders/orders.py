"""An order pipeline: reserve the items in parallel, then charge the customer.

An attempt can be repeated after its effect has happened, so every task is idempotent.
"""

import sys

import store
from taskd_worker import App, Fail, Handle, Retry, TaskFailed, chain, group

app = App("orders", edition="0.7")
app.on_startup(store.migrate)


@app.task(retries=3, timeout="30s", key="{order}/{item}")
def reserve(order: int, item: str) -> int:
    """Takes one line of an order from the stock, and returns its price in cents."""
    with store.transaction() as db:
        quantity, reserved, cents, available = db.execute(
            "SELECT quantity, reserved, cents, available FROM lines JOIN stock USING (item)"
            " WHERE order_id = ? AND item = ?",
            (order, item),
        ).fetchone()
        if not reserved:
            if available < quantity:
                raise Fail(f"{item}: {quantity} ordered, but only {available} in stock")
            db.execute("UPDATE stock SET available = available - ? WHERE item = ?", (quantity, item))
            db.execute("UPDATE lines SET reserved = 1 WHERE order_id = ? AND item = ?", (order, item))
    return int(quantity * cents)


# The provider allows 100 requests per minute. A customer with many orders does not delay the others.
@app.task(retries=10, timeout="1m", rate="100/m", fair="{customer}", key="{order}")
def charge(prices: list[int], customer: str, order: int) -> int:
    try:
        store.pay(f"order-{order}", customer, sum(prices))
    except TimeoutError as error:
        raise Retry(str(error), after="1s") from error
    with store.transaction() as db:
        db.execute("UPDATE orders SET state = 'paid' WHERE id = ?", (order,))
    return sum(prices)


@app.task(retries=3)
def reconcile() -> None:
    """Submits orders whose submission was interrupted, and restocks the items of failed orders."""
    with store.transaction() as db:
        unpaid = db.execute("SELECT id, task FROM orders WHERE state = 'new'").fetchall()
    for order, task in unpaid:
        if task is None:
            submit(order)
        elif app.handle(task).status().state == "cancelled":
            # `charge` is cancelled if an item cannot be reserved.
            abandon(order)


app.schedule("reconcile", "* * * * *", reconcile.step(), overlap="forbid")


def place(customer: str, quantities: dict[str, int]) -> Handle[int]:
    """Stores an order and then submits its tasks. If the submission fails, `reconcile` repeats it."""
    if not quantities or min(quantities.values()) < 1:
        raise ValueError("an order needs at least one item, and positive quantities")
    with store.transaction() as db:
        order = db.execute("INSERT INTO orders (customer) VALUES (?)", (customer,)).lastrowid or 0
        lines = [(order, item, quantity) for item, quantity in quantities.items()]
        db.executemany("INSERT INTO lines (order_id, item, quantity) VALUES (?, ?, ?)", lines)
    return submit(order)


def submit(order: int) -> Handle[int]:
    """Submits the tasks of an order. Their keys make this safe to repeat."""
    with store.transaction() as db:
        (customer,) = db.execute("SELECT customer FROM orders WHERE id = ?", (order,)).fetchone()
        items = db.execute("SELECT item FROM lines WHERE order_id = ? ORDER BY item", (order,)).fetchall()
    reservations = group(reserve.step(order, item) for (item,) in items)
    handle = chain(reservations, charge.pipe(customer, order)).submit()
    with store.transaction() as db:
        db.execute("UPDATE orders SET task = ? WHERE id = ?", (handle.id, order))
    return handle


def abandon(order: int) -> None:
    with store.transaction() as db:
        lines = db.execute(
            "DELETE FROM lines WHERE order_id = ? RETURNING quantity * reserved, item", (order,)
        )
        db.executemany("UPDATE stock SET available = available + ? WHERE item = ?", lines.fetchall())
        db.execute("UPDATE orders SET state = 'abandoned' WHERE id = ?", (order,))


if __name__ == "__main__":
    store.migrate()
    customer, *items = sys.argv[1:]
    try:
        cents = place(customer, {item: items.count(item) for item in items}).result(timeout="1m")
    except TaskFailed as error:
        sys.exit(f"the order failed: {error.message}")
    print(f"charged {customer} {cents / 100:.2f}")
