"""The app, and the shop's operations, which do not depend on an agent framework."""

import json
import os
from urllib.parse import quote
from urllib.request import Request, urlopen

from taskd_worker import App, AsyncFlow, SignalTimeout, context

BASE_URL = os.environ.get("OPENAI_BASE_URL", "http://127.0.0.1:8099/v1")
INSTRUCTIONS = "You support the customers of a shop. Look up their orders, and refund the lost ones."
TURNS_MAX = 100

app = App("support", edition="0.7")


def call_shop(method: str, resource: str, order: str) -> dict[str, str]:
    url = f"{BASE_URL}/shop/{resource}/{quote(order, safe='')}"
    # A step can be repeated after its effect, so a real shop must ignore a key that it has already seen.
    request = Request(url, method=method, headers={"Idempotency-Key": context().id})
    with urlopen(request, timeout=60) as response:
        result: dict[str, str] = json.load(response)
    return result


@app.task(retries=3)
def get_order(order: str) -> dict[str, str]:
    return call_shop("GET", "orders", order)


@app.task(retries=3)
def post_refund(order: str) -> dict[str, str]:
    return call_shop("POST", "refunds", order)


async def refund_if_approved(flow: AsyncFlow, call_id: str | None, order: str) -> dict[str, str]:
    """Waits for the signal `approve-CALL_ID`, without occupying a worker."""
    flow.publish("awaiting", call_id)
    try:
        is_approved = await flow.signal(f"approve-{call_id}", timeout="7d")
    except SignalTimeout:
        is_approved = False
    if is_approved is not True:
        return {"order": order, "status": "denied"}
    return await flow.run(f"refund-{call_id}", post_refund.step(order))
