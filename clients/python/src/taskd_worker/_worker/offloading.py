"""Tracks the work that an attempt hands to other threads and processes.

Python cannot stop a thread, and cancelling the `await` of a job does not stop the job. If the attempt ended
first, the job would overlap with the next holder of its locks. Executors have no common interface for
observing their jobs, so this module wraps the few functions through which all of them pass.
"""

from __future__ import annotations

import contextvars
import functools
import itertools
import logging
import math
import os
import queue
import subprocess
import sys
import threading
import traceback
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from multiprocessing.process import BaseProcess
from typing import Any

from . import scopes, subprocesses
from .origin import is_application, is_service, requester
from .work import Hold, Work, current, owner, service_threads, thread_owners, weak_probe

# These modules wrap `Thread.start`, so their caller is the one that starts the thread.
_WRAPPERS = (
    "sentry_sdk.integrations.threading",
    "opentelemetry.instrumentation.threading",
    "taskd_worker._replay.loop",
)

_SPAWN_FUNCTIONS = ("fork", "forkpty", "posix_spawn", "posix_spawnp")


class LoopExecutor(ThreadPoolExecutor):
    """The event loop's default executor, whose jobs are awaited even without a lock."""


class _Inherited(int):
    """A true value for `Thread.daemon` that differs from an explicit `daemon=True` when it is inherited."""


INHERITED_DAEMON: Any = _Inherited(1)


def install() -> None:
    """Starts tracking. This must precede the import of the application, which may create executors."""
    wrap(threading.Thread, "start", _start_thread)
    wrap(ThreadPoolExecutor, "submit", _submit)
    wrap(Future, "__init__", _create_future)
    wrap(Future, "add_done_callback", _add_callback)
    wrap(queue.Queue, "get", _get)
    wrap(queue.Queue, "put", _put)
    for kind in (queue.Queue, queue.LifoQueue, queue.PriorityQueue):
        wrap(kind, "_get", _take)
    wrap(subprocess.Popen, "__init__", _start_process)
    wrap(BaseProcess, "start", _start_process)
    wrap(os, "system", _system)
    for name in _SPAWN_FUNCTIONS:
        wrap(os, name, _spawn)
    for name in ("system", *_SPAWN_FUNCTIONS):
        # `pickle` looks up a function in its module, as for `pool.map(os.system, commands)`.
        getattr(os, name).__module__ = "os"


def wrap(target: object, name: str, wrapper: Callable[..., Any]) -> None:
    """Replaces a method with `wrapper`, which receives the original before the other arguments."""
    original = getattr(target, name)

    @functools.wraps(original)
    def call(*args: Any, **kwargs: Any) -> Any:
        return wrapper(original, *args, **kwargs)

    setattr(target, name, call)


def _start_thread(start: Callable[..., None], thread: threading.Thread) -> None:
    caller = sys._getframe(1)
    while caller.f_back and caller.f_globals.get("__name__") in (__name__, *_WRAPPERS):
        caller = caller.f_back
    module = str(caller.f_globals.get("__name__"))
    if module.startswith("multiprocessing.") and "multiprocessing.pool" in sys.modules:
        _track_multiprocessing()
    elif module.startswith("anyio.") and isinstance(jobs := getattr(thread, "queue", None), queue.Queue):
        _track_anyio(thread, jobs)
    if is_service(caller.f_globals) or any(
        frame.f_globals is vars(logging) for frame, _ in traceback.walk_stack(caller)
    ):
        start(thread)
        return
    work = thread_owners[thread] = current()
    hold = Hold.BOUNDED
    if thread.daemon and thread.daemon is not INHERITED_DAEMON:
        hold = Hold.IF_FAILED
        service_threads.add(thread)
    start(thread)
    if work:
        work.add(weak_probe(thread, threading.Thread.is_alive), hold, f"the thread {thread.name!r}")


def _note_spawn() -> Work | None:
    """Listing the process group is slow, so it is limited to attempts that have started a process."""
    if work := current():
        work.has_spawned = True
    return work


def _system(system: Callable[..., int], /, *args: Any, **kwargs: Any) -> int:
    _note_spawn()
    return system(*args, **kwargs)


def _spawn(spawn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    caller = sys._getframe(2).f_globals
    if caller is vars(subprocess) or is_service(caller):
        return spawn(*args, **kwargs)
    work, result = _note_spawn(), spawn(*args, **kwargs)
    if work and (pid := result[0] if isinstance(result, tuple) else result):
        work.add_subprocess(pid)
    return result


def _start_process(start: Callable[..., None], process: Any, /, *args: Any, **kwargs: Any) -> None:
    is_pool_worker = isinstance(process, BaseProcess) and is_service(sys._getframe(2).f_globals)
    # The worker itself runs `ps` on macOS.
    work = None if args and args[0] is subprocesses.PS_COMMAND else _note_spawn()
    try:
        start(process, *args, **kwargs)
    finally:
        # The handler can be interrupted when the process already exists.
        if work and not is_pool_worker and (pid := getattr(process, "pid", None)):
            work.add_subprocess(pid)


class _Consumers:
    """The background threads that read from a queue. They may form an executor without futures."""

    def __init__(self, jobs: queue.Queue[Any]) -> None:
        self._has_backlog = weak_probe(jobs, queue.Queue.qsize)
        self.taken = 0
        """The number of items that the consumers have taken."""
        self.items: dict[threading.Thread, int] = {}
        """The number of the item that each thread has taken, or -1 after it has requested the next one."""
        self.include_handlers = False
        """True if handlers read from the queue, which then contains results or connections, not jobs."""

    def have_items(self, first: int, end: float) -> bool:
        """Returns true if an item with a number in this range is queued for a consumer or in progress."""
        # A thread is given its number before its item leaves the queue, so this order misses no item.
        is_queued = self._has_backlog() and self.taken < end
        return any(
            (is_queued or first <= n < end) and each.is_alive() for each, n in self.items.copy().items()
        )


def _consumers(jobs: queue.Queue[Any]) -> _Consumers:
    attributes: dict[str, _Consumers] = vars(jobs)
    return attributes.get("_taskd_consumers") or attributes.setdefault("_taskd_consumers", _Consumers(jobs))


def _get(get: Callable[..., Any], jobs: queue.Queue[Any], /, *args: Any, **kwargs: Any) -> Any:
    if (thread := threading.current_thread()) in thread_owners:
        items = _consumers(jobs).items
        if thread not in items:
            for exited in [other for other in items.copy() if not other.is_alive()]:
                items.pop(exited, None)
        items[thread] = -1
    elif owner.get():
        _consumers(jobs).include_handlers = True
    return get(jobs, *args, **kwargs)


def _take(take: Callable[..., Any], jobs: queue.Queue[Any]) -> Any:
    if (thread := threading.current_thread()) in thread_owners:
        consumers = _consumers(jobs)
        consumers.items[thread] = consumers.taken
        consumers.taken += 1
    return take(jobs)


def _put(put: Callable[..., None], jobs: queue.Queue[Any], /, *args: Any, **kwargs: Any) -> None:
    if not (work := current()) or (consumers := _consumers(jobs)).include_handlers:
        put(jobs, *args, **kwargs)
        return
    first = consumers.taken
    put(jobs, *args, **kwargs)
    is_fifo = not isinstance(jobs, queue.LifoQueue | queue.PriorityQueue)
    end = queue.Queue.qsize(jobs) + consumers.taken if is_fifo else math.inf
    # A library's own queue is a buffer, such as for telemetry.
    hold = Hold.IF_LOCKED if is_application(requester()) else Hold.IF_FAILED
    work.add(functools.partial(consumers.have_items, first, end), hold, "the consumer of a queue")


def _submit(submit: Callable[..., Any], executor: object, function: Any, /, *args: Any, **kwargs: Any) -> Any:
    if not (work := current()):
        return _run_for(None, submit, executor, function, *args, **kwargs)
    is_own = is_application(requester()) or is_application(getattr(function, "__globals__", globals()))
    # An `InterpreterPoolExecutor` pickles its function.
    if type(executor).__module__ != "concurrent.futures.interpreter":
        function = functools.partial(_run_job, work, function)
    # The executor's threads must not inherit the attempt, as they can since Python 3.14.
    future = _run_for(None, submit, executor, function, *args, **kwargs)
    is_pending = weak_probe(future, _is_pending)
    if isinstance(executor, LoopExecutor):
        work.add(is_pending, Hold.ALWAYS)
    # If `sync_to_async` is the coroutine of an asyncio task, its caller is the worker's event loop.
    elif is_own or str(requester().get("__package__")).startswith("taskd_worker"):
        work.add(is_pending, Hold.IF_LOCKED)
    else:
        # A library can run a permanent service as a job.
        work.add(is_pending, Hold.BOUNDED)
    return future


def _run_job(work: Work, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    scopes.enter_executor_thread(work)
    return _run_for(work, function, *args, **kwargs)


def _run_for(work: Work | None, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    token = owner.set(work)
    try:
        return function(*args, **kwargs)
    finally:
        owner.reset(token)


def _create_future(create: Callable[..., None], future: Future[Any]) -> None:
    """Covers all other executors that return futures. A future can also represent an endless stream."""
    create(future)
    if work := current():
        if sys._getframe(2).f_code.co_name == "submit":
            hold = Hold.IF_LOCKED
        else:
            hold = Hold.BOUNDED if is_application(requester()) else Hold.IF_FAILED
        work.add(weak_probe(future, _is_pending), hold)


def _add_callback(add: Callable[..., None], future: Future[Any], fn: Callable[..., object]) -> None:
    """A callback runs in the executor's thread, when its future is already done."""
    if not (work := current()) or not is_application(sys._getframe(2).f_globals):
        add(future, fn)
        return
    has_returned = False

    def call(future: Future[Any]) -> None:
        nonlocal has_returned
        try:
            _run_for(work, fn, future)
        finally:
            has_returned = True

    add(future, call)
    is_unfinished = weak_probe(future, lambda _: not has_returned)
    work.add(is_unfinished, Hold.BOUNDED, "the callback of a future")


def _is_pending(future: Future[Any]) -> bool:
    return not Future.done(future)


def _track_anyio(thread: threading.Thread, jobs: queue.Queue[Any]) -> None:
    """Tracks the queue from which one of AnyIO's threads takes its jobs."""
    numbers, finished = itertools.count(), 0

    def put(original: Callable[..., None], job: object, *args: Any, **kwargs: Any) -> None:
        original(job, *args, **kwargs)
        number = next(numbers)
        if job is not None and (work := current()):
            work.add(lambda: finished <= number and thread.is_alive(), Hold.IF_LOCKED)

    def get(original: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        match job := original(*args, **kwargs):
            case (contextvars.Context() as variables, *_) if work := variables.get(owner):
                scopes.enter_executor_thread(work)
        return job

    def task_done(original: Callable[[], None]) -> None:
        nonlocal finished
        finished += 1
        original()

    wrap(jobs, "put", put)
    wrap(jobs, "get", get)
    wrap(jobs, "task_done", task_done)


@functools.cache
def _track_multiprocessing() -> None:
    def create_result(create: Callable[..., None], result: Any, pool: Any, *args: Any, **kwargs: Any) -> None:
        create(result, pool, *args, **kwargs)
        if work := current():
            job, unfinished, workers = result._job, pool._cache, pool._pool
            # A terminated pool never completes its results, but its threads finish their current jobs.
            work.add(
                lambda: job in unfinished and any(each.is_alive() for each in workers[:]), Hold.IF_LOCKED
            )

    module = sys.modules["multiprocessing.pool"]
    wrap(module.ApplyResult, "__init__", create_result)
    wrap(module.IMapIterator, "__init__", create_result)
