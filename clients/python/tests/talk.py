"""An app whose handlers log, print and write to their streams."""

import asyncio
import logging
import os
import signal
import sys
import time
from itertools import count

from taskd_worker import App, Flow, context

app = App("talk", edition=os.environ.get("TALK_EDITION", "0.7"), typed=False)
logger = logging.getLogger("talk")


@app.task
def say(*words: str) -> None:
    for word in words:
        context().write(word)


@app.task
def repeat(word: str, times: int) -> str:
    say(word)
    return word * times


@app.task
def silent() -> None:
    pass


def spelled(name: str) -> list[bytes]:
    """Returns a line as single bytes, which split its characters."""
    return [bytes([byte]) for byte in f"{name} é€😀\n".encode()]


@app.task
def spell(name: str) -> None:
    for byte in spelled(name):
        sys.stdout.buffer.write(byte)
        context().write(name)
        time.sleep(0.002)


@app.task
async def aspell(name: str) -> None:
    for byte in spelled(name):
        sys.stdout.buffer.write(byte)
        context().write(name)
        await asyncio.sleep(0.002)


@app.task
def hold(*words: str) -> None:
    """Writes, and is then silent until it is cancelled."""
    say(*words)
    while not context().cancelled:
        time.sleep(0.01)


@app.task
def interject() -> None:
    print("unfinished", end="")
    logger.warning("a record")


@app.task
def fork() -> None:
    if not (pid := os.fork()):
        say("from ", "a fork")
        os._exit(0)
    os.waitpid(pid, 0)


@app.task
def crash() -> None:
    say("last ", "words")
    print("about to", end=" ")
    print("crash")
    os.kill(os.getpid(), signal.SIGKILL)


@app.task(retries=1, retry_backoff="1ms")
def stumble() -> None:
    logger.warning("%s", "long " * 2000)
    context().write(f"try {context().attempt}")
    if context().attempt == 1:
        raise ValueError("stumbled")


@app.task
def flood() -> None:
    for number in count():
        if context().cancelled:
            return
        context().write(f"{number:0999}\n")
        time.sleep(0.0005)


@app.workflow
def greeting(flow: Flow) -> None:
    flow.run("hello", say.step("hello "))
    flow.run("quiet", silent.step())
    flow.run("name", say.step("world"))


@app.workflow
def speech(flow: Flow) -> None:
    flow.run("child", greeting.step())
    flow.sleep("pause", "1ms")
    flow.run("stop", say.step("!"))
