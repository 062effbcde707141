"""Ends the process if application code does not return in time."""

from __future__ import annotations

import faulthandler
import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager

_STDERR = 2
_GRACE_SECONDS = 10


@contextmanager
def exit_after(seconds: float, message: str, code: int) -> Iterator[None]:
    """Limits the duration of a block. An exception would not suffice, because a loop can catch it."""

    def expire() -> None:
        os.write(_STDERR, f"{message}\n".encode())
        os._exit(code)

    timer = threading.Timer(seconds, expire)
    timer.daemon = True
    timer.start()
    # Native code that holds the GIL blocks the timer. This prints the stacks and exits with 1.
    faulthandler.dump_traceback_later(seconds + _GRACE_SECONDS, file=_STDERR, exit=True)
    try:
        yield
    finally:
        timer.cancel()
        faulthandler.cancel_dump_traceback_later()
