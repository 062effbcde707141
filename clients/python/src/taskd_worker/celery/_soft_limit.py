"""Raises an exception in the main thread when a soft time limit expires."""

from __future__ import annotations

import _thread
import signal
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import NoReturn

# Celery uses SIGUSR1, which stops handlers in this worker. Applications use SIGALRM for their own timeouts.
_SIGNAL = signal.SIGVTALRM

# The signal is repeated until it has raised the exception.
_REPEAT_SECONDS = 0.01

_REPORTING_MODULES = frozenset({"taskd_worker._worker.channel", "taskd_worker._worker.journal"})


@contextmanager
def soft_limit(seconds: float, expire: Callable[[], NoReturn]) -> Iterator[None]:
    is_armed, finished, main = True, threading.Lock(), threading.get_ident()

    def on_signal(_: int, frame: FrameType | None) -> None:
        nonlocal is_armed
        if is_armed and not _is_reporting(frame):
            is_armed = False
            expire()

    def watch() -> None:
        timeout = seconds
        while not finished.acquire(timeout=timeout) and is_armed:
            signal.pthread_kill(main, _SIGNAL)
            timeout = _REPEAT_SECONDS

    signal.signal(_SIGNAL, on_signal)
    finished.acquire()
    # The worker would count a `threading.Thread` as work that the task has left running.
    _thread.start_new_thread(watch, ())
    try:
        yield
    finally:
        is_armed = False
        finished.release()


def _is_reporting(frame: FrameType | None) -> bool:
    """Returns true during a message to the supervisor, which an exception would leave incomplete."""
    callers = (each.f_globals.get("__name__") for each, _ in traceback.walk_stack(frame))
    return frame is not None and not _REPORTING_MODULES.isdisjoint(callers)
