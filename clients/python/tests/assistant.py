"""An app with edition 0.7, whose tasks and values block until a file exists."""

import os
import time
from datetime import datetime
from pathlib import Path

from taskd_worker import App, AsyncFlow

app = App("assistant", edition="0.7")
starts: list[str] = []


@app.on_startup
def claim_device() -> None:
    if os.environ.get("ONE_DEVICE"):
        Path("device").touch(exist_ok=False)


@app.task
def block(path: str) -> None:
    Path(f"{path}.started").touch()
    while not Path(path).exists():
        time.sleep(0.01)


@app.task
def pad(size: int) -> str:
    return "x" * size


@app.workflow
async def approve(flow: AsyncFlow) -> int:
    flow.publish("waiting", True)
    await flow.signal("approval")
    return os.getpid()


@app.workflow
async def look_up(flow: AsyncFlow, path: str) -> None:
    await flow.value("slow", lambda: block(path))


@app.workflow
async def loop(flow: AsyncFlow, steps: int) -> int:
    """Returns the number of times that this process has started the function."""
    starts.append(flow.id)
    for number in range(steps):
        await flow.run(str(number), pad.step(500))
    return starts.count(flow.id)


@app.workflow
async def wake(flow: AsyncFlow, at: datetime) -> datetime:
    await flow.sleep("pause", at)
    return flow.now()
