"""Runs a scenario, and prints its figures as JSON: `python -m bench.values.client MODULE SCENARIO NUMBER...`.

MODULE has `submit(task, argument)`, which returns a handle, and `result(handle)`.
"""

import base64
import importlib
import json
import os
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from types import ModuleType

ARGUMENT_BYTES = 5_000_000
# The room in a value of 32 MiB for the rest of the payload.
ENVELOPE_BYTES = 1024
SMALL_TASKS_PER_S = 100
WARM_UP_TASKS = 4


def random_text(size: int) -> str:
    """Returns a text that compresses as little as an encoded attachment."""
    return base64.b64encode(os.urandom(size * 3 // 4 + 1))[:size].decode()


def verify(system: ModuleType, handle: object, expected: object) -> None:
    if system.result(handle) != expected:
        raise ValueError("a task has a wrong result")


def paced(call: Callable[[], None], per_s: float, seconds: float) -> list[float]:
    """Starts calls at a fixed rate. Returns the milliseconds from each planned start to the call's end."""

    def timed(due: float) -> float:
        call()
        return (time.perf_counter() - due) * 1000

    with ThreadPoolExecutor(32) as pool:
        start, futures = time.perf_counter(), []
        for number in range(round(per_s * seconds)):
            due = start + number / per_s
            time.sleep(max(0, due - time.perf_counter()))
            futures.append(pool.submit(timed, due))
        return [future.result() for future in futures]


def sizes(system: ModuleType, rounds: int, *sizes_mib: int) -> list[list[float]]:
    """Returns the milliseconds that `echo` takes for each size, in each round after the first."""
    texts = [random_text((size << 20) - ENVELOPE_BYTES) for size in sizes_mib]

    def timed(text: str) -> float:
        start = time.perf_counter()
        verify(system, system.submit("echo", text), text)
        return (time.perf_counter() - start) * 1000

    return [[timed(text) for text in texts] for _ in range(1 + rounds)][1:]


def throughput(system: ModuleType, tasks: int) -> float:
    text = random_text(ARGUMENT_BYTES)

    def tasks_per_s(count: int) -> float:
        start = time.perf_counter()
        for handle in [system.submit("length", text) for _ in range(count)]:
            verify(system, handle, len(text))
        return count / (time.perf_counter() - start)

    tasks_per_s(WARM_UP_TASKS)
    return tasks_per_s(tasks)


def backlog(system: ModuleType, tasks: int) -> None:
    text = random_text(ARGUMENT_BYTES)
    for _ in range(tasks):
        system.submit("length", text)


def small(system: ModuleType, seconds: int) -> list[float]:
    def call() -> None:
        verify(system, system.submit("increment", 1), 2)

    for _ in range(SMALL_TASKS_PER_S):
        call()
    return paced(call, SMALL_TASKS_PER_S, seconds)


def load(system: ModuleType, seconds: int, mb_per_s: int) -> float:
    """Prints an empty line when the load begins. Returns the rate that it has reached, in MB/s."""
    text = random_text(ARGUMENT_BYTES)

    def call() -> None:
        verify(system, system.submit("length", text), len(text))

    call()
    print(flush=True)
    start = time.perf_counter()
    count = len(paced(call, mb_per_s * 1e6 / ARGUMENT_BYTES, seconds))
    return count * ARGUMENT_BYTES / 1e6 / max(seconds, time.perf_counter() - start)


if __name__ == "__main__":
    module, scenario, *numbers = sys.argv[1:]
    print(json.dumps(globals()[scenario](importlib.import_module(module), *map(int, numbers))))
