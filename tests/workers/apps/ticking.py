"""A schedule that marks each tick with its time and its delay."""

import time

from marking import mark
from taskd_worker import App, context

app = App("clock", edition="0.5")


@app.task
def tick() -> None:
    origin = context().origin
    assert origin is not None
    due = round(origin.tick.timestamp())
    mark("clock", "tick", [due, time.time() - due])


app.schedule("tick", "*/2 * * * * *", tick.step())
