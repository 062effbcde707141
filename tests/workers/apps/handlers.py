"""The Python handlers of the worker suites. `handlers.mjs` defines the same tasks."""

import asyncio
import contextlib
import ctypes
import os
import signal
import time
from collections.abc import Callable
from typing import Any

import features
import hazards
from recording import BEAT_S, beats, count_call, duration_s, finish, record
from taskd_worker import App, Fail, Interrupted, Retry, Task, context


class CardDeclined(Exception):
    pass


def work(number: int, ms: int, failures: int = 0) -> list[int] | None:
    """Checks for cancellation, unless the process pool interrupts it first."""
    call = count_call() if failures else 0
    try:
        for _ in beats(ms, call):
            time.sleep(BEAT_S)
            if context().cancelled:
                record("stop")
                return None
    except Interrupted:
        record("stop")
        raise
    if 0 < call <= failures:
        raise CardDeclined("try again")
    return finish(number)


async def sleep(number: int, ms: int) -> list[int]:
    """Is interrupted by a cancellation."""
    try:
        for _ in beats(ms):
            await asyncio.sleep(BEAT_S)
    # The process pool raises `Interrupted` if the event loop is slow to deliver the cancellation.
    except (asyncio.CancelledError, Interrupted):
        record("stop")
        raise
    return finish(number)


def persist(ms: int, pause: Callable[[], object]) -> None:
    """Writes the same records as `beats`, and ignores interruptions."""
    deadline, events = time.monotonic() + duration_s(ms), iter(["start"])
    while True:
        with contextlib.suppress(Interrupted):
            while True:
                record(next(events, "beat"))
                if time.monotonic() >= deadline:
                    return
                pause()


async def block(number: int, ms: int) -> list[int]:
    """Blocks the event loop."""
    persist(ms, lambda: time.sleep(BEAT_S))
    return finish(number)


def spin(number: int, ms: int) -> list[int]:
    def compute() -> None:
        until = time.monotonic() + BEAT_S
        while time.monotonic() < until:
            pass

    persist(ms, compute)
    return finish(number)


def freeze() -> None:
    """Blocks in native code and holds the interpreter lock, so that no other thread can run."""
    # Unlike `sleep`, a deadlock does not return to the interpreter after a signal.
    lock, mutex = ctypes.PyDLL(None).pthread_mutex_lock, ctypes.create_string_buffer(64)
    lock(mutex)
    with contextlib.suppress(Interrupted):
        record("start")
        lock(mutex)
    lock(mutex)


def crash() -> list[int]:
    record("start")
    if count_call() == 1:
        os.kill(os.getpid(), signal.SIGKILL)
    return finish(0)


def echo(*args: Any) -> list[Any]:
    return list(args)


async def add(first: int, second: int) -> int:
    return first + second


def repeat(text: str, count: int) -> str:
    return text * count


def nothing() -> None:
    pass


def describe() -> list[Any]:
    attempt = context()
    return [
        attempt.id,
        attempt.kind,
        attempt.attempt,
        attempt.retries_left,
        attempt.token,
        attempt.traceparent,
    ]


def describe_step(*args: Any) -> dict[str, Any]:
    attempt = context()
    step, origin = attempt.step, attempt.origin
    nominal = attempt.nominal_time
    return {
        "args": args,
        "step": step and [step.run, step.job, step.name, step.index],
        "origin": origin and [origin.schedule, round(origin.tick.timestamp() * 1000), origin.triggered],
        "nominal": nominal and [str(nominal.date), nominal.local_time.isoformat(), nominal.zone],
        "inputs": [[each.state, each.result, each.error and each.error.type] for each in attempt.inputs],
    }


def postpone(after: str) -> list[int]:
    record("start")
    if count_call() == 1:
        raise Retry("the bank is busy", after=after)
    return finish(0)


def reject(message: str) -> None:
    raise Fail(message)


def charge(text: str, count: int) -> None:
    authorize(text * count)


def authorize(message: str) -> None:
    raise CardDeclined(message)


def resume() -> Any:
    """Call 1 saves a checkpoint and is killed, call 2 extends it and fails, and call 3 returns it."""
    attempt, call = context(), count_call()
    record("start")
    if call == 1:
        attempt.save_checkpoint({"rows": [1]})
        attempt.progress(40, "row 1 of ä")
        time.sleep(600)
    if call == 2:
        attempt.save_checkpoint({"rows": [*attempt.checkpoint["rows"], 2]})
        raise CardDeclined("try again")
    return attempt.checkpoint


async def relay(name: str, task: str, args: list[Any]) -> Any:
    """Calls a task of another app."""
    handle = await define(name)[1][task].asubmit(*args)
    return await handle.aresult()


HANDLERS: list[Callable[..., Any]] = [work, sleep, block, spin, freeze, crash, echo, add, repeat, nothing]
HANDLERS += [describe, describe_step, postpone, reject, charge, resume, relay, *hazards.HANDLERS]


def define(name: str) -> tuple[App, dict[str, Task[..., Any]]]:
    options: dict[str, Any] = {"capture_logs": True} if "SUITE_CAPTURE_LOGS" in os.environ else {}
    defined = App(name, request_timeout=60, **options)
    return defined, {handler.__name__: defined.task(handler) for handler in HANDLERS} | features.define(
        defined
    )


app, _ = define(os.environ.get("SUITE_APP", "unused"))
