"""A fresh server, with its workers and clients."""

import argparse
import contextlib
import json
import os
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from harness.cluster import single_node
from harness.processes import ROOT, Process
from harness.sdks import CLIENTS

from ..redis_server import start_redis

# Longer than any scenario takes.
SCENARIO_DEADLINE_S = 600


class Site:
    def __init__(
        self, stack: contextlib.ExitStack, options: argparse.Namespace, server: str, app: str
    ) -> None:
        """`server` is `taskd` or `redis`, and `app` is `taskd` or `celery`."""
        self._stack = stack
        self._directory = Path(
            stack.enter_context(tempfile.TemporaryDirectory(dir=options.data_dir))
        ).absolute()
        self._module = f"bench.systems.values_{app}"
        if server == "taskd":
            node = single_node(
                options.taskd, self._directory, {"archive.url": self._new_directory("archive")}
            )
            stack.callback(node.close)
            self.port, self._pid = node.port, node.process.child.pid
        else:
            self.port, self._pid = start_redis(stack, options.redis, self._directory)
        self._env = {
            "BENCH_PORT": str(self.port),
            "BENCH_SERVER": server,
            "BENCH_VARIANT": "acks_late",
            "PYTHONPATH": f"{ROOT / 'tests/workers'}{os.pathsep}{CLIENTS / 'python/src'}",
        }

    def worker(self, line: str) -> Process:
        """`line` has the arguments of `python -m`, with `{module}` for the application."""
        command = [sys.executable, "-m", *line.format(module=self._module).split()]
        worker = Process(command, self._directory / "python.log", env=self._env, group=True)
        self._stack.callback(worker.close)
        return worker

    def start(self, scenario: str, *numbers: int) -> Process:
        command = [sys.executable, "-m", "bench.values.client", self._module, scenario, *map(str, numbers)]
        client = Process(command, self._directory / "python.log", env=self._env, piped=True)
        self._stack.callback(client.close)
        return client

    def run(self, scenario: str, *numbers: int) -> Any:
        return figures_of(self.start(scenario, *numbers))

    def peak_mib(self) -> float:
        """Returns the highest resident memory that the server's process has had."""
        status = Path(f"/proc/{self._pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) / 1024

    def _new_directory(self, name: str) -> str:
        (self._directory / name).mkdir()
        return str(self._directory / name)


def figures_of(client: Process) -> Any:
    """Waits for a client's exit, and returns its last line."""
    output, _ = client.child.communicate(timeout=SCENARIO_DEADLINE_S)
    if client.child.returncode:
        sys.exit(f"the client failed:\n{client.output()[-4000:]}")
    return json.loads(output.splitlines()[-1])


@contextlib.contextmanager
def started(options: argparse.Namespace, server: str = "taskd", app: str = "taskd") -> Iterator[Site]:
    with contextlib.ExitStack() as stack:
        yield Site(stack, options, server, app)
