"""A batch that has more items than a workflow has steps, so each chunk is a child workflow."""

from services import app, call
from taskd_worker import Flow


@app.task(retries=3)
def convert(name: str, item: int) -> None:
    call("convert", [name, item])


@app.task(retries=3)
def announce(name: str, count: int) -> None:
    call("announcement", [name], count)


@app.workflow
def chunk(flow: Flow, name: str, start: int, stop: int) -> int:
    return len(flow.all(flow.start(f"item-{item}", convert.step(name, item)) for item in range(start, stop)))


@app.workflow
def batch(flow: Flow, name: str, count: int, chunk_size: int) -> int:
    """Converts the items from 0 to `count`. After a failure, `taskd task retry` resumes the batch."""
    children = [
        flow.start(f"chunk-{start}", chunk.step(name, start, min(start + chunk_size, count)))
        for start in range(0, count, chunk_size)
    ]
    converted = 0
    for child in children:
        converted += child.result()
        flow.publish("converted", converted)
    flow.run("announce", announce.step(name, converted))
    return converted
