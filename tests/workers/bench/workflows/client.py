"""Runs workflows for each JSON request on standard input: `python -m bench.workflows.client MODULE`.

The module's function `run(number)`, which can be async, runs a workflow and returns its result, `number + 3`.
A request with `samples` returns latencies in milliseconds, and one with `seconds` workflows per second.
A request with `steps` calls `converse(steps)`, which can also be async, and verifies its checksum.
"""

import asyncio
import importlib
import inspect
import json
import os
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from types import ModuleType
from typing import Any

from .transcript import expected_checksum

# The start and the end of each workflow.
Periods = list[tuple[float, float]]


def check(number: int, result: int) -> None:
    if result != number + 3:
        raise ValueError(f"workflow {number} returned {result}")


async def repeat(run: Callable[[int], Any], lanes: int, is_done: Callable[[Periods], bool]) -> Periods:
    """Runs one workflow after another in each lane, which is a coroutine or a thread."""
    periods: Periods = []

    async def coroutine() -> None:
        while not is_done(periods):
            number, start = len(periods), time.perf_counter()
            check(number, await run(number))
            periods.append((start, time.perf_counter()))

    def thread(_: int) -> None:
        while not is_done(periods):
            number, start = len(periods), time.perf_counter()
            check(number, run(number))
            periods.append((start, time.perf_counter()))

    if inspect.iscoroutinefunction(run):
        await asyncio.gather(*(coroutine() for _ in range(lanes)))
    else:
        with ThreadPoolExecutor(lanes) as pool:
            list(pool.map(thread, range(lanes)))
    return periods


async def latencies(run: Callable[[int], Any], samples: int) -> list[float]:
    return [(end - start) * 1000 for start, end in await repeat(run, 1, lambda done: len(done) >= samples)]


async def throughput(run: Callable[[int], Any], concurrency: int, warm_up: float, seconds: float) -> float:
    opening = time.perf_counter() + warm_up
    closing = opening + seconds
    periods = await repeat(run, concurrency, lambda _: time.perf_counter() > closing)
    return sum(opening < end <= closing for _, end in periods) / seconds


async def transcript(converse: Callable[[int], Any], steps: int) -> None:
    is_async = inspect.iscoroutinefunction(converse)
    result = await (converse(steps) if is_async else asyncio.to_thread(converse, steps))
    if result != expected_checksum(steps):
        raise ValueError(f"the transcript of {steps} steps has the wrong checksum {result}")


async def respond(system: ModuleType, request: dict[str, Any]) -> object:
    if "steps" in request:
        await transcript(system.converse, **request)
        return None
    if "samples" in request:
        return await latencies(system.run, **request)
    return await throughput(system.run, **request)


async def main(system: ModuleType) -> None:
    # Libraries may log to standard output.
    with os.fdopen(os.dup(1), "w") as responses:
        os.dup2(2, 1)
        while line := await asyncio.to_thread(sys.stdin.readline):
            print(json.dumps(await respond(system, json.loads(line))), file=responses, flush=True)


if __name__ == "__main__":
    importlib.import_module("uvloop").run(main(importlib.import_module(sys.argv[1])))
