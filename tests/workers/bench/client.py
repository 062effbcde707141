"""Runs the scenarios against one system: `python -m bench.client MODULE BACKLOG [TASKS SAMPLES]`.

Prints an empty line when the backlog is stored and the workers must start, and then the figures as JSON.
Without TASKS and SAMPLES, it measures only the backlog.
"""

import asyncio
import importlib
import inspect
import json
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from types import ModuleType

POLL_S = 0.01
# The time for which the number of results may stay the same.
STALL_S = 60
SUBMITTERS = 32


def wait_for_results(system: ModuleType, wanted: int) -> tuple[int, float]:
    """Returns the number of stored results, and the time at which it had reached `wanted`."""
    previous, deadline = -1, 0.0
    while (count := system.stored()) < wanted:
        if count > previous:
            previous, deadline = count, time.monotonic() + STALL_S
        if time.monotonic() > deadline:
            raise TimeoutError(f"only {count} of {wanted} results were stored")
        time.sleep(POLL_S)
    return count, time.perf_counter()


async def verify(system: ModuleType, handles: list[object]) -> None:
    for number in range(0, len(handles), max(1, len(handles) // 20)):
        if await system.result(handles[number]) != number + 1:
            raise ValueError(f"task {number} has a wrong result")


async def submit_concurrently(system: ModuleType, pool: ThreadPoolExecutor, count: int) -> list[object]:
    """Each submitter takes the next number when its previous task is stored."""
    handles: list[object] = [None] * count
    numbers = iter(range(count))

    def in_thread() -> None:
        for number in numbers:
            handles[number] = system.send(number)

    async def in_task() -> None:
        for number in numbers:
            handles[number] = await system.send(number)

    is_async, loop = inspect.iscoroutinefunction(system.send), asyncio.get_running_loop()
    await asyncio.gather(
        *(in_task() if is_async else loop.run_in_executor(pool, in_thread) for _ in range(SUBMITTERS))
    )
    return handles


async def measure_concurrent(system: ModuleType, count: int) -> float:
    """Returns the tasks per second from the first submission to the last stored result."""
    # The warm-up starts the threads and opens their connections.
    before, warm_up = system.stored(), max(count // 10, 4 * SUBMITTERS)
    with ThreadPoolExecutor(SUBMITTERS) as pool:
        handles = await submit_concurrently(system, pool, warm_up)
        wait_for_results(system, before + warm_up)
        del handles

        start = time.perf_counter()
        handles = await submit_concurrently(system, pool, count)
        rate = count / (wait_for_results(system, before + warm_up + count)[1] - start)
        await verify(system, handles)
    return rate


async def measure(system: ModuleType, backlog: int, tasks: int = 0, samples: int = 0) -> dict[str, float]:
    if hasattr(system, "submit_many"):
        handles = system.submit_many(backlog)
    else:
        handles = [await system.submit(number) for number in range(backlog)]
    print(flush=True)
    # The first tenth covers the startup of the workers.
    first, start = wait_for_results(system, backlog // 10)
    _, end = wait_for_results(system, backlog)
    drain = (backlog - first) / (end - start)
    await verify(system, handles)
    del handles
    if not tasks:
        return {"drain": drain}

    # A backlog that was submitted in batches has not warmed up single submissions.
    warm_up = tasks // 10
    handles = [await system.submit(number) for number in range(warm_up)]
    wait_for_results(system, backlog + warm_up)
    del handles

    start = time.perf_counter()
    handles = [await system.submit(number) for number in range(tasks)]
    one_by_one = tasks / (wait_for_results(system, backlog + warm_up + tasks)[1] - start)
    await verify(system, handles)
    del handles

    latencies_ms = []
    for number in range(samples):
        start = time.perf_counter()
        if await system.result(await system.submit(number)) != number + 1:
            raise ValueError(f"task {number} has a wrong result")
        latencies_ms.append((time.perf_counter() - start) * 1000)
    percentiles = statistics.quantiles(latencies_ms, n=100, method="inclusive")
    figures = {"one_by_one": one_by_one, "drain": drain, "p50": percentiles[49], "p99": percentiles[98]}
    if hasattr(system, "send"):
        figures["concurrent"] = await measure_concurrent(system, backlog)
    if hasattr(system, "check_steady_state"):
        system.check_steady_state()
    return figures


if __name__ == "__main__":
    # taskiq's workers also use this event loop. Celery and Dramatiq have only blocking clients.
    uvloop = importlib.import_module("uvloop")
    print(json.dumps(uvloop.run(measure(importlib.import_module(sys.argv[1]), *map(int, sys.argv[2:])))))
