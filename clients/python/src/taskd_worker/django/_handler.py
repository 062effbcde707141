"""Runs Django tasks in a worker."""

from __future__ import annotations

import dataclasses
import json
import socket
import traceback
from collections.abc import Sequence
from typing import Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import close_old_connections, reset_queries
from django.utils import timezone

from .. import _json
from .._app import App
from .._context import context
from .._errors import Fail
from ._backend import TaskdBackend, from_ms
from ._compat import base, normalize_json, signals, tasks


def worker_app(alias: str, queues: Sequence[str]) -> App:
    """Returns an app with one task kind for each queue. Raises `ImproperlyConfigured`."""
    backend = tasks.task_backends[alias]
    if not isinstance(backend, TaskdBackend):
        raise ImproperlyConfigured(f"the BACKEND of TASKS[{alias!r}] is not taskd_worker.django.TaskdBackend")
    for problem in backend.check():
        raise ImproperlyConfigured(problem.msg)
    if backend.queues and (unknown := set(queues) - backend.queues):
        raise ImproperlyConfigured(f"the queue {min(unknown)!r} is not in TASKS[{alias!r}]['QUEUES']")
    if not queues and not backend.queues:
        raise ImproperlyConfigured(f"TASKS[{alias!r}]['QUEUES'] is empty: select the queues with --queue")
    # Importing now reports errors at startup, and saves the first task the time.
    backend._import_tasks()

    def run(path: object, /, *args: Any, **kwargs: Any) -> Any:
        # Like a request, a task must neither inherit nor leave a broken or outdated connection.
        close_old_connections()
        try:
            return _run(backend, path, args, kwargs)
        finally:
            close_old_connections()
            if settings.DEBUG:
                reset_queries()

    app = backend._app()
    for queue in queues or backend.queues:
        app.task(name=queue, queue=queue)(run)
    return app


def _run(backend: TaskdBackend, path: object, args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
    attempt, now = context(), timezone.now()
    start = attempt._start
    # A worker with older code does not know a new task, so this error can be retried.
    task = backend._find_task(path)
    queue = attempt.kind.removeprefix(backend._kind(""))
    if (task.backend, task.queue_name) != (backend.alias, queue):
        task = dataclasses.replace(task, backend=backend.alias, queue_name=queue)
    result = backend._result(
        task,
        attempt.id,
        "RUNNING",
        args,
        kwargs,
        enqueued_at=from_ms(json.loads(start["payload"]).get("enqueued_ms", start["submitted_ms"])),
        started_at=now,
        last_attempted_at=now,
        worker_ids=[""] * (attempt.attempt - 1) + [socket.gethostname()],
    )
    signals.task_started.send(type(backend), task_result=result)
    try:
        leading = [base.TaskContext(task_result=result)] if task.takes_context else []
        # `call` runs an async function with `async_to_sync`, so its queries use this thread's connection.
        value = _return_value(task.call(*leading, *args, **kwargs), task.module_path)
    except BaseException as error:
        name = f"{type(error).__module__}.{type(error).__qualname__}"
        result.errors.append(base.TaskError(exception_class_path=name, traceback=traceback.format_exc()))
        if not attempt.cancelled and (isinstance(error, Fail) or not attempt.retries_left):
            _finish(backend, result, "FAILED")
        raise
    object.__setattr__(result, "_return_value", value)
    if not attempt.cancelled:
        _finish(backend, result, "SUCCESSFUL")
    return value


def _return_value(value: object, path: str) -> object:
    try:
        value = normalize_json(value)
        _json.encode(value, "the value")
    except (TypeError, ValueError) as error:
        raise Fail(f"invalid result of {path}: {error}") from None
    return value


def _finish(backend: TaskdBackend, result: Any, status: str) -> None:
    object.__setattr__(result, "status", base.TaskResultStatus(status))
    object.__setattr__(result, "finished_at", timezone.now())
    # An error in a receiver is logged. It must not cause a finished task to run again.
    signals.task_finished.send_robust(type(backend), task_result=result)
