"""Tasks that leave background work behind, on top of those in hazards.py."""

import asyncio
import ctypes
import multiprocessing
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import suppress
from types import ModuleType

from hazards import app, note, state, wait_for
from taskd_worker import context
from taskd_worker._worker import executor

executor._GRACE_SECONDS = 0.1

LIBRARY = """
import asyncio, threading, time

def start(daemon=True):
    threading.Thread(target=time.sleep, args=(600,), daemon=daemon).start()

def connect():
    return asyncio.ensure_future(asyncio.Event().wait())
"""
library = sys.modules["library"] = ModuleType("library")
library.__file__ = "/site-packages/library.py"
exec(LIBRARY, vars(library))  # noqa: S102 - the module must appear to be installed


@app.task
async def start_services() -> int:
    library.start()
    state["heartbeat"] = library.connect()
    threading.Thread(target=subprocess.run, args=(["sh", "-c", "touch up; sleep 600"],), daemon=True).start()
    spawn("spawn")
    wait_for("up")
    return os.getpid()


@app.task
async def leave_work(what: str, gate: str = "never") -> int:
    if what == "thread":
        threading.Thread(target=lambda: wait_for(gate) or note("finished", 1)).start()
    elif what == "job":
        ThreadPoolExecutor(1).submit(wait_for, gate)
    elif what == "library":
        library.start(daemon=None)
    elif what == "gather":
        with suppress(asyncio.TimeoutError):
            await asyncio.gather(asyncio.sleep(600), asyncio.wait_for(asyncio.sleep(600), 0))
    else:
        await start(what)
    note(context().id, os.getpid())
    return os.getpid()


@app.task
def miss_the_stop(gate: str) -> None:
    """Keeps the GIL until the gate opens, and returns before the process has read the request to stop."""
    library.start()
    note(context().id, os.getpid())
    sys.setswitchinterval(60)
    libc = ctypes.PyDLL(None)
    while libc.access(gate.encode(), os.F_OK):
        libc.usleep(20_000)


@app.task
def detach(gate: str) -> None:
    spawn("session")
    note(context().id, os.getpid())
    wait_for(gate)


@app.task
def fail_cleanly() -> None:
    subprocess.run(["true"], check=True)
    state["pool"] = ProcessPoolExecutor(1, multiprocessing.get_context("spawn"))
    state["pool"].submit(int).result()
    raise KeyError


@app.task(retries=1, retry_backoff="1ms")
async def abandon(what: str) -> None:
    pid = os.getpid()
    if context().attempt > 1:
        note(context().id, pid)
        return
    if what == "library":
        library.start()
    else:
        await start(what)
    note(context().id, pid)
    raise KeyError


async def start(what: str) -> None:
    if what == "coroutine":
        state["task"] = asyncio.create_task(asyncio.sleep(600))
    elif what == "timer":
        asyncio.get_running_loop().call_later(600, int)
    elif what == "asyncio":
        state["process"] = await asyncio.create_subprocess_exec("sleep", "600", start_new_session=True)
        note(f"{context().id}-subprocess", state["process"].pid)
    else:
        spawn(what)


def spawn(how: str) -> None:
    path = f"{context().id}-subprocess"
    if how == "orphan":
        os.system(f"sleep 600 & echo $! >{path}")
    elif how == "session":
        subprocess.run(["sh", "-c", f"sleep 600 & echo $! >{path}"], start_new_session=True, check=True)
    elif how == "fork":
        multiprocessing.get_context(how).Process(target=leave_group, args=(path,), daemon=True).start()
        wait_for(path)
    else:
        multiprocessing.get_context(how).Process(target=time.sleep, args=(600,), daemon=True).start()


def leave_group(path: str) -> None:
    os.setsid()
    note(path, os.getpid())
    time.sleep(600)
