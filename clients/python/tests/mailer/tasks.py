from pathlib import Path
from typing import Any

from django.db import connection
from taskd_worker.django._compat import signals, tasks


@tasks.task
def send(to: str, *, path: str = "") -> dict[str, str]:
    if not to:
        raise ValueError("no recipient")
    return {"to": to, "path": path}


@tasks.task(takes_context=True, queue_name="bulk")
async def describe(context: Any) -> list[Any]:
    return [context.task_result.id, context.attempt, context.task_result.task.queue_name]


@tasks.task
def inherits_connection() -> bool:
    inherited = connection.connection is not None
    connection.ensure_connection()
    return inherited


def undecorated(path: str) -> None:
    Path(path).touch()


def record(signal: object, task_result: Any, **_: object) -> None:
    with Path("signals.log").open("a") as log:
        print(task_result.id, task_result.status, task_result.attempts, file=log)


signals.task_started.connect(record)
signals.task_finished.connect(record)
