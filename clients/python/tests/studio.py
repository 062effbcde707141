"""Tasks with the options `slots` and `fifo`."""

import time
from pathlib import Path

from taskd_worker import App, Flow, context

app = App("studio")


@app.task(slots=3)
def render(gate: str) -> None:
    """Runs until the file exists."""
    while not (Path(gate).exists() or context().cancelled):
        time.sleep(0.01)


@app.task(fifo=True, retries=1)
def cut(name: str) -> None:
    with Path("order").open("a") as order:
        print(name, file=order)
    if name == "flaky" and context().attempt == 1:
        raise OSError


@app.task(fifo=True)
def mix(name: str) -> None:
    cut(name)


@app.workflow
def film(flow: Flow, gate: str) -> None:
    flow.run("render", render.using(slots=4, fifo=True).step(gate))
