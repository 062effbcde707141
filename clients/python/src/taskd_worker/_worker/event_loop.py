"""Helpers for the event loop on which a handler process runs async handlers."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from typing import Any

from .._log import logger
from .offloading import LoopExecutor, wrap
from .origin import is_application, is_service, requester
from .work import Hold, current, weak_probe

_OFFLOAD_THREADS_MIN = 32


def create(concurrency: int) -> asyncio.AbstractEventLoop:
    loop = asyncio.new_event_loop()
    loop.set_default_executor(LoopExecutor(max(concurrency, _OFFLOAD_THREADS_MIN), "taskd-offload"))
    wrap(loop, "create_task", _create_task)
    wrap(loop, "call_later", _create_timer)
    wrap(loop, "call_at", _create_timer)
    return loop


def run(loop: asyncio.AbstractEventLoop) -> None:
    """Runs the loop until it is stopped, or until a callback raises an exception that asyncio passes on."""
    try:
        loop.run_forever()
    except (SystemExit, KeyboardInterrupt):
        logger().exception("ignored an attempt to exit from a background task or callback")


def _create_task(create: Callable[..., Any], /, coro: Any, **options: Any) -> Any:
    task = create(coro, **options)
    if work := current():
        frame = getattr(coro, "cr_frame", None)
        if (frame and not is_service(frame.f_globals)) or not is_service(requester()):
            # `gather` abandons its other members if one fails, and the handler may catch that error.
            hold = Hold.BOUNDED if _is_gathering() and is_application(requester()) else Hold.IF_FAILED
            name = f"the coroutine {frame.f_code.co_name}" if frame else "a coroutine"
            work.add(weak_probe(task, lambda task: not task.done()), hold, name)
    return task


def _is_gathering() -> bool:
    frame = sys._getframe(3)
    while frame.f_back and frame.f_back.f_globals is vars(asyncio.tasks):
        frame = frame.f_back
    return frame.f_code.co_name == "gather"


def _create_timer(create: Callable[..., Any], /, *args: Any, **options: Any) -> Any:
    if len(args) < 2 or not (work := current()) or not is_application(sys._getframe(2).f_globals):
        return create(*args, **options)
    when, callback, *arguments = args
    has_fired = False

    def fire() -> None:
        nonlocal has_fired
        try:
            callback(*arguments)
        finally:
            has_fired = True

    timer = create(when, fire, **options)
    work.add(lambda: not has_fired and not timer.cancelled(), Hold.IF_FAILED, "a timer")
    return timer
