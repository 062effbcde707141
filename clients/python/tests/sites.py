"""Runs workers for the tasks in hazards.py, and observes their processes."""

import subprocess
from pathlib import Path
from typing import Any

import hazards
import pytest
from processes import WORKER, Dev, Worker, binary, environment, until
from taskd_worker import Handle, TaskFailed
from taskd_worker._endpoints import Settings

both_pools = pytest.mark.parametrize("pool", ["thread", "process"])


class Site:
    def __init__(self, dev: Dev, directory: Path) -> None:
        self.dev, self.directory = dev, directory
        hazards.app._client.reconfigure(Settings(dev.url, "", None))

    def worker(self, pool: str, concurrency: int, *flags: str, module: str = "hazards") -> Worker:
        command = [*WORKER, "run", f"{module}:app", "--pool", pool, "--concurrency", str(concurrency), *flags]
        return Worker(
            self.directory, [*command, "--shutdown-timeout=10s"], environment(TASKD_URL=self.dev.url)
        )

    def notes(self, name: str) -> list[str]:
        path = self.directory / name
        return path.read_text().split() if path.exists() else []

    def started(self, handle: Handle[Any], call: int = 1) -> int:
        return int(until(lambda: self.notes(handle.id)[call - 1 :], "the handler")[0])

    def open(self, gate: str) -> None:
        (self.directory / gate).touch()

    def logs(self, handle: Handle[Any]) -> str:
        env = environment(TASKD_ADDR="unix:.taskd/taskd.sock")
        command = [binary(), "task", "logs", handle.id]
        return subprocess.check_output(
            command, cwd=self.dev.directory, env=env, text=True, stderr=subprocess.STDOUT, timeout=60
        )


def failure(handle: Handle[Any]) -> TaskFailed:
    with pytest.raises(TaskFailed) as raised:
        handle.result(90)
    return raised.value


def stat(pid: int) -> list[str]:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()
    except OSError:
        return ["Z"]


def wait_for_exit(*pids: int) -> None:
    until(lambda: all(stat(pid)[0] == "Z" for pid in pids), f"the exit of {pids}")
