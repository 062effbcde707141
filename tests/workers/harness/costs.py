"""Measures the CPU time of processes, and the traffic of workflows."""

import contextlib
import time
from pathlib import Path

from .cluster import Node
from .processes import DEADLINE_S
from .proxy import Proxy
from .sdks import Client, Project


def cpu_seconds(pid: int) -> float:
    """Returns the CPU time of a process and of its running descendants."""
    # The ID that Linux's clock_getcpuclockid returns. /proc has a resolution of only 10 ms.
    total = time.clock_gettime(~pid << 3 | 2)
    for children in Path(f"/proc/{pid}/task").glob("*/children"):
        with contextlib.suppress(OSError):
            total += sum(cpu_seconds(int(child)) for child in children.read_text().split())
    return total


class Meter:
    """A worker with the edition's default pool, whose traffic passes through a proxy."""

    def __init__(self, project: Project, node: Node, sdk: str) -> None:
        app = f"cost.{sdk[:2]}"
        self._proxy = project.stack.enter_context(contextlib.closing(Proxy(node.port)))
        project.worker(sdk, app, self._proxy.url, "--concurrency", "4", module="conversations")
        self._client = Client(project.client(sdk, node.url), app, "conversations")

    def traffic(self, steps: int, result_bytes: int) -> int:
        """Runs a workflow, and returns the size of the worker's requests and responses."""
        before = self._proxy.forwarded_bytes
        id = self._client.submit("sequential", steps, result_bytes)
        if (total := self._client.result(id, 4 * DEADLINE_S)) != steps * result_bytes:
            raise RuntimeError(f"{steps} results of {result_bytes} bytes added up to {total}")
        return self._proxy.forwarded_bytes - before
