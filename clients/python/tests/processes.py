"""Starts and stops workers for the tests."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from taskd_worker import App
from taskd_worker._client.transport import Request

TESTS = Path(__file__).resolve().parent
WORKER = [sys.executable, "-m", "taskd_worker"]


def environment(**variables: str) -> dict[str, str]:
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("TASKD_")}
    paths = [str(TESTS.parent / "src"), str(TESTS), *filter(None, [os.environ.get("PYTHONPATH")])]
    return {**inherited, "PYTHONPATH": os.pathsep.join(paths), **variables}


def binary() -> str:
    assert "TASKD_BIN" in os.environ, "set TASKD_BIN to the path of a taskd binary"
    return os.path.abspath(os.environ["TASKD_BIN"])


def until(condition: Callable[[], Any], what: str, timeout: float = 60) -> Any:
    deadline = time.monotonic() + timeout
    while not (value := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.02)
    return value


class Worker:
    """A command that must connect to a node, and exit with code 0 after SIGTERM."""

    def __init__(self, directory: Path, command: list[str], env: dict[str, str]) -> None:
        self.directory = directory
        self._log = directory / f"worker-{time.monotonic_ns()}.log"
        with self._log.open("w") as log:
            self.process = subprocess.Popen(command, cwd=directory, env=env, stdout=log, stderr=log)

    def log(self) -> str:
        return self._log.read_text(errors="replace")

    def __enter__(self) -> Any:
        try:
            until(lambda: "is connected" in self.log() or self.process.poll() is not None, "the worker")
            assert self.process.poll() is None, self.log()
        except BaseException:
            self.process.kill()
            self.process.wait()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.process.terminate()
        try:
            assert self.process.wait(45) == 0, self.log()
        finally:
            self.process.kill()


class Dev(Worker):
    def __init__(self, directory: Path, *arguments: str) -> None:
        super().__init__(directory, [*WORKER, "dev", *arguments], environment(TASKD_BIN=binary()))
        self.url = f"unix:{directory}/.taskd/taskd.sock"

    def get(self, path: str) -> dict[str, Any]:
        return App("test", url=self.url)._client.request(Request("GET", path))
