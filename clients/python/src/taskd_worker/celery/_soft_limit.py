"""Raises an exception in the main thread when a soft time limit expires."""

from __future__ import annotations

import _thread
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NoReturn

# Celery uses SIGUSR1, which stops handlers in this worker. Applications use SIGALRM for their own timeouts.
_SIGNAL = signal.SIGVTALRM


@contextmanager
def soft_limit(seconds: float, expire: Callable[[], NoReturn]) -> Iterator[None]:
    is_armed, finished, main = True, threading.Lock(), threading.get_ident()

    def on_signal(*_: object) -> None:
        if is_armed:
            expire()

    def watch() -> None:
        if not finished.acquire(timeout=seconds):
            signal.pthread_kill(main, _SIGNAL)

    signal.signal(_SIGNAL, on_signal)
    finished.acquire()
    # The worker would count a `threading.Thread` as work that the task has left running.
    _thread.start_new_thread(watch, ())
    try:
        yield
    finally:
        is_armed = False
        finished.release()
