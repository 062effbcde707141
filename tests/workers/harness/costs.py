"""Measures what workflows of sequential steps cost: the traffic and the CPU time of a node and a worker."""

import contextlib
import time
from pathlib import Path
from typing import NamedTuple

from .cluster import Node
from .processes import DEADLINE_S
from .proxy import Proxy
from .sdks import Client, Project


class Cost(NamedTuple):
    # The size of the worker's requests and responses.
    bytes: float
    node_cpu_s: float
    worker_cpu_s: float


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
        self._node = node
        self._proxy = project.stack.enter_context(contextlib.closing(Proxy(node.port)))
        self._worker = project.worker(sdk, app, self._proxy.url, "--concurrency", "4", module="conversations")
        self._client = Client(project.client(sdk, node.url), app, "conversations")

    def measure(self, steps: int, result_bytes: int, workflows: int = 1) -> Cost:
        """Runs workflows one after another, and returns their mean cost."""
        before = self._totals()
        for _ in range(workflows):
            id = self._client.submit("sequential", steps, result_bytes)
            if (total := self._client.result(id, 4 * DEADLINE_S)) != steps * result_bytes:
                raise RuntimeError(f"{steps} results of {result_bytes} bytes added up to {total}")
        return Cost(*((new - old) / workflows for old, new in zip(before, self._totals(), strict=True)))

    def _totals(self) -> Cost:
        node, worker = (cpu_seconds(each.process.child.pid) for each in (self._node, self._worker))
        return Cost(self._proxy.forwarded_bytes, node, worker)
