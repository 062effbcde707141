"""The task `work` of `handlers.py`, written for the SDK of release 0.4. `released.mjs` is equivalent."""

import os
import time
from typing import Any

from recording import BEAT_S, beats, count_call, finish, record
from taskd_worker import App, Task, context


def work(number: int, ms: int, failures: int) -> list[int] | None:
    call = count_call() if failures else 0
    for _ in beats(ms, call):
        time.sleep(BEAT_S)
        if context().cancelled:
            record("stop")
            return None
    if 0 < call <= failures:
        raise RuntimeError("try again")
    return finish(number)


def define(name: str) -> tuple[App, dict[str, Task[..., Any]]]:
    defined = App(name, request_timeout=60)
    return defined, {"work": defined.task(work)}


app, _ = define(os.environ["SUITE_APP"])
