"""Runs an example as its users would: `python demo.py EXAMPLE [SIZE]`."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor

from worker import batch, cart, chat, subscription

DEVICES = ("phone", "tablet", "laptop", "watch")


def run_chat(turns: int = 200) -> None:
    handle = chat.submit("ada", 0, [])
    print(f"status page: http://127.0.0.1:8000/{handle.id}", flush=True)
    for number in range(turns):
        handle.send("questions", f"Question {number}: is 1 < 2? ".ljust(2000, "."))
    handle.send("questions", None)
    print(f"answered {handle.result()} questions")


def run_cart(items_per_device: int = 25) -> None:
    handle = cart.submit("ada", 0, [])

    def shop(device: str) -> None:
        for number in range(items_per_device):
            handle.send("changes", {"action": "add", "item": f"{device}-{number}"})

    with ThreadPoolExecutor() as pool:
        list(pool.map(shop, DEVICES))
    while len(items := handle.get("cart")["items"]) < len(DEVICES) * items_per_device:
        time.sleep(0.1)
    handle.send("changes", {"action": "checkout"})
    print(f"checked out {len(items)} items")


def run_subscription(periods: int = 15) -> None:
    handle = subscription.submit("ada", "200ms", 0)
    while handle.get("paid") < periods:
        time.sleep(0.1)
    handle.signal("cancel")
    print(f"canceled after {handle.result()} periods")


def run_batch(count: int = 5000) -> None:
    print(f"converted {batch.submit('photos', count, 100).result()} items")


if __name__ == "__main__":
    examples = {"chat": run_chat, "cart": run_cart, "subscription": run_subscription, "batch": run_batch}
    if len(sys.argv) not in (2, 3) or sys.argv[1] not in examples:
        sys.exit(f"usage: demo.py {'|'.join(examples)} [SIZE]")
    examples[sys.argv[1]](*map(int, sys.argv[2:]))
