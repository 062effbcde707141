"""The workflows of `examples/workflows` for `client.py`, and a cart that keeps its ID."""

import itertools
from typing import Any

from cart import place_order
from taskd_worker import App, Flow, Task
from worker import app, batch, cart, chat, subscription


@app.workflow
def standing_cart(flow: Flow, customer: str, orders: int) -> None:
    """Restarts after each order, so all of its messages have one sequence."""
    items: list[str] = []
    for number in itertools.count():
        change = flow.receive(f"change-{number}", "changes")
        if change["action"] == "checkout":
            break
        items.append(change["item"])
    flow.run("order", place_order.step(customer, str(orders), items))
    flow.restart(customer, orders + 1)


def define(_name: str) -> tuple[App, dict[str, Task[..., Any]]]:
    return app, {
        "batch": batch,
        "cart": cart,
        "chat": chat,
        "standing_cart": standing_cart,
        "subscription": subscription,
    }
