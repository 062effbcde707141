"""The tasks of `handlers.py`, and one whose database is down while the file `outage` exists."""

import logging
import os
import time
from typing import Any

import handlers
from recording import RECORDS, finish, record
from taskd_worker import App, Task

CONNECT_TIMEOUT_S = 0.4

# The tracebacks would otherwise fill the worker's log.
logging.getLogger("taskd_worker").addFilter(lambda entry: not entry.exc_info)


def store(number: int, _order: str) -> list[int]:
    record("start")
    if RECORDS.with_name("outage").exists():
        time.sleep(CONNECT_TIMEOUT_S)
        raise ConnectionError("the connection to the database timed out")
    return finish(number)


def define(name: str) -> tuple[App, dict[str, Task[..., Any]]]:
    defined, tasks = handlers.define(name)
    return defined, tasks | {"store": defined.task(store)}


app, _ = define(os.environ.get("SUITE_APP", "unused"))
