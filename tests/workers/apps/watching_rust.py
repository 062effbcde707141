"""Submits `rust.narrate`, and prints its ID and the events of its stream as JSON."""

import json

from taskd_worker import App

# No Python worker runs this app, so its function only declares the kind.
rust = App("rust", request_timeout=60)


@rust.task
def narrate(words: list[str]) -> None: ...


handle = narrate.submit(words=["grüß ", "😀"])
events = list(handle.stream(timeout=60))
text = "".join(event.text for event in events)
print(json.dumps({"task": str(handle.id), "text": text, "state": events[-1].state}))
