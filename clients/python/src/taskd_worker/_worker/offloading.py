"""Tracks the work that an attempt hands to other threads.

Python cannot stop a thread, and cancelling the `await` of a job does not stop the job. If the attempt ended
first, the job would overlap with the next holder of its locks. Executors have no common interface for
observing their jobs, so this module wraps the few functions through which all of them pass.
"""

from __future__ import annotations

import functools
import itertools
import queue
import sys
import threading
import weakref
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from types import FrameType
from typing import Any

from .origin import is_application
from .work import Hold, Work, current, owner, thread_owners

# The threads that these packages start run no code of an attempt, apart from jobs that are tracked here.
_SERVICES = frozenset(
    {"anyio", "asyncio", "concurrent", "logging", "multiprocessing", "taskd_worker"}
    | {"ddtrace", "opentelemetry", "psycopg_pool", "pymongo", "sentry_sdk", "tqdm"}
)

# These modules wrap `Thread.start`, so their caller is the one that starts the thread.
_WRAPPERS = ("sentry_sdk.integrations.threading", "opentelemetry.instrumentation.threading")

_QUEUE_GET = queue.Queue.get.__code__


class _Inherited(int):
    """A true value for `Thread.daemon` that differs from an explicit `daemon=True` when it is inherited."""


INHERITED_DAEMON: Any = _Inherited(1)


def install() -> None:
    """Starts tracking. This must precede the import of the application, which may create executors."""
    wrap(threading.Thread, "start", _start_thread)
    wrap(ThreadPoolExecutor, "submit", _submit)
    wrap(Future, "__init__", _create_future)
    wrap(queue.Queue, "get", _get)
    wrap(queue.Queue, "put", _put)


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
    work = None if module.partition(".")[0] in _SERVICES else current()
    if is_own := is_application(caller.f_globals):
        thread_owners[thread] = work
        if work:
            work.has_threads = True
    start(thread)
    if work:
        work.add(thread.is_alive, Hold.IF_STOPPED)
        if is_own and (not thread.daemon or thread.daemon is INHERITED_DAEMON):
            work.add(lambda: thread.is_alive() and not (work.has_returned and _is_idle(thread)), Hold.LIMITED)


class _Consumers(set[threading.Thread]):
    """The application's threads that read from a queue. They may form an executor without futures."""

    def are_busy(self) -> bool:
        return any(thread.is_alive() and not _is_idle(thread) for thread in self.copy())


def _get(get: Callable[..., Any], jobs: queue.Queue[Any], /, *args: Any, **kwargs: Any) -> Any:
    if (thread := threading.current_thread()) in thread_owners:
        consumers = vars(jobs).setdefault("_taskd_consumers", _Consumers())
        if thread not in consumers:
            consumers.difference_update([other for other in consumers.copy() if not other.is_alive()])
            consumers.add(thread)
    return get(jobs, *args, **kwargs)


def _put(put: Callable[..., None], jobs: queue.Queue[Any], /, *args: Any, **kwargs: Any) -> None:
    put(jobs, *args, **kwargs)
    if (consumers := getattr(jobs, "_taskd_consumers", None)) and (work := current()):
        work.add(consumers.are_busy, Hold.IF_STOPPED)


def _is_idle(thread: threading.Thread) -> bool:
    """Returns true if the thread is waiting for an empty queue, as a consumer does between jobs."""
    frame: FrameType | None = sys._current_frames().get(thread.ident or 0)
    caller = frame.f_back if frame and frame.f_code is threading.Condition.wait.__code__ else None
    return bool(caller and caller.f_code is _QUEUE_GET and caller.f_locals["self"].empty())


def _submit(submit: Callable[..., Any], executor: object, function: Any, /, *args: Any, **kwargs: Any) -> Any:
    work = current()
    # An `InterpreterPoolExecutor` pickles its function.
    if work and type(executor).__module__ != "concurrent.futures.interpreter":
        function = functools.partial(_run_for, work, function)
    # The executor's threads must not inherit the attempt, as they can since Python 3.14.
    future = _run_for(None, submit, executor, function, *args, **kwargs)
    if work:
        work.add(_while(future, _is_pending), Hold.ALWAYS)
    return future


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
        is_job = sys._getframe(2).f_code.co_name == "submit"
        work.add(_while(future, _is_pending), Hold.ALWAYS if is_job else Hold.IF_STOPPED)


def _is_pending(future: Future[Any]) -> bool:
    return not Future.done(future)


def _while(job: object, condition: Callable[[Any], object]) -> Callable[[], object]:
    """Returns a probe that does not keep the job's result in memory."""
    reference = weakref.ref(job)
    return lambda: (found := reference()) is not None and condition(found)


def _track_anyio(thread: threading.Thread, jobs: queue.Queue[Any]) -> None:
    """Tracks the queue from which one of AnyIO's threads takes its jobs."""
    numbers, finished = itertools.count(), 0

    def put(original: Callable[..., None], job: object, *args: Any, **kwargs: Any) -> None:
        original(job, *args, **kwargs)
        number = next(numbers)
        if job is not None and (work := current()):
            work.add(lambda: finished <= number and thread.is_alive(), Hold.ALWAYS)

    def task_done(original: Callable[[], None]) -> None:
        nonlocal finished
        finished += 1
        original()

    wrap(jobs, "put", put)
    wrap(jobs, "task_done", task_done)


@functools.cache
def _track_multiprocessing() -> None:
    def create_result(create: Callable[..., None], result: Any, pool: Any, *args: Any, **kwargs: Any) -> None:
        create(result, pool, *args, **kwargs)
        if work := current():
            job, unfinished, workers = result._job, pool._cache, pool._pool
            # A terminated pool never completes its results, but its threads finish their current jobs.
            work.add(lambda: job in unfinished and any(each.is_alive() for each in workers[:]), Hold.ALWAYS)

    module = sys.modules["multiprocessing.pool"]
    wrap(module.ApplyResult, "__init__", create_result)
    wrap(module.IMapIterator, "__init__", create_result)
