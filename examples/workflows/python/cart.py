"""A shopping cart that several devices change at the same time, without knowing its ID."""

from services import app, call
from taskd_worker import Flow, Handle, MessageTimeout

CHANGES_PER_RESTART = 100


@app.task(retries=5)
def place_order(customer: str, cart_id: str, items: list[str]) -> None:
    call("order", [customer, cart_id], items)


@app.workflow
def cart(flow: Flow, customer: str, items: list[str]) -> list[str]:
    """Applies the topic `changes` until the checkout, or until it is idle for a week. Returns the order.

    All changes share one topic, so a checkout includes exactly the items that were added before it.
    """
    for number in range(CHANGES_PER_RESTART):
        flow.publish("items", items)
        try:
            change = flow.receive(f"change-{number}", "changes", timeout="7d")
        except MessageTimeout:
            return []
        match change:
            case {"action": "add", "item": str(item)}:
                items = [*items, item]
            case {"action": "remove", "item": item}:
                items = [other for other in items if other != item]
            case {"action": "checkout"}:
                if items:
                    flow.run("order", place_order.step(customer, flow.id, items))
                # Changes that have arrived since the checkout move to the customer's next cart.
                return items
    flow.restart(customer, items)


def change_cart(customer: str, change: dict[str, str], key: str | None = None) -> Handle[list[str]]:
    """Sends a change to the customer's open cart, or to a new one. A repeated key has no effect."""
    return cart.using(unique=customer).step(customer, []).send_or_start("changes", change, key=key)
