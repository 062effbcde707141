"""A new node with its default archive, and one worker."""

import contextlib
import shutil
import tempfile
from pathlib import Path

from harness.cluster import single_node
from harness.processes import ROOT
from harness.sdks import CLIENTS, Project

APP = "bench"
MODULE = "output_taskd"
SDK_NAMES = {"python": "Python", "typescript": "TypeScript"}


def new_directory(stack: contextlib.ExitStack, parent: Path) -> Path:
    return Path(stack.enter_context(tempfile.TemporaryDirectory(dir=parent))).absolute()


class Site:
    def __init__(
        self,
        stack: contextlib.ExitStack,
        data_dir: Path,
        *,
        taskd: Path,
        sdk: str,
        slots: int,
        edition: str = "0.7",
        clients: Path = CLIENTS,
    ) -> None:
        directory = new_directory(stack, data_dir)
        self.node = single_node(taskd, directory, {})
        stack.callback(self.node.close)
        self.project = Project(stack, directory, clients)
        for file in ROOT.glob(f"tests/workers/bench/systems/{MODULE}.*"):
            shutil.copy(file, self.project.directory)
        flags = ("--concurrency", str(slots), "--log-level", "warning")
        self.worker = self.project.worker(
            sdk, APP, self.node.url, *flags, module=MODULE, env={"BENCH_EDITION": edition}, is_logged=False
        )
        self.worker.wait_until(self.node, "ready")
        self.node_pid = self.node.process.child.pid
        self.worker_pid = self.worker.process.child.pid
