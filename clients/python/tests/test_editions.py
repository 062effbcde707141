"""The defaults that an edition selects. `test_strict_replay.py` covers strict replay."""

import signal
from datetime import date
from pathlib import Path
from typing import Any

import pytest
from processes import WORKER, Dev, Worker, environment, until
from taskd_worker import App

APP = """
import os, threading
from taskd_worker import App

app = App("editions", edition={edition!r})
with open("imports", "a") as file:
    print(os.getpid(), file=file)

def pool():
    if str(os.getpid()) in open("imports").read().split():
        return "thread"
    return "process" if threading.current_thread() is threading.main_thread() else "unknown"

app.task(name="blocking")(pool)
app.workflow(name="flow", queue="async")(lambda flow: None)

@app.task(queue="async")
async def where():
    return pool()
"""


@pytest.mark.parametrize(
    ("options", "is_typed", "captures_logs"),
    [
        ({}, False, False),
        ({"edition": "0.5"}, True, True),
        ({"edition": "0.5", "typed": False}, False, True),
        ({"edition": "0.5", "capture_logs": False}, True, False),
    ],
)
def test_options_override_the_edition(options: dict[str, Any], is_typed: bool, captures_logs: bool) -> None:
    app = App("shop", **options)

    @app.task
    def today() -> date:
        return date(2030, 1, 1)

    with app.testing():
        assert today.submit().result() == (date(2030, 1, 1) if is_typed else "2030-01-01")
    assert (today.kind, app._capture_logs) == ("shop.today", captures_logs)


@pytest.mark.parametrize("edition", ["0.4", "0.8", "", 0.5, ["0.5"]])
def test_an_unknown_edition_is_rejected(edition: Any) -> None:
    with pytest.raises(ValueError, match=r"unknown edition .* supports '0\.5'"):
        App("shop", edition=edition)


@pytest.mark.parametrize(
    ("edition", "flags", "pool"),
    [
        (None, [], "thread"),
        ("0.5", [], "process"),
        ("0.5", ["--pool", "thread"], "thread"),
        ("0.5", ["--processes", "1"], "thread"),
        ("0.5", ["--queue", "async"], "thread"),
    ],
)
def test_the_default_pool(dev: Dev, tmp_path: Path, edition: str | None, flags: list[str], pool: str) -> None:
    (tmp_path / "editions.py").write_text(APP.format(edition=edition))
    where = App("editions", url=dev.url).task(name="where")(lambda: "")
    command = [*WORKER, "run", "editions:app", "--concurrency", "2", *flags]

    def imports() -> int:
        return len((tmp_path / "imports").read_text().split())

    def slots() -> list[int]:
        workers = dev.get("/v1/workers")["workers"]
        return [each["slots"] for each in workers if each["worker"] in worker.log()]

    with Worker(tmp_path, command, environment(TASKD_URL=dev.url)) as worker:
        assert (where.submit().result(60), imports()) == (pool, 1)
        until(lambda: slots() == [2], "all slots")
        worker.process.send_signal(signal.SIGHUP)
        until(lambda: imports() == 2, "the reload")
        assert where.submit().result(60) == pool
