"""The handlers of `logs.test.mjs`. The test opens a gate by creating a file in the working directory."""

import logging
import time
from pathlib import Path

from taskd_worker import App, Flow, context

app = App("shop", edition="0.7")
log = logging.getLogger("shop")


def wait_for(gate: str) -> None:
    while not Path(f"{context().id}-{gate}").exists():
        time.sleep(0.02)


@app.task(retries=1, retry_backoff=0.1)
def export() -> str:
    if context().attempt > 1:
        print("wrote 12 files")
        return "orders.tar"
    wait_for("start")
    log.warning("reading orders of <img src=x onerror=alert(1)> Ltd.")
    wait_for("continue")
    print("\x1b]0;title\x07compressing 1,204 orders")
    wait_for("fail")
    raise OSError("the disk is full")


@app.task
def count(lines: int) -> None:
    for number in range(lines):
        print(f"line {number} {'x' * 400}")


@app.task
def flood() -> None:
    print("before the flood")
    wait_for("start")
    count(10_000)


@app.workflow
def report(flow: Flow) -> None:
    flow.run("silent", count.step(0))
    flow.run("talkative", count.step(2))
