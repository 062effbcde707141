"""The event loop of an async workflow function. It has no I/O, no threads and no clock of its own.

Invariant: the order of the callbacks depends only on the calls that the loop's owner makes.
"""

from __future__ import annotations

import asyncio
import contextvars
import functools
import logging
import math
import sys
import threading
import time
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple, NoReturn, Protocol

from .frames import entry_point, is_workflow_code

# A task that survives this many cancellations is closed.
_CANCELLATIONS_MAX = 8

# A loop that runs this many callbacks without becoming idle is polling for something that cannot arrive.
_CALLBACKS_MAX = 200_000

_THREAD_HINT = "make the code async, such as the tools of a framework, or move it into a step"

# The operations that a replay cannot repeat, and the methods of the loop that perform them.
_UNSUPPORTED = {
    "threads": "run_in_executor",
    "sockets": (
        "add_reader add_writer connect_accepted_socket create_connection create_datagram_endpoint "
        "create_server create_unix_connection create_unix_server getaddrinfo getnameinfo sendfile "
        "sock_accept sock_connect sock_recv sock_recv_into sock_recvfrom sock_recvfrom_into sock_sendall "
        "sock_sendfile sock_sendto start_tls"
    ),
    "subprocesses or pipes": "connect_read_pipe connect_write_pipe subprocess_exec subprocess_shell",
    "signal handlers": "add_signal_handler",
}

_BUSY = (
    "the workflow function never waits, so it cannot receive an outcome: await an event or a task instead of "
    "polling with asyncio.sleep(0)"
)

_UNORDERED = (
    "asyncio.as_completed() starts coroutines in an order that cannot be replayed: pass it tasks, as in "
    "as_completed(map(asyncio.create_task, coroutines))"
)

_Variables = Mapping[contextvars.ContextVar[Any], Any]

# The variables of the attempt in which a context has last run.
_inherited: contextvars.ContextVar[_Variables] = contextvars.ContextVar("taskd_worker.inherited")

_MISSING = object()


class Owner(Protocol):
    def abort(self, error: Exception) -> NoReturn: ...
    def invalidate(self, error: Exception) -> None: ...


class Timer(NamedTuple):
    handle: asyncio.TimerHandle
    context: contextvars.Context


class Task(asyncio.Task[Any]):
    """A task that has the same hash in every replay, because `asyncio.wait` returns sets of tasks."""

    def __init__(self, number: int, coroutine: Any, **options: Any) -> None:
        self._number = number
        self.is_read = False
        """True if other code has requested the result."""
        super().__init__(coroutine, **options)

    def __hash__(self) -> int:
        return self._number

    def __await__(self) -> Any:
        result = yield from super().__await__()
        self.is_read = True
        return result

    def result(self) -> Any:
        self.is_read = True
        return super().result()

    def unretrieved_error(self) -> Exception | None:
        # Unlike `exception()`, this does not count as retrieving it.
        return self._exception if self._log_traceback and isinstance(self._exception, Exception) else None


class Loop(asyncio.BaseEventLoop):
    def __init__(self, owner: Owner, seed: int) -> None:
        super().__init__()
        self.set_debug(False)
        self.tasks: dict[Task, None] = {}
        """The unfinished tasks, in the order of their creation."""
        self.timers: list[Timer] = []
        """The new timers. The owner removes them, and passes them to `fire` when they are due."""
        self.failed: list[Task] = []
        """The tasks that have raised an exception, which may not have been retrieved."""
        self._owner = owner
        self._number = seed
        self._now = 0.0
        self._callbacks: deque[tuple[asyncio.Handle, contextvars.Context]] = deque()
        self._variables: _Variables = {}
        self.is_abandoned = self._is_closing = False
        _guard_threads()

    def __del__(self, *_: object) -> None:
        pass

    @contextmanager
    def running(self) -> Iterator[None]:
        """Makes this the running loop. Its tasks inherit the current values of the context variables."""
        self._variables, hooks = contextvars.copy_context(), sys.get_asyncgen_hooks()
        sys.set_asyncgen_hooks(None, self._finalize)
        try:
            with switched_to(self):
                yield
        finally:
            sys.set_asyncgen_hooks(*hooks)

    @entry_point
    def run_callbacks(self, is_stopped: Callable[[], bool]) -> None:
        """Runs until the loop is idle or stopped."""
        for _ in range(_CALLBACKS_MAX):
            if not self._callbacks or is_stopped():
                return
            handle, context = self._callbacks.popleft()
            if not handle.cancelled():
                if context.get(_inherited) is not self._variables:
                    context.run(self._inherit)
                handle._run()
        self._owner.invalidate(RuntimeError(_BUSY))

    def advance(self, seconds: float) -> None:
        self._now = max(self._now, seconds)

    def fire(self, timer: Timer) -> None:
        self.advance(timer.handle.when())
        self._callbacks.append(timer)

    def abandon(self, seconds: float) -> None:
        """Ends all tasks now, because the garbage collector would run their `finally` blocks at any time."""
        deadline = time.monotonic() + seconds
        self.is_abandoned = True
        with self.running():
            for _ in range(_CANCELLATIONS_MAX if self.tasks else 0):
                for task in self.tasks:
                    task.cancel()
                with suppress(SystemExit):
                    self.run_callbacks(lambda: time.monotonic() >= deadline)
            self._is_closing = True
            for task in list(self.tasks):
                _close(task.get_coro())
        self.tasks.clear()
        self._callbacks.clear()
        self.failed, self.timers, self._variables = [], [], {}

    def time(self) -> float:
        return self._now

    def is_running(self) -> bool:
        return asyncio._get_running_loop() is self

    def create_future(self) -> asyncio.Future[Any]:
        if self._is_closing:
            # Unlike a plain exception, this also ends a loop that catches every exception.
            self._owner.abort(RuntimeError("the workflow function has been discarded"))
        return super().create_future()

    def create_task(self, coro: Any, **options: Any) -> Task:  # type: ignore[override, unused-ignore]
        *helpers, caller = _requesters()
        # The garbage collector can finalize an object of any task here, such as an HTTP client.
        if caller == "__del__":
            coro.close()
            raise RuntimeError("a finalizer cannot create a task in a workflow")
        # The order does not matter for the methods of the flow.
        if (
            "as_completed" in helpers
            and (frame := getattr(coro, "cr_frame", None))
            and is_workflow_code(frame)
        ):
            self._owner.abort(RuntimeError(_UNORDERED))
        self._number += 1
        return self._add(Task(self._number, coro, loop=self, **options))

    def call_soon(self, callback: Any, *args: Any, context: Any = None) -> asyncio.Handle:  # type: ignore[override]
        context = contextvars.copy_context() if context is None else context
        handle = asyncio.Handle(callback, args, self, context)
        if self.is_running():
            self._callbacks.append((handle, context))
        else:
            message = f"another thread or event loop has woken the workflow function: {_THREAD_HINT}"
            self._owner.invalidate(RuntimeError(message))
        return handle

    call_soon_threadsafe = call_soon  # type: ignore[assignment]

    def call_at(self, when: float, callback: Any, *args: Any, context: Any = None) -> asyncio.TimerHandle:  # type: ignore[override]
        context = contextvars.copy_context() if context is None else context
        timer = Timer(asyncio.TimerHandle(when, callback, args, self, context), context)
        if when <= self._now:
            self._callbacks.append(timer)
        elif when < math.inf:
            self.timers.append(timer)
        return timer.handle

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        # Any other exception, such as that of a suspension, only unwinds the function.
        if not self.is_abandoned and isinstance(error := context.get("exception"), Exception):
            logging.getLogger("asyncio").error("%s", context.get("message"), exc_info=error)

    def reject(self, subject: str) -> NoReturn:
        hint = _THREAD_HINT if subject == "threads" else "move the code into a step"
        self._owner.abort(RuntimeError(f"a workflow cannot use {subject}, because it is replayed: {hint}"))

    def _inherit(self) -> None:
        """Replaces the variables of an earlier attempt, such as its span, unless the function set them."""
        earlier = _inherited.get({})
        for variable, value in self._variables.items():
            if variable.get(_MISSING) is earlier.get(variable, _MISSING):
                variable.set(value)
        _inherited.set(self._variables)

    def _finalize(self, generator: AsyncGenerator[Any, Any]) -> None:
        # The garbage collector can call this at any time, which must not renumber the other tasks.
        if self.is_running():
            self._add(Task(0, generator.aclose(), loop=self))

    def _add(self, task: Task) -> Task:
        self.tasks[task] = None
        task.add_done_callback(self._remove)
        return task

    def _remove(self, task: Task) -> None:
        self.tasks.pop(task, None)
        if task.unretrieved_error():
            self.failed.append(task)


@contextmanager
def switched_to(loop: Loop | None) -> Iterator[None]:
    """Replaces the running loop of this thread. In test mode, a replay can run inside a task."""
    outer = asyncio._get_running_loop()
    task = asyncio.current_task(outer) if outer else None
    if outer and task:
        asyncio._leave_task(outer, task)
    asyncio._set_running_loop(loop)
    try:
        yield
    finally:
        asyncio._set_running_loop(outer)
        if outer and task:
            asyncio._enter_task(outer, task)


@entry_point
def _close(coroutine: Any) -> None:
    with suppress(BaseException):
        coroutine.close()


def _requesters() -> Iterator[str]:
    """Yields the functions of asyncio that are calling `create_task`, and then their caller."""
    frame = sys._getframe(2)
    while frame.f_globals is vars(asyncio.tasks) and frame.f_back:
        yield frame.f_code.co_name
        frame = frame.f_back
    yield frame.f_code.co_name


def _rejecting(subject: str) -> Callable[..., NoReturn]:
    return lambda loop, *args, **kwargs: loop.reject(subject)


for _subject, _methods in _UNSUPPORTED.items():
    for _method in _methods.split():
        setattr(Loop, _method, _rejecting(_subject))


@functools.cache
def _guard_threads() -> None:
    """Rejects a thread before it starts, so that the error does not depend on when it finishes."""
    original = threading.Thread.start

    @functools.wraps(original)
    def start(self: threading.Thread) -> None:
        # Libraries start daemon threads on demand, such as for telemetry. Those of AnyIO run jobs.
        is_service = self.daemon is True and not type(self).__module__.startswith("anyio.")
        if isinstance(loop := asyncio._get_running_loop(), Loop) and not is_service:
            loop.reject("threads")
        original(self)

    setattr(threading.Thread, original.__name__, start)
