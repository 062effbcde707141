"""Disconnect tolerance while a single node is down, with the current SDKs and those of release 0.4.

The cases that can share a node are in `conformance/tolerance.py`.
"""

import contextlib
import signal
import time
from pathlib import Path

import pytest
from harness.cluster import short_fence, single_node
from harness.processes import ROOT, is_running, poll
from harness.records import overlaps
from harness.sdks import RUNTIMES, SDKS, Client, Project, unpack

LEASE_S = 6
FOREVER_MS = 600_000


@pytest.mark.usefixtures("npm_package")
def test_only_tolerant_handlers_of_current_workers_survive(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path
) -> None:
    node = stack.enter_context(contextlib.closing(single_node(taskd, tmp_path, short_fence(LEASE_S))))
    current = Project(stack, tmp_path / "current")
    sdks = unpack(ROOT / "tests/released/4/sdks.tar.gz", tmp_path / "sdks")
    released = Project(stack, tmp_path / "released", sdks)
    process = current.client("python", node.url)
    survivors, victims = [], []
    for runtime in RUNTIMES:
        current.worker(runtime, runtime, node.url, "--concurrency", "2")
        client = Client(process, runtime)
        survivors.append(current.started(client.submit("bystander", disconnect_tolerance="10m")))
        victims.append((current, current.started(client.submit("work", 1, FOREVER_MS))))
    for sdk in SDKS:
        released.worker(sdk, f"old-{sdk}", node.url, "--concurrency", "2", module="released")
        task = Client(process, f"old-{sdk}").submit("work", 1, FOREVER_MS, 0, disconnect_tolerance="10m")
        victims.append((released, released.started(task)))

    node.stop(signal.SIGKILL)
    lease_end_ns = time.monotonic_ns() + LEASE_S * 10**9
    poll("the end of the lease", lambda: time.monotonic_ns() > lease_end_ns + 10**9)
    for project, first in victims:
        assert not is_running(first.pid)
        assert project.started(first.task).last_ns < lease_end_ns
    node.start()

    # A worker that has killed a tolerant handler reports that, so its task does not wait for the tolerance.
    for project, first in victims:
        assert client.result(first.task) == [1, project.started(first.task, 2).attempt]
        assert overlaps(project.records.executions(first.task)) == []
    for first in survivors:
        (current.directory / f"finish-{first.task}").touch()
        assert client.result(first.task) == [0, first.attempt]
        assert len(current.records.executions(first.task)) == 1
