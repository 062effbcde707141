"""A subscription that charges a customer once per period until they cancel it."""

from services import app, call
from taskd_worker import Flow

PERIODS_PER_RESTART = 12


@app.task(retries=10)
def charge(customer: str, period: int) -> None:
    call("charge", [customer, period])


@app.task(retries=10)
def confirm_cancellation(customer: str, periods: int) -> None:
    call("confirmation", [customer], periods)


@app.workflow
def subscription(flow: Flow, customer: str, interval: str, paid: int) -> int:
    """Runs until the signal `cancel`. Returns the number of paid periods."""
    cancellation = flow.start_signal("cancel")
    for _ in range(PERIODS_PER_RESTART):
        flow.run(f"charge-{paid}", charge.step(customer, paid))
        paid += 1
        flow.publish("paid", paid)
        # A cancellation that arrives before the renewal wins, even if no worker is running at the time.
        if flow.first([cancellation, flow.start_sleep(f"renewal-{paid}", interval)]) is cancellation:
            flow.run("confirm", confirm_cancellation.step(customer, paid))
            return paid
    flow.restart(customer, interval, paid)
