"""Handlers that damage their process in every call. `hazards.mjs` defines the same tasks."""

import asyncio
import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable
from typing import Any

from recording import RECORDS, finish, record
from taskd_worker import context

leaked: list[bytes] = []


def die() -> None:
    record("start")
    os.kill(os.getpid(), signal.SIGKILL)


def hang() -> None:
    record("start")
    time.sleep(600)


def leak(mib: int) -> None:
    record("start")
    leaked.append(b"x" * (mib << 20))


def explode() -> None:
    raise RuntimeError("outside the handler")


def raise_in_timer(after_ms: int, return_ms: int) -> None:
    record("start")
    threading.Timer(after_ms / 1000, explode).start()
    time.sleep(return_ms / 1000)


async def raise_unawaited(after_ms: int, return_ms: int) -> None:
    record("start")
    asyncio.get_running_loop().call_later(after_ms / 1000, explode)
    await asyncio.sleep(return_ms / 1000)


def abandon_subprocess() -> None:
    raise RuntimeError(subprocess.Popen(["sleep", "600"]).pid)


def bystander() -> list[int]:
    """Does no damage, and runs until the test creates a file."""
    record("start")
    while not RECORDS.with_name(f"finish-{context().id}").exists():
        time.sleep(0.05)
    return finish(0)


HANDLERS: list[Callable[..., Any]] = [die, hang, leak, raise_in_timer, raise_unawaited, bystander]
HANDLERS += [abandon_subprocess]
