"""Workflows for the Python SDK of release 5. Run this file while a worker serves `carts:app`.

The program leaves a cart waiting and prints its ID. If `CART` contains that ID, it finishes the cart.
"""

import os
import time

from taskd_worker import App, Flow, MessageTimeout

app = App("carts", edition="0.5")

# Release 4 limited the payloads of workflows to 16 KiB.
NOTE = "x" * 20_000


@app.task(disconnect_tolerance="1m")
def record(item: str) -> str:
    with open("reserved", "a") as reserved:
        print(item, file=reserved)
    return item.upper()


@app.workflow
def reserve(flow: Flow, item: str) -> str:
    return flow.run("record", record.step(item))


@app.workflow(version=2)
def cart(flow: Flow, items: list[str], note: str) -> list[str]:
    assert note == NOTE
    started = flow.now().isoformat()
    assert flow.value("started", lambda: started) == started
    flow.drop("obsolete")
    for number in range(2):
        flow.publish("items", items)
        item = flow.receive(f"item-{number}", "items")
        if item is None:
            try:
                while True:
                    items = [*items, flow.receive(f"coupon-{len(items)}", "coupons", timeout=0)]
            except MessageTimeout:
                return [*items, flow.signal("payment")]
        items = [*items, flow.run(f"reserve-{number}", reserve.step(item))]
    flow.restart(items, note)


def begin() -> str:
    """Returns a cart that has restarted once, with a finished child, two unread messages and a signal."""
    handle = cart.submit([], NOTE)
    handle.signal("payment", "card")
    for coupon in ("spring", "loyalty"):
        handle.send("coupons", coupon, key=coupon)
    for item in ("tea", "cup", "pot"):
        handle.send("items", item, key=item)
    deadline = time.monotonic() + 60
    while len(handle.get("items", timeout=60)) < 3:
        assert time.monotonic() < deadline
        time.sleep(0.1)
    return handle.id


def finish(cart_id: str) -> str:
    handle = cart.handle(cart_id)
    assert handle.get("items", timeout=60) == ["TEA", "CUP", "POT"]
    # The keys of a received and of an unread message are still in use.
    handle.send("items", "pot", key="pot")
    handle.send("coupons", "spring", key="spring")
    handle.send("items", "jug")
    handle.send("items", None)
    assert handle.result(60) == ["TEA", "CUP", "POT", "JUG", "spring", "loyalty", "card"]
    return "all as it was"


if __name__ == "__main__":
    print(finish(os.environ["CART"]) if "CART" in os.environ else begin())
