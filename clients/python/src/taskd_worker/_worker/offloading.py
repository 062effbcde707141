"""Tracks the work that an attempt hands to other threads.

Python cannot stop a thread, and cancelling the `await` of a job does not stop the job. If the attempt ended
first, the job would overlap with the next holder of its locks. Executors have no common interface for
observing their jobs, so this module wraps the few functions through which all of them pass.
"""

from __future__ import annotations

import contextvars
import functools
import itertools
import queue
import subprocess
import sys
import threading
import time
import weakref
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from . import scopes, stacks, subprocesses
from .origin import is_application, requester
from .work import Hold, Work, current, owner, thread_owners, weak_probe

# The threads that these packages start run no code of an attempt, apart from jobs that are tracked here.
_SERVICES = frozenset(
    {"anyio", "asyncio", "concurrent", "logging", "multiprocessing", "taskd_worker"}
    | {"ddtrace", "opentelemetry", "psycopg_pool", "pymongo", "sentry_sdk", "tqdm"}
)

# These modules wrap `Thread.start`, so their caller is the one that starts the thread.
_WRAPPERS = ("sentry_sdk.integrations.threading", "opentelemetry.instrumentation.threading")

# The time that a new thread or job has to reach its work, before it can be classified as a service.
_STARTUP_SECONDS = 1.0

# The application's threads that have taken an item from a queue, and have not requested the next one.
_consuming: weakref.WeakSet[threading.Thread] = weakref.WeakSet()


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
    wrap(subprocess.Popen, "__init__", _start_subprocess)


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
    if is_own := is_application(caller.f_globals) and not _has_library_class(thread):
        thread_owners[thread] = work
    start(thread)
    if not work:
        return
    name, settled_at = f"the thread {thread.name!r}", time.monotonic() + _STARTUP_SECONDS

    def hold_while(condition: Callable[[], bool], hold: Hold) -> None:
        work.add(lambda: thread.is_alive() and (not work.has_returned or condition()), hold, name)

    def is_service() -> bool:
        if stacks.is_idle(thread):
            return True
        return time.monotonic() >= settled_at and thread not in _consuming and stacks.is_endless(thread)

    work.add(thread.is_alive, Hold.LEFTOVER if is_own else Hold.IF_STOPPED, name)
    if not is_own:
        hold_while(lambda: stacks.runs_application(thread), Hold.LEFTOVER)
    elif not thread.daemon or thread.daemon is INHERITED_DAEMON:
        hold_while(lambda: not is_service(), Hold.ALWAYS)


def _has_library_class(thread: threading.Thread) -> bool:
    module = sys.modules.get(type(thread).__module__, threading)
    return module is not threading and not is_application(vars(module))


def _start_subprocess(start: Callable[..., None], process: Any, /, *args: Any, **kwargs: Any) -> None:
    start(process, *args, **kwargs)
    if (work := current()) and is_application(sys._getframe(2).f_globals):
        pid = process.pid
        work.add(lambda: subprocesses.is_member(pid), Hold.IF_FAILED, "a subprocess")


class _Consumers(set[threading.Thread]):
    """The application's threads that read from a queue. They may form an executor without futures."""

    put_at = drained_at = 0.0

    def have_items(self) -> bool:
        return self.drained_at <= self.put_at and self.are_busy()

    def are_busy(self, apart_from: threading.Thread | None = None) -> bool:
        return any(t is not apart_from and t.is_alive() and not stacks.is_idle(t) for t in self.copy())


def _get(get: Callable[..., Any], jobs: queue.Queue[Any], /, *args: Any, **kwargs: Any) -> Any:
    if (thread := threading.current_thread()) not in thread_owners:
        return get(jobs, *args, **kwargs)
    consumers = vars(jobs).setdefault("_taskd_consumers", _Consumers())
    if thread not in consumers:
        consumers.difference_update([other for other in consumers.copy() if not other.is_alive()])
        consumers.add(thread)
    _consuming.discard(thread)
    now = time.monotonic()
    try:
        item = get(jobs, *args, **kwargs)
    except queue.Empty:
        # A consumer that polls is never seen waiting for the queue.
        if not consumers.are_busy(apart_from=thread):
            consumers.drained_at = now
        raise
    _consuming.add(thread)
    return item


def _put(put: Callable[..., None], jobs: queue.Queue[Any], /, *args: Any, **kwargs: Any) -> None:
    put(jobs, *args, **kwargs)
    if (consumers := getattr(jobs, "_taskd_consumers", None)) and (work := current()):
        consumers.put_at = time.monotonic()
        work.add(consumers.have_items, Hold.IF_FAILED, "the consumer of a queue")


class _Job:
    """A function that a `ThreadPoolExecutor` runs for an attempt."""

    def __init__(self, work: Work) -> None:
        self._work = work
        self._start: tuple[threading.Thread, float] | None = None

    def run(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        scopes.enter_executor_thread(self._work)
        self._start = (threading.current_thread(), time.monotonic())
        return _run_for(self._work, function, *args, **kwargs)

    def may_run_application(self) -> bool:
        if not self._start or not self._work.has_returned:
            return True
        thread, started_at = self._start
        return time.monotonic() < started_at + _STARTUP_SECONDS or stacks.runs_application(thread)


def _submit(submit: Callable[..., Any], executor: object, function: Any, /, *args: Any, **kwargs: Any) -> Any:
    if not (work := current()):
        return _run_for(None, submit, executor, function, *args, **kwargs)
    job = _Job(work)
    # An `InterpreterPoolExecutor` pickles its function.
    if type(executor).__module__ != "concurrent.futures.interpreter":
        function = functools.partial(job.run, function)
    # The executor's threads must not inherit the attempt, as they can since Python 3.14.
    future = _run_for(None, submit, executor, function, *args, **kwargs)
    is_pending, caller = weak_probe(future, _is_pending), requester()
    # If `to_thread` is the coroutine of an asyncio task, its caller is the worker's event loop.
    if is_application(caller) or str(caller.get("__package__")).startswith("taskd_worker"):
        work.add(is_pending, Hold.ALWAYS)
    else:
        # A library can run a permanent service as a job.
        work.add(is_pending, Hold.IF_FAILED)
        work.add(lambda: is_pending() and job.may_run_application(), Hold.ALWAYS)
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
        work.add(weak_probe(future, _is_pending), Hold.ALWAYS if is_job else Hold.IF_STOPPED)


def _is_pending(future: Future[Any]) -> bool:
    return not Future.done(future)


def _track_anyio(thread: threading.Thread, jobs: queue.Queue[Any]) -> None:
    """Tracks the queue from which one of AnyIO's threads takes its jobs."""
    numbers, finished = itertools.count(), 0

    def put(original: Callable[..., None], job: object, *args: Any, **kwargs: Any) -> None:
        original(job, *args, **kwargs)
        number = next(numbers)
        if job is not None and (work := current()):
            work.add(lambda: finished <= number and thread.is_alive(), Hold.ALWAYS)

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
            work.add(lambda: job in unfinished and any(each.is_alive() for each in workers[:]), Hold.ALWAYS)

    module = sys.modules["multiprocessing.pool"]
    wrap(module.ApplyResult, "__init__", create_result)
    wrap(module.IMapIterator, "__init__", create_result)
