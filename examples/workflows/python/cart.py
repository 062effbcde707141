"""A shopping cart that several devices change at the same time."""

from services import app, call
from taskd_worker import Flow, MessageTimeout

CHANGES_PER_RESTART = 100


@app.task(retries=5)
def place_order(customer: str, number: int, items: list[str]) -> None:
    call("order", [customer, number], items)


@app.workflow
def cart(flow: Flow, customer: str, orders: int, items: list[str]) -> list[str]:
    """Applies the topic `changes` until it is idle for a week. Returns the abandoned items.

    All changes share one topic, so a checkout includes exactly the items that were added before it.
    """
    for number in range(CHANGES_PER_RESTART):
        flow.publish("cart", {"orders": orders, "items": items})
        try:
            change = flow.receive(f"change-{number}", "changes", timeout="7d")
        except MessageTimeout:
            return items
        match change:
            case {"action": "add", "item": str(item)}:
                items = [*items, item]
            case {"action": "remove", "item": item}:
                items = [other for other in items if other != item]
            case {"action": "checkout"} if items:
                flow.run("order", place_order.step(customer, orders, items))
                # Changes that have arrived since the checkout go into the next order.
                flow.restart(customer, orders + 1, [])
    flow.restart(customer, orders, items)
