"""Writes the records that `harness/records.py` reads."""

import os
import time
from collections.abc import Iterator
from pathlib import Path

from taskd_worker import context

BEAT_S = 0.02
# Only the first execution of a task runs for longer than this, so that retries finish quickly.
RETRY_MS_MAX = 200

RECORDS = Path(os.environ["SUITE_RECORDS"])
WORKER = os.environ.get("SUITE_WORKER", "client")
records = os.open(RECORDS, os.O_WRONLY | os.O_APPEND)


def record(event: str) -> None:
    attempt = context()
    line = f"\t{event} {attempt.id} {attempt.attempt} {WORKER} {os.getpid()} {time.monotonic_ns()}\n"
    os.write(records, line.encode())


def duration_s(ms: int, call: int = 0) -> float:
    return (RETRY_MS_MAX if ms > RETRY_MS_MAX and (call or count_call()) > 1 else ms) / 1000


def beats(ms: int, call: int = 0) -> Iterator[None]:
    """Records the start, and then a heartbeat for each iteration until the time has passed."""
    seconds = duration_s(ms, call)
    record("start")
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        yield
        record("beat")


def count_call() -> int:
    """Returns the number of this call of the task's handler, starting at 1.

    The attempt number can be higher, because it also counts assignments that never started.
    """
    number = 1
    while True:
        try:
            RECORDS.with_name(f"call-{context().id}-{number}").touch(exist_ok=False)
        except FileExistsError:
            number += 1
        else:
            return number


def finish(number: int) -> list[int]:
    record("end")
    return [number, context().attempt]
