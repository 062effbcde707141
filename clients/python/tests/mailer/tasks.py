import asyncio
from datetime import date, timedelta
from pathlib import Path
from typing import Any

import anyio.to_thread
from asgiref.sync import sync_to_async
from django.db import connection
from taskd_worker import Failure, Snooze, context
from taskd_worker.django import get_app, options
from taskd_worker.django._compat import signals, tasks

app = get_app()
app.on_submit(lambda kind, headers: headers.update(region="eu"))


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


@app.task
def app_inherits_connection() -> bool:
    return inherits_connection.call()


@app.task
async def async_inherits_connection() -> bool:
    return await sync_to_async(inherits_connection.call)()


@app.task
async def threads_inherit_connection() -> bool:
    offloaders = [asyncio.to_thread, anyio.to_thread.run_sync]
    return any([await offload(inherits_connection.call) for offload in offloaders])


@tasks.task
def opaque() -> object:
    return object()


@tasks.task(takes_context=True)
def following(context: Any, day: date) -> dict[int, date]:
    return {context.attempt: day + timedelta(days=1)}


async def report_failure(failure: Failure) -> None:
    Path(failure.args[1]).write_text(f"{failure.id} {failure.error.type} {failure.headers['region']}")


@tasks.task
@options(retries=2, retry_on=OSError, unique="{how}", rate="1000/s", on_failure=report_failure)
def deliver(how: str, report: str) -> None:
    if context().attempt == 1:
        raise Snooze("1ms")
    raise OSError if how == "reset" else KeyError


def undecorated(path: str) -> None:
    Path(path).touch()


def record(signal: object, task_result: Any, **_: object) -> None:
    with Path("signals.log").open("a") as log:
        print(task_result.id, task_result.status, task_result.attempts, file=log)


signals.task_started.connect(record)
signals.task_finished.connect(record)
