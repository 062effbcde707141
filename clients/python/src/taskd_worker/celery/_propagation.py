"""Keeps an internal task from publishing with the context that an earlier task has left in its process.

Applications activate a tenant or a trace when a task starts, and copy it to the headers of each message. The
start of a stand-in task makes their own hooks replace that context. If one of them fails, the context is
unknown, and the headers that `before_task_publish` derives from it are discarded.
"""

from __future__ import annotations

import functools
import uuid
from collections.abc import Callable, Iterator
from typing import Any

from celery import Celery, Task, signals, states
from celery._state import get_current_task
from celery.app import trace
from celery.app.task import Context

from .._log import warn_once
from . import _delivery
from ._cluster import Json

_STAND_IN = "celery.taskd_context"
_STANDARD = {*vars(Context), "lang", "task", "argsrepr", "kwargsrepr", "compression"} - {"headers"}


def custom(headers: Json) -> Json:
    return {name: value for name, value in headers.items() if name not in _STANDARD}


def explicit_names(canvas: object) -> Iterator[str]:
    """Yields the names of the headers that the options of any signature in a canvas set."""
    match canvas:
        case {"options": {"headers": dict(headers)}}:
            yield from headers
    if isinstance(canvas, dict | list | tuple):
        for part in canvas.values() if isinstance(canvas, dict) else canvas:
            yield from explicit_names(part)


def outgoing(headers: Json) -> Json:
    """Returns the headers with which the current attempt publishes a message."""
    if (delivery := _delivery.current()) is None:
        return headers
    if delivery.original_headers is not None:
        standard = {name: value for name, value in headers.items() if name in _STANDARD}
        headers = {**standard, **delivery.original_headers.get(headers["id"], {})}
    # An errback that a join calls directly chooses its own headers.
    task = get_current_task()
    is_internal = task is None or task.name in ("celery.chord", _STAND_IN)
    return {**headers, **delivery.inherited_headers} if is_internal else headers


def clear(app: Any) -> None:
    """Starts a task without custom headers, if the application may pass a context."""
    if not (signals.before_task_publish.receivers or _overrides_publishing(app)):
        return
    if any(getattr(app.Task, hook) != getattr(Task, hook) for hook in ("before_start", "__call__")):
        _trace(app, {}, lambda: None)
    else:
        # The tracer would also report a success to logs and monitoring.
        task, id = _stand_in(app), str(uuid.uuid4())
        call = {"sender": task, "task": task, "task_id": id, "args": (), "kwargs": {}}
        task.push_request(id=id, task=task.name, args=(), kwargs={}, delivery_info={})
        _send_prerun(**call)
        signals.task_postrun.send(**call, retval=None, state=states.SUCCESS)
        task.pop_request()


def run(app: Any, headers: Json, function: Callable[[], None]) -> None:
    """Calls a function inside a task with these custom headers."""
    if headers:
        _trace(app, headers, function)
    else:
        clear(app)
        function()


def _trace(app: Any, headers: Json, function: Callable[[], None]) -> None:
    outcomes: list[Exception | None] = []

    def call() -> None:
        try:
            function()
            outcomes.append(None)
        except Exception as error:  # noqa: BLE001 - the tracer would report it as the application's failure
            outcomes.append(error)

    task, id = _stand_in(app), str(uuid.uuid4())
    task.taskd_call = call
    request = {**headers, "id": id, "task": task.name, "ignore_result": True, "delivery_info": {}}
    # The tracer discards the errors of receivers.
    original, trace.send_prerun = trace.send_prerun, _send_prerun
    try:
        trace.trace_task(task, id, (), {}, request, app=app, loader=app.loader)
    finally:
        trace.send_prerun = original
    if not outcomes:
        # The application's base class has failed, or has skipped the task.
        _distrust_context()
        function()
    elif outcomes[-1]:
        raise outcomes[-1]


def _send_prerun(**call: Any) -> None:
    if any(isinstance(response, Exception) for _, response in signals.task_prerun.send(**call)):
        _distrust_context()


def _distrust_context() -> None:
    if delivery := _delivery.current():
        warn_once(f"a hook failed for {_STAND_IN}, so internal tasks omit the headers of before_task_publish")
        delivery.original_headers = {}
        signals.before_task_publish.connect(_save_headers, weak=False)
        signals.before_task_publish.receivers.sort(key=lambda entry: entry[1] is not _save_headers)


def _save_headers(headers: Json, **_: object) -> None:
    if (delivery := _delivery.current()) and delivery.original_headers is not None:
        delivery.original_headers[headers["id"]] = custom(headers)


@functools.cache
def _overrides_publishing(app: Any) -> bool:
    return type(app).send_task != Celery.send_task or any(
        task.__class__.apply_async != Task.apply_async for task in app.tasks.values()
    )


@functools.cache
def _stand_in(app: Any) -> Any:
    fields = {"name": _STAND_IN, "ignore_result": True, "__module__": __name__}
    task = type("StandIn", (app.Task,), {**fields, "run": lambda self, *_, **__: self.taskd_call()})()
    task.bind(app)
    app.tasks[_STAND_IN] = task
    return task
