"""Runs Django tasks in a worker."""

from __future__ import annotations

import dataclasses
import inspect
import json
import socket
import traceback
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import Any

from asgiref.sync import async_to_sync, sync_to_async
from django.core.exceptions import ImproperlyConfigured
from django.utils import timezone

from .. import _kinds
from .._app import App
from .._client.transport import replaying
from .._context import Context
from .._encoding import json as _json
from .._encoding import payload as _payload
from .._encoding.payload import Payload
from .._encoding.references import is_large
from .._errors import Fail, Snooze
from .._graph import Step
from .._handler import Declined, Handler, Invocation, failure_in
from .._options import Spec
from .._submit import Call
from ._backend import TaskdBackend
from ._compat import base, signals, tasks
from ._definition import definition_of, has_callbacks, signature_of
from ._fields import from_ms
from ._result import set_return_value


def get_app(alias: str = "default") -> App:
    """Returns the app behind `TASKS[alias]`, for hooks, handles and test mode."""
    backend = tasks.task_backends[alias]
    if not isinstance(backend, TaskdBackend):
        # Modules that register hooks must also load with the backend of the test settings.
        return TaskdBackend(alias, {})._app()
    app = backend._app()
    for kind, handler in _handlers(backend, backend.queues).items():
        app._tasks.setdefault(kind, handler)
    return app


def step(task: Any, /, *args: Any, **kwargs: Any) -> Step[Any]:
    """Returns a Django task with its arguments as a step for a schedule, a chain, a group or a workflow."""
    if not isinstance(task, base.Task):
        raise TypeError(f"step expects a function that is decorated with @task, but got {task!r:.80}")
    if not isinstance(backend := task.get_backend(), TaskdBackend):
        # Modules that declare schedules must also load with the backend of the test settings.
        backend = TaskdBackend(task.backend, {})
    original = (task.module_path, *args, kwargs)

    def encode() -> Call:
        call: Call = backend._call(task, *backend._encode(task, args, kwargs))
        return call._replace(original=original)

    if replay := replaying.get():
        signature = signature_of(task, backend._app()._typed)
        spec = backend._spec(task, signature.names)
        outline = Call(backend._app(), spec, "", "", False, signature.decode_result, original)
        made: Step[Any] = replay.make_step(outline, encode)
        return made
    return Step([encode()])


def import_tasks(alias: str) -> None:
    """Imports the modules that a worker would. Raises `ImproperlyConfigured`."""
    _checked_backend(alias)._import_tasks()


def worker_app(alias: str, queues: Sequence[str]) -> App:
    """Returns an app with one task kind for each queue. Raises `ImproperlyConfigured`."""
    backend = _checked_backend(alias)
    if backend.queues and (unknown := set(queues) - backend.queues):
        raise ImproperlyConfigured(f"the queue {min(unknown)!r} is not in TASKS[{alias!r}]['QUEUES']")
    if not queues and not backend.queues:
        raise ImproperlyConfigured(f"TASKS[{alias!r}]['QUEUES'] is empty: select the queues with --queue")
    # Importing now reports errors at startup, and saves the first task the time.
    backend._import_tasks()
    app = backend._app()
    app._tasks.update(_handlers(backend, queues or backend.queues))
    return app


def _checked_backend(alias: str) -> TaskdBackend:
    backend = tasks.task_backends[alias]
    if not isinstance(backend, TaskdBackend):
        raise ImproperlyConfigured(f"the BACKEND of TASKS[{alias!r}] is not taskd_worker.django.TaskdBackend")
    for problem in backend.check():
        raise ImproperlyConfigured(problem.msg)
    return backend


def _handlers(backend: TaskdBackend, queues: Iterable[str]) -> dict[str, Handler]:
    handlers: dict[str, Handler] = {}
    for queue in queues:
        kind = backend._kind(queue)
        handlers[kind] = _Dispatcher(backend.alias, kind, queue, _task)
        # The grants of a project without callbacks may not cover their kinds.
        if has_callbacks():
            kind = _kinds.of_callback(backend._app().name, kind)
            handlers[kind] = _Dispatcher(backend.alias, kind, queue, _callback)
    return handlers


class _Dispatcher(Handler):
    """Looks up the Django task that the first argument names."""

    def __init__(
        self,
        alias: str,
        kind: str,
        queue: str,
        bind: Callable[[TaskdBackend, Any, Context, Payload], Invocation],
    ) -> None:
        super().__init__(Spec(kind, {}), queue, bind)
        self._alias = alias
        self._bind = bind

    def _prepare(self, context: Context) -> Invocation:
        backend, payload = tasks.task_backends[self._alias], _payload.read(context)
        path, *args = payload.with_inputs(context) or [None]
        if not isinstance(path, str):
            raise Fail("invalid payload: the first argument must be the path of a Django task")
        try:
            task = backend._find_task(path)
        except LookupError as error:
            raise Declined(str(error)) from None
        return self._bind(backend, task, context, Payload(args, payload.kwargs, None))

    async def _run_blocking(self, attempt: Callable[[], dict[str, Any]]) -> dict[str, Any]:
        # Django permits neither queries nor `async_to_sync` in the thread of an event loop.
        end: dict[str, Any] = await sync_to_async(attempt)()
        return end


class Stub(_Dispatcher):
    """Replaces the function of one task in test mode, in all queues of its backend."""

    def __init__(self, task: Any, function: Callable[..., object]) -> None:
        if not isinstance(backend := task.get_backend(), TaskdBackend):
            raise TypeError(f"cannot stub {task.module_path}: TASKS[{task.backend!r}] has another BACKEND")
        queue = task.queue_name
        super().__init__(backend.alias, backend._kind(queue), queue, partial(_task, stub=function))
        self._backend = backend
        self._path = task.module_path

    def matches(self, context: Context) -> bool:
        queue = context.kind.removeprefix(self._backend._kind(""))
        is_own = queue != context.kind and queue in (self._backend.queues or [queue])
        return is_own and not context._start["failure"] and _payload.read(context).args[:1] == [self._path]


def _task(
    backend: TaskdBackend,
    task: Any,
    attempt: Context,
    payload: Payload,
    stub: Callable[..., object] | None = None,
) -> Invocation:
    call = partial(_run, backend, task, attempt, payload, stub)
    return Invocation(task.module_path, call, lambda encoded: encoded, definition_of(task).retry)


def _callback(backend: TaskdBackend, task: Any, attempt: Context, payload: Payload) -> Invocation:
    if (callback := definition_of(task).on_failure) is None:
        raise Declined(f"this version of {task.module_path} has no failure callback")

    def call() -> None:
        _resolve(callback(failure_in(attempt, payload, signature_of(task, backend._app()._typed))))

    return Invocation(f"{task.module_path}.on_failure", call)


def _resolve(result: object) -> object:
    """Waits for the result of a function that may be async."""
    return async_to_sync(_wait_for)(result) if inspect.isawaitable(result) else result


async def _wait_for(awaitable: Awaitable[object]) -> object:
    return await awaitable


def _run(
    backend: TaskdBackend, task: Any, attempt: Context, payload: Payload, stub: Callable[..., object] | None
) -> str | None:
    """Runs a task between Django's signals, and returns its encoded result."""
    start, now = attempt._start, timezone.now()
    signature = signature_of(task, backend._app()._typed)
    queue = attempt.kind.removeprefix(backend._kind(""))
    if (task.backend, task.queue_name) != (backend.alias, queue):
        task = dataclasses.replace(task, backend=backend.alias, queue_name=queue)
    result = backend._result(
        task,
        attempt.id,
        "RUNNING",
        payload.args,
        payload.kwargs,
        enqueued_at=from_ms(json.loads(start["payload"]).get("enqueued_ms", start["submitted_ms"])),
        started_at=now,
        last_attempted_at=now,
        worker_ids=[""] * (attempt.attempt - 1) + [socket.gethostname()],
    )
    signals.task_started.send(type(backend), task_result=result)
    try:
        args, kwargs = signature.decode(payload.args, payload.kwargs)
        leading = [base.TaskContext(task_result=result)] if task.takes_context else []
        # `call` runs an async function with `async_to_sync`, so its queries use this thread's connection.
        value = task.call(*leading, *args, **kwargs) if stub is None else _resolve(stub(*args, **kwargs))
        encoded = signature.encode_result(value)
        if encoded and is_large(encoded):
            _require_storage(backend._app(), task, encoded)
    except BaseException as error:
        name = f"{type(error).__module__}.{type(error).__qualname__}"
        result.errors.append(base.TaskError(exception_class_path=name, traceback=traceback.format_exc()))
        is_last = definition_of(task).retry.is_permanent(error) or not attempt.retries_left
        if is_last and not attempt.cancelled and not isinstance(error, Snooze):
            _finish(backend, result, "FAILED")
        raise
    if backend._app()._typed:
        object.__setattr__(result, "_return_value", value)
    else:
        set_return_value(result, encoded, signature.decode_result)
    if not attempt.cancelled:
        _finish(backend, result, "SUCCESSFUL")
    return encoded


def _require_storage(app: App, task: Any, result: str) -> None:
    """Fails a task whose result the cluster would reject after `task_finished` has reported a success."""
    # Test mode behaves like a cluster with storage.
    if app._transport is app._client:
        try:
            app._client.transfers.require_storage(f"the result of {task.module_path}", _json.size_of(result))
        except ValueError as error:
            raise Fail(str(error)) from None


def _finish(backend: TaskdBackend, result: Any, status: str) -> None:
    object.__setattr__(result, "status", base.TaskResultStatus(status))
    object.__setattr__(result, "finished_at", timezone.now())
    # An error in a receiver is logged. It must not cause a finished task to run again.
    signals.task_finished.send_robust(type(backend), task_result=result)
