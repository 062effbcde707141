"""Runs an example as its users would: `python demo.py EXAMPLE [SIZE]`."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor

from cart import change_cart
from documents import load, store
from worker import batch, chat, crawl, review, subscription

DEVICES = ("phone", "tablet", "laptop", "watch")


def run_chat(turns: int = 200) -> None:
    handle = chat.submit("ada", 0, [])
    print(f"status page: http://127.0.0.1:8000/{handle.id}", flush=True)
    for number in range(turns):
        handle.send("questions", f"Question {number}: is 1 < 2? ".ljust(2000, "."))
    handle.send("questions", None)
    print(f"answered {handle.result()} questions")


def run_cart(items_per_device: int = 25) -> None:
    def shop(device: str) -> None:
        for number in range(items_per_device):
            change_cart("ada", {"action": "add", "item": f"{device}-{number}"})

    with ThreadPoolExecutor() as pool:
        list(pool.map(shop, DEVICES))
    items = change_cart("ada", {"action": "checkout"}).result()
    print(f"checked out {len(items)} items")


def run_subscription(periods: int = 15) -> None:
    handle = subscription.submit("ada", "200ms", 0)
    while handle.get("paid") < periods:
        time.sleep(0.1)
    handle.signal("cancel")
    print(f"canceled after {handle.result()} periods")


def run_batch(count: int = 5000) -> None:
    print(f"converted {batch.submit('photos', count, 100).result()} items")


def run_window(count: int = 500) -> None:
    print(f"fetched {crawl.submit('wiki', 0, count).result()} pages")


def run_documents(kib: int = 4096) -> None:
    redacted, words = review.submit(store("account 1234567 " * 64 * kib)).result()
    print(f"redacted {len(load(redacted))} bytes with {words} words")


if __name__ == "__main__":
    examples = {
        "chat": run_chat,
        "cart": run_cart,
        "subscription": run_subscription,
        "batch": run_batch,
        "window": run_window,
        "documents": run_documents,
    }
    if len(sys.argv) not in (2, 3) or sys.argv[1] not in examples:
        sys.exit(f"usage: demo.py {'|'.join(examples)} [SIZE]")
    examples[sys.argv[1]](*map(int, sys.argv[2:]))
