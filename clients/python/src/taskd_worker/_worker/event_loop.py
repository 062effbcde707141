"""Helpers for the event loop on which a handler process runs async handlers."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from .._log import logger
from .origin import is_application
from .work import Work, owner

_OFFLOAD_THREADS_MIN = 32


def create(concurrency: int) -> asyncio.AbstractEventLoop:
    loop = asyncio.new_event_loop()
    loop.set_default_executor(ThreadPoolExecutor(max(concurrency, _OFFLOAD_THREADS_MIN), "taskd-offload"))
    return loop


def run(loop: asyncio.AbstractEventLoop) -> None:
    """Runs the loop until it is stopped, or until a callback raises an exception that asyncio passes on."""
    try:
        loop.run_forever()
    except (SystemExit, KeyboardInterrupt):
        logger().exception("ignored an attempt to exit from a background task or callback")


def leftover(work: Work, earlier: Collection[asyncio.Task[Any]]) -> str | None:
    """Describes application code that the only attempt on the running loop has scheduled but not awaited."""
    for task in asyncio.all_tasks().difference(earlier):
        frame = getattr(task.get_coro(), "cr_frame", None)
        if frame and is_application(frame.f_globals):
            return f"the coroutine {frame.f_code.co_name}"
    for timer in getattr(asyncio.get_running_loop(), "_scheduled", ()):
        if not timer.cancelled() and timer._context.get(owner) is work:
            callback = getattr(timer._callback, "func", timer._callback)
            if namespace := getattr(callback, "__globals__", None):
                is_own = is_application(namespace)
            else:
                is_own = inspect.ismodule(getattr(callback, "__self__", None))
            if is_own:
                return "a timer"
    return None
