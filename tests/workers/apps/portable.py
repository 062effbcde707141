"""Uses the parts of the Python SDK that must work on every platform, with the node in TASKD_URL.

Usage: python portable.py [--emulate-windows] [ARGUMENT...]

With arguments, it runs `taskd-worker`. A worker for `portable:app` must be running otherwise.
"""

import asyncio
import contextlib
import functools
import importlib
import os
import runpy
import select
import signal
import socket
import sqlite3
import sys
import time
from typing import Any

TEXT = "Žemaitė \U0001f600"

# These choose their code by the name of the platform, which the emulation does not change.
LIBRARIES = ("concurrent.futures.thread", "celery.app.amqp", "celery.backends.base", "django.db", "psycopg")

# The names that the standard library lacks on Windows, as far as the SDK uses them.
UNIX_NAMES = {
    os: "fork register_at_fork geteuid killpg getpgrp getpgid setpgid memfd_create O_PATH O_NONBLOCK WNOHANG",
    select: "poll POLLIN POLLOUT",
    signal: "SIGKILL SIGHUP SIGUSR1 SIGUSR2 SIGCHLD SIGALRM SIGVTALRM SIGPIPE alarm pthread_kill "
    "pthread_sigmask",
    socket: "AF_UNIX MSG_DONTWAIT send_fds recv_fds",
    time: "clock_gettime CLOCK_MONOTONIC CLOCK_BOOTTIME",
}


def emulate_windows() -> None:
    for library in LIBRARIES:
        importlib.import_module(library)
    socket.socketpair = functools.partial(socket.socketpair, socket.AF_UNIX)
    for module, names in UNIX_NAMES.items():
        for name in names.split():
            vars(module).pop(name, None)
    modules: dict[str, Any] = sys.modules
    modules.update(fcntl=None, resource=None)
    # Like `ProactorEventLoop`, the loop then raises `NotImplementedError`.
    del asyncio.selector_events.BaseSelectorEventLoop.add_reader
    del asyncio.selector_events.BaseSelectorEventLoop.add_writer


if sys.argv[1:2] == ["--emulate-windows"]:
    del sys.argv[1]
    emulate_windows()

from taskd_worker import App, Flow, Outbox  # noqa: E402 - the emulation must precede it

app = App("portable", edition="0.6", request_timeout=60)
outbox = Outbox(app, os.environ.get("SUITE_DATABASE", "sqlite:///portable.db"))


@app.task
def echo(text: str) -> str:
    return text


@app.task
async def aecho(text: str) -> str:
    return text


@app.workflow
def both(flow: Flow, text: str) -> str:
    flow.sleep("pause", "1ms")
    return flow.run("second", aecho.step(flow.run("first", echo.step(text))))


async def submit_concurrently() -> list[str]:
    # The large arguments do not fit into a socket's buffer together.
    handles = await echo.asubmit_many([(TEXT * 10_000,)] * 10)
    handles += await asyncio.gather(*(aecho.asubmit(TEXT) for _ in range(3)))
    return await asyncio.gather(*(handle.aresult(60) for handle in handles))


def use_outbox() -> None:
    url = os.environ.get("SUITE_DATABASE")
    outbox.create_table()
    connection = importlib.import_module("psycopg").connect(url) if url else sqlite3.connect("portable.db")
    with contextlib.closing(connection):
        now = outbox.add(connection, echo.step(TEXT))
        later = outbox.add(connection, echo.using(delay="1h").step(TEXT))
        connection.commit()
    assert later.status().state == "scheduled"
    assert now.result(60) == TEXT


def use_celery() -> None:
    celery = importlib.import_module("celery").Celery("portable-celery")
    celery.conf.broker_transport = "taskd_worker.celery:Transport"
    celery.conf.result_backend = "taskd_worker.celery:Backend"
    assert celery.send_task("mail", [TEXT]).state == "PENDING"


def use_django() -> None:
    django = importlib.import_module("django")
    importlib.import_module("django.conf").settings.configure(
        USE_TZ=True,
        INSTALLED_APPS=["taskd_worker.django"],
        TASKS={
            "default": {"BACKEND": "taskd_worker.django.TaskdBackend", "OPTIONS": {"NAME": "portable-dj"}}
        },
    )
    django.setup()
    tasks = importlib.import_module("django.tasks" if django.VERSION >= (6,) else "django_tasks")
    task = tasks.task(invoice)
    assert task.enqueue(TEXT).id != asyncio.run(task.aenqueue(TEXT)).id


def invoice(text: str) -> None:
    pass


def main() -> None:
    with app.testing():
        assert both.submit(TEXT).result() == TEXT
    assert both.submit(TEXT).result(60) == TEXT
    assert asyncio.run(submit_concurrently()) == [TEXT * 10_000] * 10 + [TEXT] * 3
    use_outbox()
    use_celery()
    use_django()


if __name__ == "__main__":
    if sys.argv[1:]:
        runpy.run_module("taskd_worker", run_name="__main__")
    else:
        importlib.import_module("portable").main()
