"""Tasks that leave background work behind, on top of those in hazards.py."""

import asyncio
import multiprocessing
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from types import ModuleType

from hazards import app, note, state, wait_for
from taskd_worker import context
from taskd_worker._worker import executor

executor._LONG_WAIT_SECONDS, executor._GRACE_SECONDS = 3, 0.1

LIBRARY = """
import concurrent.futures, threading, time

def start():
    threading.Thread(target=time.sleep, args=(600,), daemon=True).start()

def submit(function, *args):
    concurrent.futures.ThreadPoolExecutor(1).submit(function, *args)
"""
library = sys.modules["library"] = ModuleType("library")
library.__file__ = "/site-packages/library.py"
exec(LIBRARY, vars(library))  # noqa: S102 - the module must appear to be installed


@app.task
def start_service(what: str, gate: str = "never") -> int:
    if what == "thread":
        threading.Thread(target=lambda: wait_for(gate) or note("finished", 1)).start()
    elif what == "job":
        ThreadPoolExecutor(1).submit(wait_for, gate)
    else:
        library.start()
        library.submit(time.sleep, 600)
        subprocess.Popen(["sh", "-c", "sleep 600; true"])
    return os.getpid()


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
    elif what == "coroutine":
        state["task"] = asyncio.gather(asyncio.sleep(600))
    elif what == "asyncio":
        state["process"] = await asyncio.create_subprocess_exec("sleep", "600")
    else:
        spawn(what)
    note(context().id, pid)
    raise KeyError


def spawn(how: str) -> None:
    if how == "orphan":
        os.system("sleep 600 &")
    else:
        multiprocessing.get_context(how).Process(target=time.sleep, args=(600,), daemon=True).start()
