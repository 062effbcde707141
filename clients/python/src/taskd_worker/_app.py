"""The application: task definitions, hooks, schedules and the connection to the cluster."""

from __future__ import annotations

import inspect
import os
import re
from collections.abc import Callable, Collection, Coroutine, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import TYPE_CHECKING, Any, Concatenate, Literal, ParamSpec, Protocol, TypeVar, overload

from . import _kinds
from ._async_flow import AsyncFlow
from ._client import Client
from ._client.transport import Transport
from ._context import Context
from ._downloads import Cache
from ._duration import Duration, seconds
from ._edition import defaults_of
from ._encoding import json as _json
from ._encoding import typed as _typed
from ._endpoints import Settings
from ._flow import Flow
from ._graph import Step
from ._handle import Handle, deadline_after, wait_for_all
from ._handler import Handler, RetryOn, RetryPolicy
from ._job import Job
from ._kinds import KIND
from ._options import Options
from ._replay.parking import Parking
from ._task import Task
from ._testing import TestMode
from ._workflow import Workflow

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from ._outbox import Outbox
    from ._task import AsyncTask

P = ParamSpec("P")
R = TypeVar("R")
Hook = TypeVar("Hook", bound=Callable[[], object])
Submit = TypeVar("Submit", bound=Callable[[str, dict[str, Any]], object])
Around = TypeVar("Around", bound=Callable[[Context], Iterator[object]])

_AsyncWorkflowFunction = Callable[Concatenate[AsyncFlow, P], Coroutine[Any, Any, R]]

TASK_ID = re.compile(r"[0-9a-f]{32}")
_SCHEDULE_NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
_SCHEDULE_PAYLOAD_BYTES_MAX = 4096


class _Decorator(Protocol):
    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> AsyncTask[P, R]: ...
    @overload
    def __call__(self, function: Callable[P, R], /) -> Task[P, R]: ...


class _WorkflowDecorator(Protocol):
    @overload
    def __call__(self, function: _AsyncWorkflowFunction[P, R], /) -> Task[P, R]: ...
    @overload
    def __call__(self, function: Callable[Concatenate[Flow, P], R], /) -> Task[P, R]: ...


class App:
    """A set of tasks. It connects on first use, and can be shared between threads and forked processes.

    `edition` selects the recommended defaults of a release, which the other options override.
    `url`, `token` and `ca_file` default to `TASKD_URL`, `TASKD_BEARER` and `TASKD_CA_FILE`, and then to the
    file that `TASKD_CONNECTION_FILE` names. `typed` converts arguments and results according to their
    annotations, and requires pydantic. `qualified_names` includes the module in each kind. `capture_logs`
    sends the logs of attempts to the cluster: live with edition 0.7, and otherwise only the end of a failure.
    """

    def __init__(
        self,
        name: str,
        *,
        edition: Literal["0.5", "0.6", "0.7"] | None = None,
        url: str | None = None,
        token: str | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        request_timeout: Duration = 15,
        typed: bool | None = None,
        qualified_names: bool = False,
        capture_logs: bool | None = None,
    ) -> None:
        if not KIND.fullmatch(name):
            raise ValueError(f"invalid app name {name!r}: expected letters, digits, '.', '_' or '-'")
        self._defaults = defaults_of(edition)
        self._typed = self._defaults.typed if typed is None else typed
        if self._typed:
            _typed.require_pydantic()
        self.name = name
        """The prefix of the task kinds."""
        settings = Settings(url, token, None if ca_file is None else os.fspath(ca_file))
        self._client = Client(settings, seconds(request_timeout, "request_timeout"))
        self._transport: Transport = self._client
        self._outbox: Outbox | None = None
        self._qualified_names = qualified_names
        self._capture_logs = self._defaults.capture_logs if capture_logs is None else capture_logs
        self._tasks: dict[str, Handler] = {}
        self._callback_kinds: dict[str, str] = {}
        self._scheduled: dict[str, Callable[[], bytes]] = {}
        self._submit_hooks: list[Callable[[str, dict[str, Any]], object]] = []
        self._startup_hooks: list[Callable[[], object]] = []
        self._shutdown_hooks: list[Callable[[], object]] = []
        self._task_hooks: list[Callable[[Context], AbstractContextManager[object]]] = []
        # Set in a handler process. Without it, every decision replays its function.
        self._parking: Parking | None = None
        # Set in a handler process. Without it, every replay downloads its large values.
        self._downloaded: Cache | None = None
        # The labels that the app's workers have in addition to those of `--label`.
        self._labels: dict[str, str] = {}
        # True if a task that must run alone can follow other tasks in a process of the process pool.
        self._reuses_processes = False
        # True if a task that can neither run again nor overlap with another continues after its lease.
        self._outlives_leases = False
        # True if the schedules must exist for as long as a worker of the app is connected.
        self._retains_schedules = False
        # The size of the process pool without `--concurrency`, and the position of this process in it.
        self._pool_size: int | None = None
        self._process_index = 0
        # The kinds whose processes run no other kind, and the one to which this process is dedicated.
        self._dedicated_kinds: set[str] = set()
        self._process_kind: str | None = None
        # True if an earlier dedicated process has failed to start, possibly in the application's hooks.
        self._process_skips_hooks = False
        # True if this process must not run another attempt.
        self._is_process_spent = False
        # Runs in the parent of the process pool, and returns the seconds until its next call.
        self._parent_timer: Callable[[], float] | None = None

    def __repr__(self) -> str:
        return f"<App {self.name}>"

    @overload
    def task(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> AsyncTask[P, R]: ...
    @overload
    def task(self, function: Callable[P, R], /) -> Task[P, R]: ...
    @overload
    def task(
        self,
        /,
        *,
        name: str | None = None,
        queue: str = "default",
        retry_on: RetryOn | None = None,
        injected: Collection[str] | None = None,
        **options: Unpack[Options],
    ) -> _Decorator: ...
    def task(
        self,
        function: Any = None,
        /,
        *,
        name: str | None = None,
        queue: str = "default",
        retry_on: RetryOn | None = None,
        injected: Collection[str] | None = None,
        **options: Any,
    ) -> Any:
        """Defines a task of kind `APP.NAME`. `name` defaults to the name of the function.

        Workers select tasks by `queue`. `retry_on` restricts retries to these exceptions. `injected` names
        the parameters that a decorator supplies.
        """
        _check_queue(queue)

        def define(function: Callable[..., Any]) -> Task[..., Any]:
            kind = self._kind("task", function, name)
            task: Task[..., Any] = Task(self, kind, function, options, queue, RetryPolicy(retry_on), injected)
            self._register(task)
            return task

        return define if function is None else define(function)

    @overload
    def workflow(self, function: _AsyncWorkflowFunction[P, R], /) -> Task[P, R]: ...
    @overload
    def workflow(self, function: Callable[Concatenate[Flow, P], R], /) -> Task[P, R]: ...
    @overload
    def workflow(
        self,
        /,
        *,
        name: str | None = None,
        queue: str = "default",
        version: int = 1,
        **options: Unpack[Options],
    ) -> _WorkflowDecorator: ...
    def workflow(
        self,
        function: Any = None,
        /,
        *,
        name: str | None = None,
        queue: str = "default",
        version: int = 1,
        **options: Any,
    ) -> Any:
        """Defines a workflow of kind `APP.NAME`. Its function takes a `Flow` or an `AsyncFlow` first.

        The function can be replayed after any wait, so it must be deterministic and leave all effects to its
        steps. `timeout` limits the whole workflow. Increase `version` when you change the steps.
        """
        _check_queue(queue)

        def define(function: Callable[..., Any]) -> Workflow:
            kind = self._kind("workflow", function, name)
            workflow = Workflow(self, kind, function, options, queue, version)
            self._register(workflow)
            return workflow

        return define if function is None else define(function)

    def on_startup(self, hook: Hook) -> Hook:
        """Registers a function that each handler process calls before it accepts tasks. It can be async."""
        self._startup_hooks.append(hook)
        return hook

    def on_shutdown(self, hook: Hook) -> Hook:
        """Registers a function that each handler process calls before a graceful exit. It can be async."""
        self._shutdown_hooks.append(hook)
        return hook

    def on_submit(self, hook: Submit) -> Submit:
        """Registers a function that takes the kind and the headers of each submitted task, to set headers."""
        is_async: bool = inspect.iscoroutinefunction(hook)
        if is_async:
            raise TypeError("@app.on_submit expects a function that is not async")
        self._submit_hooks.append(hook)
        return hook

    def around_task(self, hook: Around) -> Around:
        """Registers a generator function that takes the context. Each handler runs at its `yield`."""
        is_generator: bool = inspect.isgeneratorfunction(hook)
        if not is_generator:
            raise TypeError("@app.around_task expects a function that is not async and that yields once")
        self._task_hooks.append(contextmanager(hook))
        return hook

    def schedule(
        self,
        name: str,
        cron: str,
        step: Step[Any],
        *,
        tz: str = "UTC",
        overlap: Literal["allow", "forbid", "replace"] = "allow",
        misfire: Literal["skip", "once", "all"] = "once",
    ) -> None:
        """Declares the schedule `APP-NAME`, which workers create or update when they start."""
        full_name = re.sub(r"[._]", "-", f"{self.name}-{name}".lower())
        if not _SCHEDULE_NAME.fullmatch(full_name):
            raise ValueError(f"invalid schedule name {full_name!r}: expected up to 63 letters, digits or '-'")
        if (call := Step._single(step)) is None or call.spec.values.keys() & {"key", "at"}:
            raise ValueError(f"schedule {full_name} requires a single task.step(...) without key or at")
        payload = call.payload(None, hooks=False)
        _json.limited(payload, f"the payload of {full_name}", _SCHEDULE_PAYLOAD_BYTES_MAX)
        policy = _json.dumps({"cron": cron, "zone": tz, "overlap": overlap, "misfire": misfire})

        def body() -> bytes:
            return f'{policy[:-1]},"task":{{{call.members(None, hooks=False)}}}}}'.encode()

        if self._scheduled.setdefault(full_name, body)() != body():
            raise ValueError(f"schedule {full_name} is already declared")

    def job(self, name: str) -> Job:
        """Returns a reference to a job of the cluster configuration, without contacting the cluster."""
        return Job(self, name)

    def handle(self, id: str) -> Handle[Any]:
        """Returns a handle for an existing task, without contacting the cluster."""
        if not TASK_ID.fullmatch(id):
            raise ValueError(f"invalid task ID {id!r:.80}: expected 32 lowercase hexadecimal digits")
        return Handle(self._transport, id)

    def results(self, handles: Iterable[Handle[R]], timeout: Duration | None = None) -> list[R]:
        """Waits until all tasks have finished, and returns their results in order.

        Raises the error of the first task that did not succeed. Each handle then has its outcome cached.
        """
        handles = list(handles)
        self._transport.run(wait_for_all(handles, deadline_after(timeout)))
        return [handle._value() for handle in handles]

    async def aresults(self, handles: Iterable[Handle[R]], timeout: Duration | None = None) -> list[R]:
        """The async variant of `results`."""
        handles = list(handles)
        await self._transport.arun(wait_for_all(handles, deadline_after(timeout)))
        return [handle._value() for handle in handles]

    def testing(self, *, eager: bool = True) -> TestMode:
        """Runs tasks in this process, without a node. With `eager`, a submission runs its task."""
        return TestMode(self, eager)

    @property
    def _schedules(self) -> dict[str, bytes]:
        """The request body of each schedule."""
        return {name: body() for name, body in self._scheduled.items()}

    def _kind(self, decorator: str, function: object, name: str | None) -> str:
        if not callable(function):
            raise TypeError(
                f"@app.{decorator} expects a function or keyword arguments, but got {function!r:.80}"
            )
        short_name = name or str(getattr(function, "__name__", "?"))
        if self._qualified_names and not name:
            return _kinds.qualified(self.name, function.__module__, short_name)
        return f"{self.name}.{short_name}"

    def _register(self, handler: Handler) -> None:
        kind, function = handler._spec.kind, handler._function
        hint = "set another name with @app.task(name=...)"
        if not KIND.fullmatch(kind):
            raise ValueError(
                f"invalid task kind {kind!r}: expected up to 64 ASCII letters, digits, '.', '_' or '-'; "
                + hint
            )
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"{kind} is a generator function, which cannot be a task")
        if kind in self._tasks and _origin(self._tasks[kind]._function) != _origin(function):
            if not isinstance(handler, Task):
                hint = "a task can have only one failure callback"
            elif not self._qualified_names:
                hint += ", or use App(qualified_names=True)"
            raise ValueError(f"{kind} is already defined: {hint}")
        self._tasks[kind] = handler

    def _kinds(self, queues: Iterable[str] = ()) -> list[str]:
        """Returns the kinds in `queues`, or all kinds. Raises `ValueError` if a queue has no tasks."""
        known = {task._queue for task in self._tasks.values()}
        selected = set(queues) or known
        if unknown := selected - known:
            names = ", ".join(sorted(known))
            raise ValueError(f"the app {self.name} has no queue {min(unknown)!r}: its queues are {names}")
        return sorted(kind for kind, task in self._tasks.items() if task._queue in selected)


def _check_queue(queue: object) -> None:
    if not (isinstance(queue, str) and KIND.fullmatch(queue)):
        raise ValueError(f"invalid queue {queue!r:.80}: expected letters, digits, '.', '_' or '-'")


def _origin(function: object) -> tuple[object, object]:
    """Identifies a function across reloads of its module."""
    return getattr(function, "__module__", None), getattr(function, "__qualname__", function)
