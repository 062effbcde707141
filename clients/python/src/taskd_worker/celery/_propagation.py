"""Keeps an internal task from publishing with the context that an earlier task has left in its process.

Applications activate a tenant or a trace when a task starts, and copy it to the headers of each message. The
start of a stand-in task makes their own hooks replace that context.
"""

from __future__ import annotations

import functools
import uuid
from collections.abc import Callable, Iterator
from typing import Any

from celery import signals, states
from celery._state import get_current_task
from celery.app import trace
from celery.app.task import Context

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


def is_internal() -> bool:
    """Returns false inside an errback that a join calls directly, which chooses its own headers."""
    task = get_current_task()
    return task is None or task.name in ("celery.chord", _STAND_IN)


def clear(app: Any) -> None:
    """Sends the signals of a task without custom headers, if the application may pass a context."""
    if signals.before_task_publish.receivers:
        task, id = _stand_in(app), str(uuid.uuid4())
        call = {"sender": task, "task": task, "task_id": id, "args": (), "kwargs": {}}
        task.push_request(id=id, delivery_info={})
        signals.task_prerun.send(**call)
        signals.task_postrun.send(**call, retval=None, state=states.SUCCESS)
        task.pop_request()


def run(app: Any, headers: Json, function: Callable[[], None]) -> None:
    """Calls a function inside a task with these custom headers."""
    outcomes: list[Exception | None] = []

    def call() -> None:
        try:
            function()
            outcomes.append(None)
        except Exception as error:  # noqa: BLE001 - the tracer would report it as the application's failure
            outcomes.append(error)

    if headers:
        task, id = _stand_in(app), str(uuid.uuid4())
        task.taskd_call = call
        request = {**headers, "id": id, "task": task.name, "ignore_result": True, "delivery_info": {}}
        trace.trace_task(task, id, (), {}, request, app=app, loader=app.loader)
    else:
        clear(app)
    # The application's base class can also skip a task.
    if not outcomes:
        function()
    elif outcomes[-1]:
        raise outcomes[-1]


@functools.cache
def _stand_in(app: Any) -> Any:
    fields = {"name": _STAND_IN, "ignore_result": True, "__module__": __name__}
    task = type("StandIn", (app.Task,), {**fields, "run": lambda self, *_, **__: self.taskd_call()})()
    task.bind(app)
    return task
