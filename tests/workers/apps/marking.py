"""Handlers that write the records that `harness/marks.py` reads."""

import json
import os
import time

from recording import RECORDS
from taskd_worker import context

marks = os.open(RECORDS.with_name("marks"), os.O_WRONLY | os.O_APPEND | os.O_CREAT)


def mark(tag: str, name: str, seen: object = None, ms: int = 0) -> str:
    """Records its call, and returns a text that identifies the call."""
    call = f"{context().id}.{context().attempt}"
    os.write(marks, f"\t{json.dumps([tag, name, call, seen])}\n".encode())
    time.sleep(ms / 1000)
    return call


def is_released(tag: str) -> bool:
    return RECORDS.with_name(f"release-{tag}").exists()


def hold(tag: str) -> str:
    """Runs until the file `release-TAG` exists."""
    mark(tag, "hold")
    while not (is_released(tag) or context().cancelled):
        time.sleep(0.02)
    return "held"
