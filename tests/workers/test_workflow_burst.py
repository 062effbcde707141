"""A burst of workflows whose steps together exceed the task log, with default settings and no operator."""

import contextlib
import time
from pathlib import Path

import pytest
from harness.cluster import Cluster
from harness.marks import read_marks
from harness.processes import DEADLINE_S, poll
from harness.sdks import SDKS, Client, Project

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("npm_package")]

APP = "flows"
STEPS = 100
PAYLOAD_BYTES = 6000
TICK_S = 2


def test_a_burst_finishes_while_a_schedule_keeps_running(
    request: pytest.FixtureRequest, stack: contextlib.ExitStack, taskd: Path, tmp_path: Path
) -> None:
    print(f"\nlogs are in {tmp_path}")
    workflows, settings = request.config.getoption("--burst"), {}
    if mib := request.config.getoption("--log-mib"):
        settings = {"tasks.log_bytes_budget": mib << 20, "tasks.log_bytes_reserve": (mib << 20) // 8}
    cluster, project = Cluster(stack, taskd, tmp_path, APP, settings, ["clock"]), Project(stack, tmp_path)
    url, token = ",".join(node.url for node in cluster.nodes), cluster.workflow_token

    def ticks() -> dict[int, float]:
        """Returns the delay of each tick that has run, by its time."""
        return dict(mark.seen for mark in read_marks(project.directory)["clock"])

    project.worker("python", "clock", url, "--concurrency", "1", token=token, module="ticking")
    first = max(poll("a tick", ticks))
    client = Client(project.client("typescript", url, cluster.submit_token), APP, "conversations")
    ids = client.submit_many("campaign", [[STEPS, PAYLOAD_BYTES]] * workflows)
    for sdk, slots in zip(SDKS, ("4", "16"), strict=True):
        project.worker(sdk, APP, url, "--concurrency", slots, token=token, module="conversations")

    start, fill_max, unfinished = time.monotonic(), 0.0, set(ids)
    progress_at = start
    while unfinished:
        leader = cluster.leader()
        log = leader.get("/v1/status")["log"]
        fill_max = max(fill_max, log["live_bytes"] / log["budget_bytes"])
        for task in leader.post("/v1/tasks/wait", {"ids": sorted(unfinished)[:1000], "wait_ms": 0})["tasks"]:
            assert task["state"] == "succeeded", task
            # A full log purges finished tasks immediately, and retains only their states.
            assert task.get("unavailable") or task["result"] == str(STEPS * PAYLOAD_BYTES), task
            unfinished.remove(task["id"])
            progress_at = time.monotonic()
        assert time.monotonic() < progress_at + 5 * DEADLINE_S, leader.cli("cluster", "status", check=False)
        time.sleep(1)
    elapsed_s, end = time.monotonic() - start, time.time()

    poll("a tick after the burst", lambda: max(ticks()) > end)
    delays = ticks()
    assert sorted(set(range(first, int(end), TICK_S)) - delays.keys()) == []
    assert max(delays.values()) < DEADLINE_S
    print(
        f"{workflows} workflows ran {workflows * STEPS:,} steps in {elapsed_s:.0f} s, and the log reached "
        f"{fill_max:.0%} of its budget; {len(delays)} ticks ran, at most {max(delays.values()):.1f} s late"
    )
