"""Passes the context of a chord's members to its body.

Applications activate a tenant or a trace when a task starts, and copy it to the headers of each message. A
stand-in task makes their own hooks activate the members' context. Internal tasks have dedicated processes,
so no task of the application has left another context there.
"""

from __future__ import annotations

import functools
import uuid
from collections.abc import Callable, Collection, Iterator
from typing import Any

from celery import Celery, Task, signals
from celery._state import get_current_task
from celery.app import routes, trace
from celery.app.task import Context

from . import _delivery
from ._cluster import Json

_STAND_IN = "celery.taskd_context"
_STANDARD = {*vars(Context), "lang", "task", "argsrepr", "kwargsrepr", "compression"} - {"headers"}

# The latest value of each custom header with which a stand-in has run in this process.
_activated: Json = {}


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


def stale(names: Collection[str]) -> Json:
    """Returns the headers of earlier chords, except for `names`. Hooks need not reset an absent header."""
    return {name: value for name, value in _activated.items() if name not in names}


def outgoing(headers: Json) -> Json:
    """Returns the headers with which the current attempt publishes a message."""
    delivery, task = _delivery.current(), get_current_task()
    # An errback that a join calls directly chooses its own headers.
    if not (delivery and (task is None or task.name in ("celery.chord", _STAND_IN))):
        return headers
    omitted = delivery.stale_headers.items()
    kept = {name: value for name, value in headers.items() if (name, value) not in omitted}
    return {**kept, **delivery.inherited_headers}


@functools.cache
def has_publishing_hooks(app: Any) -> bool:
    """Returns true if code of the application can derive a message from the context of its process."""
    return (
        bool(signals.before_task_publish.receivers)
        or type(app).send_task != Celery.send_task
        or any(task.__class__.apply_async != Task.apply_async for task in app.tasks.values())
        or any(not isinstance(router, routes.MapRoute) for router in app.amqp.routes)
    )


def run(app: Any, headers: Json, function: Callable[[], None] = lambda: None) -> None:
    """Calls a function inside a task with these custom headers, if they can have an effect."""
    outcomes: list[Exception | None] = []

    def call() -> None:
        try:
            function()
            outcomes.append(None)
        except Exception as error:  # noqa: BLE001 - the tracer would report it as the application's failure
            outcomes.append(error)

    if headers or has_publishing_hooks(app):
        task, id = _stand_in(app), str(uuid.uuid4())
        task.taskd_call = call
        _activated.update(headers)
        request = {**headers, "id": id, "task": task.name, "ignore_result": True, "delivery_info": {}}
        trace.trace_task(task, id, (), {}, request, app=app, loader=app.loader)
    # The application's base class can also fail, or skip the task.
    if not outcomes:
        function()
    elif outcomes[-1]:
        raise outcomes[-1]


@functools.cache
def _stand_in(app: Any) -> Any:
    fields = {"name": _STAND_IN, "ignore_result": True, "__module__": __name__}
    task = type("StandIn", (app.Task,), {**fields, "run": lambda self, *_, **__: self.taskd_call()})()
    task.bind(app)
    app.tasks[_STAND_IN] = task
    return task
