"""Tasks that leave background work behind, on top of those in hazards.py."""

import asyncio
import os
import signal
import subprocess
import sys
import threading
import time
from types import ModuleType

from hazards import app, note, state, wait_for
from taskd_worker import context
from taskd_worker._worker import executor, thread_executor

executor._LONG_WAIT_SECONDS = thread_executor._LINGER_SECONDS = 0.1

LIBRARY = """
import concurrent.futures, threading, time

class Service(threading.Thread):
    def run(self):
        time.sleep(600)

def start(function, *args):
    threading.Thread(target=function, args=args).start()

def submit(function, *args):
    concurrent.futures.ThreadPoolExecutor(1).submit(function, *args)
"""
library = sys.modules["library"] = ModuleType("library")
library.__file__ = "/site-packages/library.py"
exec(LIBRARY, vars(library))  # noqa: S102 - the module must appear to be installed


@app.task
def use_library(fail: bool) -> int:
    library.start(time.sleep, 600)
    library.Service().start()
    if fail:
        raise KeyError
    library.submit(time.sleep, 600)
    return os.getpid()


@app.task
def start_service() -> None:
    def refresh() -> None:
        while True:
            time.sleep(600)

    threading.Thread(target=refresh).start()


@app.task(retries=1, retry_backoff="1ms")
async def abandon(what: str) -> None:
    pid = os.getpid()
    if context().attempt > 1:
        note(context().id, pid)
        return
    if what == "daemon":
        threading.Thread(target=wait_for, args=("never",), daemon=True).start()
    elif what == "library":
        started = threading.Event()
        library.start(lambda: started.set() or wait_for("never"))
        started.wait(60)
    elif what == "coroutine":
        state["task"] = asyncio.gather(asyncio.sleep(600))
    else:
        pid = spawn()
    note(context().id, pid)
    raise KeyError


def spawn() -> int:
    return subprocess.Popen(["sleep", "600"]).pid


@app.task
def set_alarm() -> int:
    signal.alarm(600)
    return os.getpid()
