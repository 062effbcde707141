"""Tracks the work that an attempt hands to other threads.

Python cannot stop a thread, and cancelling the `await` of a job does not stop the job. If the attempt ended
first, the job would overlap with the next holder of its locks. Executors have no common interface for
observing their jobs, so this module wraps the few functions through which all of them pass.
"""

from __future__ import annotations

import enum
import functools
import itertools
import queue
import sys
import threading
import weakref
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import ContextVar
from types import FrameType
from typing import Any

from .._context import Context
from .origin import is_application

# The threads that these packages start run no code of an attempt, apart from jobs that are tracked here.
_SERVICES = frozenset(
    {"anyio", "asyncio", "concurrent", "logging", "multiprocessing", "taskd_worker"}
    | {"ddtrace", "opentelemetry", "psycopg_pool", "pymongo", "sentry_sdk", "tqdm"}
)

# These modules wrap `Thread.start`, so their caller is the one that starts the thread.
_WRAPPERS = ("sentry_sdk.integrations.threading", "opentelemetry.instrumentation.threading")

# Finished jobs are purged when this many have accumulated.
_PURGE_JOBS_MIN = 64


class Hold(enum.IntEnum):
    """The condition under which unfinished work delays the end of its attempt."""

    NEVER = 0
    IF_STOPPED = 1
    """Probably a service that never finishes, such as a daemon thread."""
    LIMITED = 2
    """Probably work, but it could also be such a service."""
    ALWAYS = 3
    """A job in an executor."""


class _Inherited(int):
    """A true value for `Thread.daemon` that differs from an explicit `daemon=True` when it is inherited."""


INHERITED_DAEMON: Any = _Inherited(1)


class Work:
    """An attempt in a handler process, with its unfinished jobs and threads."""

    def __init__(self, context: Context) -> None:
        self.context = context
        self.key = (context.id, context.attempt)
        self.has_threads = self.has_returned = self.has_ended = False
        self._probes: dict[Callable[[], object], Hold] = {}
        self._purge_at = _PURGE_JOBS_MIN

    def add(self, is_running: Callable[[], object], hold: Hold) -> None:
        self._probes[is_running] = hold
        if len(self._probes) >= self._purge_at:
            self.hold()
            self._purge_at = max(2 * len(self._probes), _PURGE_JOBS_MIN)

    def hold(self) -> Hold:
        """Returns the strongest hold of the unfinished work."""
        if not self._probes:
            return Hold.NEVER
        for is_running in self._probes.copy():
            if not is_running():
                self._probes.pop(is_running, None)
        return max(self._probes.copy().values(), default=Hold.NEVER)

    def remaining_thread(self) -> threading.Thread | None:
        """Returns a running thread that application code has started for this attempt."""
        if not self.has_threads:
            return None
        return next((thread for thread in threading.enumerate() if _owners.get(thread) is self), None)


owner: ContextVar[Work | None] = ContextVar("taskd_worker.work", default=None)

# A new thread does not inherit context variables.
_owners: weakref.WeakKeyDictionary[threading.Thread, Work] = weakref.WeakKeyDictionary()


def current() -> Work | None:
    """Returns the running attempt on whose behalf the caller runs."""
    work = owner.get() or _owners.get(threading.current_thread())
    return None if work is None or work.has_ended else work


def install() -> None:
    """Starts tracking. This must precede the import of the application, which may create executors."""
    wrap(threading.Thread, "start", _start_thread)
    wrap(ThreadPoolExecutor, "submit", _submit)
    wrap(Future, "__init__", _create_future)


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
    is_own = work is not None and is_application(caller.f_globals)
    if work and is_own:
        _owners[thread], work.has_threads = work, True
    start(thread)
    if work:
        work.add(thread.is_alive, Hold.IF_STOPPED)
        if is_own and (not thread.daemon or thread.daemon is INHERITED_DAEMON):
            work.add(lambda: thread.is_alive() and not (work.has_returned and _is_idle(thread)), Hold.LIMITED)


def _is_idle(thread: threading.Thread) -> bool:
    """Returns true if the thread is waiting for an empty queue, as a consumer does between jobs."""
    frame: FrameType | None = sys._current_frames().get(thread.ident or 0)
    caller = frame.f_back if frame and frame.f_code is threading.Condition.wait.__code__ else None
    return bool(caller and caller.f_code is queue.Queue.get.__code__ and caller.f_locals["self"].empty())


def _submit(submit: Callable[..., Any], executor: object, function: Any, /, *args: Any, **kwargs: Any) -> Any:
    work = current()
    # An `InterpreterPoolExecutor` pickles its function.
    if work and type(executor).__module__ != "concurrent.futures.interpreter":
        function = functools.partial(_run_for, work, function)
    # The executor's future and threads must not be attributed to the attempt as well.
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
        work.add(_while(future, _is_pending), Hold.IF_STOPPED)
        if sys._getframe(2).f_code.co_name == "submit":
            work.add(_while(future, _is_pending), Hold.ALWAYS)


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
