"""The tasks of `test_hints.py`."""

from marking import hold, is_released, mark
from taskd_worker import App, Flow

app = App("hints", edition="0.5")
record = app.task(mark)


@app.task(retries=1, retry_backoff="1h", retry_backoff_max="1h")
def ship(tag: str, holds: bool = False) -> None:
    """Fails until the tag is released, or with `holds` runs until then."""
    if holds:
        hold(tag)
    if not is_released(tag):
        raise ConnectionError("the carrier is down")
    mark(tag, "ship")


@app.workflow
def order(flow: Flow, tag: str, variant: str) -> None:
    if variant != "irreversible":
        flow.cleanup("undo", record.step(tag, "undo"), on="failure")
    flow.run("first", record.step(tag, "first"))
    if variant == "approved" and flow.signal("go") is None:
        raise ValueError("the signal has no value")
    flow.run("ship", ship.step(tag))
    flow.run("last", record.step(tag, "last"))
