"""Tasks that write the lines that `harness/output.py` expects. `output.mjs` defines the same tasks.

Each returns a list with the task, the attempt and the number of lines of every stream that it has completed.
"""

import asyncio
import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from recording import BEAT_S, count_call, record
from taskd_worker import App, Flow, Task, context

EDITION: Any = os.environ.get("SUITE_EDITION", "0.7") or None
FLOOD_TEXT = "flood ä€😀".ljust(1000, "x") + "\n"


def emit(number: int) -> None:
    line = f"{context().id}.{context().attempt} {number} ä€😀"
    context().write(f"{line}\n")
    print("log", line)


def conclude(count: int, failures: int) -> list[object]:
    emit(count)
    if count_call() <= failures:
        raise ValueError("try again")
    return [[context().id, context().attempt, count + 1]]


def recite(count: int, pause_ms: int, gate: str, failures: int) -> list[object]:
    """Writes `count` lines, is silent until the file `gate` exists, and writes one more line."""
    record("start")
    for number in range(count):
        emit(number)
        if pause_ms:
            time.sleep(pause_ms / 1000)
    while gate and not Path(gate).exists():
        time.sleep(BEAT_S)
    return conclude(count, failures)


async def recite_async(count: int, pause_ms: int, gate: str, failures: int) -> list[object]:
    for number in range(count):
        emit(number)
        await asyncio.sleep(pause_ms / 1000)
    while gate and not os.access(gate, os.F_OK):
        await asyncio.sleep(BEAT_S)
    return conclude(count, failures)


def murmur() -> None:
    print("log without a stream")


def flood(gate: str) -> int:
    """Prints and writes until the file `gate` exists, and returns the size of each output."""
    size = 0
    while not Path(gate).exists():
        for _ in range(100):
            print(FLOOD_TEXT, end="")
            context().write(FLOOD_TEXT)
        size += 100 * len(FLOOD_TEXT.encode())
    return size


def define(name: str) -> tuple[App, dict[str, Task[..., Any]]]:
    app = App(name, edition=EDITION, typed=False, request_timeout=60)
    handlers: list[Callable[..., Any]] = [recite, recite_async, murmur, flood]
    tasks: dict[str, Task[..., Any]] = {handler.__name__: app.task(handler) for handler in handlers}
    part = tasks["recite"].using(retries=10, retry_backoff="50ms")

    @app.workflow
    def chapter(flow: Flow, count: int, gate: str) -> list[object]:
        steps = [flow.start(side, part.step(count, 20, gate, 0)) for side in ("left", "right")]
        return [stream for result in flow.all(steps) for stream in result]

    @app.workflow
    def story(flow: Flow, count: int, gate: str) -> list[object]:
        return [
            *flow.run("opening", part.step(2, 0, "", 0)),
            *flow.run("chapter", chapter.step(count, gate)),
            *flow.run("ending", part.step(2, 0, "", 1)),
        ]

    return app, tasks | {"story": story}


app, _ = define(os.environ.get("SUITE_APP", "unused"))
