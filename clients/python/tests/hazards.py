"""Tasks that crash, hang and leave work behind. They communicate through files in the working directory."""

import asyncio
import ctypes
import logging.config
import multiprocessing
import os
import resource
import signal
import sqlite3
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Any

from taskd_worker import App, context

app = App("hazards", capture_logs=True, request_timeout=60)
IMPORTED_BY = os.getpid()
state: dict[str, Any] = {}


def note(name: str, text: object) -> None:
    with open(name, "a") as file:
        file.write(f"{text}\n")


def wait_for(name: str) -> None:
    while not Path(name).exists():
        time.sleep(0.02)


@app.on_startup
def start() -> None:
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    handlers = {"console": {"class": "logging.StreamHandler"}}
    logging.config.dictConfig(
        {"version": 1, "handlers": handlers, "root": {"handlers": ["console"], "level": "INFO"}}
    )
    state["database"] = sqlite3.connect(":memory:")


@app.on_startup
async def start_loop() -> None:
    state["loop"] = asyncio.get_running_loop()


@app.on_shutdown
async def stop() -> None:
    note(f"shutdown-{os.getpid()}", asyncio.get_running_loop() is state["loop"])


@app.on_shutdown
def fail_to_stop() -> None:
    note(f"shutdown-{os.getpid()}", "first")
    raise OSError("a hook failed")


@app.task
def pid(leak_mib: int = 0) -> int:
    state[context().id] = b"x" * (leak_mib << 20)
    return os.getpid()


@app.task(queue="mail")
def mail() -> None:
    pass


@app.task
def use_main_thread() -> bool:
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    state["database"].execute("select 1")
    return os.getppid() == IMPORTED_BY


@app.task
async def use_loop() -> bool:
    return asyncio.get_running_loop() is state["loop"] and use_main_thread()


@app.task
def hold(gate: str, spawn: bool = False) -> int:
    if spawn:
        note(f"{context().id}-subprocess", subprocess.Popen(["sleep", "600"]).pid)
    note(context().id, os.getpid())
    wait_for(gate)
    return os.getpid()


@app.task(retry_backoff="1ms")
def crash() -> None:
    logging.getLogger(context().id).info("about to crash")
    ctypes.string_at(0)


@app.task
def fail(lines: int) -> None:
    for number in range(lines):
        logging.getLogger(context().id).info("line %d", number)
    raise KeyboardInterrupt


def stuck(how: str) -> None:
    if how == "native":
        mutex, library = ctypes.create_string_buffer(128), ctypes.PyDLL(None)
        library.pthread_mutex_lock(mutex)
        library.pthread_mutex_lock(mutex)
    while how == "reporting":
        context().progress(1)
    time.sleep(600)


@app.task
def hang(how: str) -> None:
    try:
        stuck(how)
    finally:
        note(context().id, type(sys.exc_info()[1]).__name__)


@app.task
async def ahang(how: str) -> None:
    try:
        await (asyncio.sleep(600) if how == "await" else stuck(how))
    finally:
        await asyncio.sleep(0.01)
        note(context().id, type(sys.exc_info()[1]).__name__)


@app.task
async def leave(what: str) -> int:
    async def later() -> None:
        await asyncio.sleep(600)

    if what == "thread":
        threading.Thread(target=time.sleep, args=(600,), daemon=True).start()
    elif what == "timer":
        asyncio.get_running_loop().call_later(600, os._exit, 1)
    elif what == "coroutine":
        state["task"] = asyncio.create_task(later())
    else:
        asyncio.get_running_loop().call_soon(sys.exit)
        await asyncio.wait_for(asyncio.to_thread(int), 600)
    return os.getpid()


@app.task
def delegate(gate: str) -> None:
    threading.Thread(target=wait_for, args=(gate,)).start()
    note(context().id, os.getpid())


@app.task
def use_multiprocessing() -> list[int | None]:
    forking, codes = multiprocessing.get_context("fork"), []
    for _ in range(3):
        child = forking.Process(target=time.sleep, args=(600,))
        child.start()
        child.terminate()
        child.join(20)
        codes.append(child.exitcode)
    with forking.Pool(1) as pool:
        return codes + pool.map(abs, [-1])
