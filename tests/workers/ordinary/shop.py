"""The tasks and workflows. Each effect is a line in the ledger."""

import itertools
import os
import time

from taskd_worker import App, Flow, Outbox, Retry, context

from . import ledger

DATABASE = os.environ["SUITE_DATABASE"]
TICK_S = 2
NAP_S = 2
# A few tasks fill this window.
WINDOW = 10

# A request outlasts the longest planned outage of ZooKeeper.
app = App("shop", request_timeout="90s")
outbox = Outbox(app, DATABASE, window=WINDOW)


@app.task
def perform(subject: str, event: str) -> str:
    ledger.record(subject, event)
    return event


@app.task
def charge(order: str) -> None:
    ledger.record(order, "charged")


@app.task
def hold(subject: str) -> str:
    ledger.hold(subject)
    return "end"


@app.task(queue="remote")
def render(subject: str) -> str:
    ledger.hold(subject)
    return "end"


@app.task(retries=1000, retry_backoff="1s", retry_backoff_max="1s")
def deliver(subject: str) -> str:
    if not ledger.is_released(subject):
        raise Retry("the carrier is closed")
    return perform(subject, "delivered")


@app.task(retries=1, retry_backoff="1d", retry_backoff_max="1d")
def call_back(subject: str, event: str, is_down: bool) -> str:
    ledger.record(subject, event)
    if is_down:
        raise Retry("the receiver is down")
    return event


@app.task
def announce(subject: str, event: str) -> str:
    return perform(subject, event)


@app.task
def remind(subject: str, due: float) -> str:
    return perform(subject, "early" if time.time() < due else "reminded")


@app.task
def tick() -> None:
    origin = context().origin
    assert origin is not None
    ledger.record("worker-schedule", str(int(origin.tick.timestamp())))


app.schedule("tick", f"*/{TICK_S} * * * * *", tick.step(), misfire="all")


@app.workflow
def in_step(flow: Flow, subject: str) -> str:
    flow.run("first", perform.step(subject, "first"))
    flow.run("hold", hold.step(subject))
    return flow.run("last", perform.step(subject, "last"))


@app.workflow
def asleep(flow: Flow, subject: str) -> str:
    """Sleeps repeatedly, because the length of an operation is unknown."""
    flow.run("first", perform.step(subject, "first"))
    for nap in itertools.count():
        begun = flow.value(f"begun-{nap}", time.time)
        flow.sleep(f"nap-{nap}", NAP_S)
        # The leader's clock has a resolution of a millisecond.
        if flow.value(f"woken-{nap}", time.time) < begun + NAP_S - 0.01:
            return "early"
        if flow.value(f"released-{nap}", lambda: ledger.is_released(subject)):
            break
    return flow.run("last", perform.step(subject, "last"))


@app.workflow
def waiting(flow: Flow, subject: str) -> str:
    flow.run("first", perform.step(subject, "first"))
    return flow.run("last", perform.step(subject, flow.signal("continue")))


@app.workflow
def conversation(flow: Flow, subject: str, received: int) -> int:
    """Records two messages between restarts, until it receives None. Returns the number of messages."""
    for _ in range(2):
        flow.publish("received", received)
        if (text := flow.receive(f"message-{received}", "inbox")) is None:
            return received
        flow.run(f"record-{received}", perform.step(subject, text))
        received += 1
        # The remaining messages are unread during the operation, and then pass through restarts.
        if text == "pause":
            flow.signal("continue")
    flow.restart(subject, received)


@app.workflow
def suspended(flow: Flow, subject: str) -> str:
    flow.run("first", perform.step(subject, "first"))
    if not ledger.is_released(subject):
        raise RuntimeError("a bug that the release fixes")
    return flow.run("last", perform.step(subject, "last"))
