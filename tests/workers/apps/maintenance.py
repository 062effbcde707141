"""The worker steps of `cargo xtask faults --parts jobs`, which write the same records as its commands."""

import os
import time

from taskd_worker import App, context

app = App("maintenance")


@app.task
def step(node: str, version: str) -> None:
    record(node, version, "start")
    time.sleep(0.2)
    record(node, version, "done")


def record(node: str, version: str, event: str) -> None:
    of = context().step
    assert of is not None
    with open(os.environ["SUITE_RECORDS"], "a", encoding="utf-8") as history:
        history.write(f"\t{of.run} {of.job} {of.name} {node} {version} {event}\n")
