"""The number of waiting workflows that the default task log holds, through a crash of the leader."""

import contextlib
import signal
import time
from pathlib import Path

import pytest
from harness.cluster import Cluster
from harness.processes import DEADLINE_S
from harness.sdks import Client, Project

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("npm_package")]

APP = "flows"
WORKFLOWS = 40_000
BATCH = 500


def wait_until_idle(cluster: Cluster) -> None:
    """Waits until no task is ready for a worker. Fails if the number stays the same."""
    last, since, idle = None, time.monotonic(), 0
    while idle < 3:
        time.sleep(1)
        kinds = cluster.leader().get("/v1/workers")["kinds"]
        if kinds != last:
            last, since = kinds, time.monotonic()
        assert time.monotonic() < since + DEADLINE_S, kinds
        idle = 0 if any(kind["queued"] or kind["running"] for kind in kinds) else idle + 1


def test_waiting_workflows_survive_a_leader_crash(
    stack: contextlib.ExitStack, taskd: Path, tmp_path: Path
) -> None:
    cluster, project = (Cluster(stack, taskd, tmp_path, APP, {}), Project(stack, tmp_path))
    url = ",".join(node.url for node in cluster.nodes)
    client = Client(project.client("typescript", url, cluster.submit_token), APP, "workflows")
    flags = ("--concurrency", "256")
    project.worker("typescript", APP, url, *flags, token=cluster.workflow_token, module="workflows")
    leader, start = cluster.leader(), time.monotonic()
    batches = [[[str(first + number)] for number in range(BATCH)] for first in range(0, WORKFLOWS, BATCH)]
    ids = [id for batch in batches for id in client.submit_many("order", batch)]
    wait_until_idle(cluster)
    assert cluster.leader() is leader
    status = Path(f"/proc/{leader.process.child.pid}/status").read_text()
    print(
        f"\n{WORKFLOWS:,} workflows wait after {time.monotonic() - start:.0f} s; the log has "
        f"{leader.metric('taskd_log_live_bytes') / 2**20:.0f} MiB, and the leader "
        f"{int(status.partition('VmRSS:')[2].split()[0]) // 1024} MiB"
    )

    leader.stop(signal.SIGKILL)
    start = time.monotonic()
    client.signal(ids[-1], "delivered", "last")
    assert client.result(ids[-1])["delivery"] == "last"
    print(f"the newest one finished {time.monotonic() - start:.1f} s after the leader was killed")
    leader = cluster.leader()
    # The log is three quarters full, so it retains only about 800 finished workflows.
    for batch in (ids[:BATCH], ids[BATCH : 2 * BATCH]):
        for id in batch:
            client.signal(id, "delivered", id)
        assert [result["delivery"] for result in client.results(batch)] == batch
    assert cluster.leader() is leader
