"""The app that the tests run, both in a worker and in test mode."""

import asyncio
import os
import time
from collections.abc import Iterator
from contextvars import ContextVar
from pathlib import Path
from typing import Any

from taskd_worker import App, Context, Fail, Retry, context

app = App("shop")
started_on: list[asyncio.AbstractEventLoop] = []
hooked: ContextVar[str] = ContextVar("hooked")


class Declined(Exception):
    pass


@app.on_startup
async def remember_loop() -> None:
    started_on.append(asyncio.get_running_loop())


@app.around_task
def mark(context: Context) -> Iterator[None]:
    hooked.set(context.id)
    yield


@app.task
def echo(*args: Any, **kwargs: Any) -> Any:
    return [args, kwargs]


@app.task
def add(a: int, b: int) -> int:
    return a + b


@app.task
async def total(values: list[int], offset: int = 0) -> int:
    await asyncio.sleep(0)
    return sum(values) + offset


@app.task
async def hooks_ran() -> bool:
    return started_on[-1] is asyncio.get_running_loop() and hooked.get() == context().id


# The backoff exceeds the timeouts of the tests, so `after` must replace it.
@app.task(retries=2, retry_backoff="5m")
def flaky(failures: int) -> Any:
    attempt = context()
    attempt.save_checkpoint([*(attempt.checkpoint or []), [attempt.attempt, attempt.retries_left]])
    if attempt.attempt <= failures:
        raise Retry("busy", after="1ms")
    return attempt.checkpoint


@app.task(retries=1, retry_backoff="1ms")
def misbehave(how: str) -> Any:
    if how == "raise":
        raise Declined("no funds \ud83d" + "é" * 5000)
    if how == "fail":
        raise Fail("card stolen")
    if how == "exit":
        raise SystemExit(3)
    return [map(print, "ab")] if how == "lazy" else "x" * (32 << 20)


@app.task(unique="item-{item}", debounce="1h")
def reindex(item: int, revision: int) -> int:
    return revision


@app.task
def trace(depth: int) -> Any:
    return [context().traceparent, trace.submit(depth - 1).id if depth else None]


@app.task
def wait_for_cancellation() -> None:
    context().progress(40.5, "copying\nfiles")
    while not context().cancelled:
        time.sleep(0.01)


@app.task
async def offload(path: str) -> None:
    def work() -> None:
        context().progress(message="working")
        while not context().cancelled:
            time.sleep(0.01)
        time.sleep(0.2)
        Path(path).write_text(str(os.getpid()))

    await asyncio.to_thread(work)


@app.task(stop_grace="300ms")
async def spawn() -> None:
    process = await asyncio.create_subprocess_exec("sleep", "600")
    context().progress(message=str(process.pid))
    await process.wait()


@app.task
def wait_for_file(path: str) -> int:
    while not os.path.exists(path):
        time.sleep(0.01)
    return context().attempt


app.schedule("new_year", "0 0 1 1 *", add.step(1, 2), tz="Europe/Berlin", overlap="forbid")
