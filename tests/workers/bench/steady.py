"""A node with default settings whose retention is purging tasks."""

import json
import time

from harness.cluster import Node
from harness.costs import cpu_seconds
from harness.processes import poll

_BATCH_TASKS = 1000
_BACKLOG_TASKS = 10_000
# Worker tasks are purged only at `tasks.retention_bytes`, which holds about 200,000 of these.
_FILL_TASKS_MAX = 2_000_000
_QUIET_S = 0.5


def fill(node: Node) -> None:
    """Keeps the workers of a new node busy until it has purged as many tasks as it retains."""
    start, submitted = time.monotonic(), 0

    def finished() -> float:
        return node.metric("taskd_tasks_ended_total")

    def retained() -> float:
        return node.metric('taskd_tasks{state="succeeded"}')

    while finished() < 2 * max(retained(), _BACKLOG_TASKS):
        if submitted >= _FILL_TASKS_MAX:
            raise RuntimeError(f"the node still retains {retained():.0f} of {submitted} tasks")
        for _ in range(_BACKLOG_TASKS // _BATCH_TASKS):
            payloads = (json.dumps({"args": [number]}) for number in range(_BATCH_TASKS))
            tasks = [{"kind": "bench.increment", "worker": True, "payload": each} for each in payloads]
            if not all(task["id"] for task in node.post("/v1/tasks", {"tasks": tasks})["tasks"]):
                raise RuntimeError("the node has rejected a task")
        submitted += _BACKLOG_TASKS
        poll("the workers", lambda: finished() >= submitted - _BACKLOG_TASKS)  # noqa: B023
    poll("the last tasks", lambda: finished() >= submitted)
    seconds = time.monotonic() - start
    print(f"taskd retains {retained():.0f} of {submitted} tasks after {seconds:.0f} s of warm-up", flush=True)


def settle(node: Node) -> None:
    """Completes the node's deferred work, which would otherwise slow down the next system."""
    # This query makes the leader archive its backlog.
    node.get("/v1/trends?by=kind&name=none")

    def is_quiet() -> bool:
        before = cpu_seconds(node.process.child.pid)
        time.sleep(_QUIET_S)
        is_idle = cpu_seconds(node.process.child.pid) - before < _QUIET_S / 20
        return is_idle and not node.metric("taskd_archive_backlog_tasks")

    poll("an idle node", is_quiet)
