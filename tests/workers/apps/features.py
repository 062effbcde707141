"""Tasks with queues, headers, snoozes, logs and callbacks. `features.mjs` defines the same tasks."""

import json
import logging
import os
from typing import Any

from hazards import die, hang
from recording import RECORDS, count_call, finish, record
from taskd_worker import App, Failure, Snooze, Task, context


def doomed(how: str, padding: str = "") -> None:
    if how == "crash-then-hang":
        how = "crash" if count_call() <= 3 else "hang"
    if how == "crash":
        die()
    if how == "hang":
        hang()
    if how == "raise":
        raise ValueError("no stock")


def report(failure: Failure) -> None:
    fields = {name: getattr(failure, name) for name in ("state", "args", "headers")}
    with RECORDS.with_name(f"failure-{failure.id}").open("a") as file:
        print(json.dumps({**fields, "message": failure.error.message}), file=file)


def chatter(how: str, lines: int) -> None:
    for number in range(lines):
        logging.getLogger("shop").warning("%s line %d ä", how, number)
    doomed(how)


def snooze(times: int, duration: str) -> list[int]:
    """Snoozes several times, fails once, and then succeeds."""
    record("start")
    call = count_call()
    if call <= times:
        raise Snooze(duration)
    if call == times + 1:
        raise ValueError("try again")
    return finish(0)


def own_kind() -> str:
    return context().kind


def headers() -> dict[str, Any]:
    return dict(context().headers)


def set_headers(kind: str, headers: dict[str, Any]) -> None:
    if kind.endswith((".headers", ".doomed")):
        headers.update(sdk="python", tenant={"name": "ä", "ids": [1, None]})


def define(app: App) -> dict[str, Task[..., Any]]:
    handlers: list[Any] = [doomed, chatter, snooze, headers]
    tasks: dict[str, Task[..., Any]] = {handler.__name__: app.task(handler) for handler in handlers}
    for queue in ("mail", "reports"):
        tasks[queue] = app.task(name=queue, queue=queue)(own_kind)
    tasks["doomed"].on_failure(report)
    app.on_submit(set_headers)
    if zone := os.environ.get("SUITE_TIME_ZONE"):
        app.schedule("billing", "0 0 29 2 *", tasks["mail"].step(), tz=zone)
        app.schedule("cleanup", "0 0 29 2 *", tasks["mail"].step())
    return tasks
