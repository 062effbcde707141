"""A backlog fills the task log and keeps failing, while other users of the cluster must continue."""

import contextlib
import json
import random
import signal
import time
from collections import Counter
from pathlib import Path

import pytest
from harness.availability import REQUEST_ERRORS, Period, Probe, longest_gap_s
from harness.cluster import Cluster, Node, start_zookeeper
from harness.processes import DEADLINE_S, poll
from harness.sdks import Project

pytestmark = pytest.mark.long

APP = "shop"
BATCH_TASKS = 500
# The longest time without a scheduled run, a task of the second kind or a task list. Each is due once
# a second, but the backlog saturates the machine.
GAP_S_MAX = 15
REPORT_INTERVAL_S = 30
ORDER = {
    "kind": f"{APP}.store",
    "worker": True,
    "payload": json.dumps({"args": ["x" * 1000]}),
    "retries": 1000,
    # The default of five minutes would only prolong the recovery.
    "retry_backoff_max": "20s",
}


class Incident:
    """The cluster, and the application in `apps/outage.py`."""

    def __init__(self, cluster: Cluster, project: Project) -> None:
        self.accepted: set[str] = set()
        self._cluster = cluster
        self._running = cluster.nodes
        self._failures, self._successes = project.directory / "failures", project.directory / "successes"
        self._failures.touch()
        self._successes.touch()
        self._start = self._reported = time.monotonic()

    def node(self) -> Node:
        return random.choice(self._running)

    def failures(self) -> int:
        return self._failures.stat().st_size

    def submit_orders(self) -> str | None:
        """Submits one batch. Returns the reason if none of it was accepted."""
        tasks = self.node().post("/v1/tasks", {"tasks": [ORDER] * BATCH_TASKS})["tasks"]
        accepted = [task["id"] for task in tasks if not task.get("error")]
        self.accepted.update(accepted)
        return None if accepted else str(tasks[0]["error"]["message"])

    def run_second_kind(self) -> None:
        node = self.node()
        task = node.post("/v1/tasks", {"kind": f"{APP}.add", "worker": True, "payload": {"args": [1, 2]}})
        response = node.post("/v1/tasks/wait", {"ids": [task["id"]], "wait_ms": GAP_S_MAX * 1000})
        if [outcome.get("result") for outcome in response["tasks"]] != ["3"]:
            raise RuntimeError(f"task {task['id']} has no result: {response}")

    def kill_leader(self) -> Period:
        """Returns the time until both other nodes report a serving successor."""
        leader, start = self._cluster.leader(), time.monotonic()
        self._running = [node for node in self._running if node is not leader]
        leader.stop(signal.SIGKILL)

        def is_replaced(node: Node) -> bool:
            seen = node.get("/v1/status")["leader"]
            return bool(seen and seen["serving"] and seen["node"] != leader.name)

        poll("a new leader", lambda: all(map(is_replaced, self._running)))
        return Period(start, time.monotonic())

    def observe_until(self, end: float) -> None:
        while time.monotonic() < end:
            time.sleep(0.5)
            if time.monotonic() - self._reported >= REPORT_INTERVAL_S:
                self.report(f"{self.failures():,} failed attempts")

    def drain(self) -> int:
        """Waits while the handler makes progress. Returns the number of tasks that it has not completed."""
        remaining, progressed = self.accepted, time.monotonic()
        while remaining and time.monotonic() - progressed < DEADLINE_S:
            self.observe_until(time.monotonic() + 2)
            if completed := remaining.intersection(self._successes.read_text().split()):
                remaining, progressed = remaining - completed, time.monotonic()
        return len(remaining)

    def final_states(self) -> Counter[str]:
        """Counts the accepted tasks by final state. A full log can purge the states of finished tasks."""
        node, pending, states = self.node(), list(self.accepted), Counter[str]()
        while pending:
            response = node.post("/v1/tasks/wait", {"ids": pending[:1000], "wait_ms": 25_000})
            found = {task["id"]: task["state"] for task in response["tasks"]}
            found |= dict.fromkeys(response["unknown"], "purged")
            assert found, f"the handler completed {pending[0]}, but the task is unfinished"
            states.update(found.values())
            pending[:1000] = [task for task in pending[:1000] if task not in found]
        return states

    def report(self, event: str) -> None:
        self._reported = time.monotonic()
        try:
            status = self.node().get("/v1/status")
            live = f"{status['log']['live_bytes'] / 2**20:.1f} MiB" if status["log"] else "unknown"
            details = f"log {live}; {status['tasks']}; {status['health']}: {status['summary']}"
        except REQUEST_ERRORS as error:
            details = f"no status: {error}"
        print(f"{self._reported - self._start:4.0f} s: {event}; {details}", flush=True)


@pytest.fixture
def cluster(
    request: pytest.FixtureRequest, stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, zookeeper: Path
) -> Cluster:
    print(f"\nlogs are in {tmp_path}")
    settings: dict[str, object] = {"coordination.hosts": start_zookeeper(stack, zookeeper, tmp_path)}
    if mib := request.config.getoption("--log-mib"):
        settings |= {"tasks.log_bytes_budget": mib << 20, "tasks.log_bytes_reserve": (mib << 20) // 8}
    return Cluster(stack, taskd, tmp_path, APP, settings)


def test_failing_backlog_does_not_stop_the_cluster(
    request: pytest.FixtureRequest, stack: contextlib.ExitStack, tmp_path: Path, cluster: Cluster
) -> None:
    outage_s = request.config.getoption("--outage")
    project, urls = Project(stack, tmp_path), ",".join(node.url for node in cluster.nodes)
    incident = Incident(cluster, project)
    project.worker("python", APP, urls, "--processes", "1", token=cluster.work_token)
    tick = ["--worker", "--kind", f"{APP}.work", "--payload", '{"args": [0, 0]}']
    incident.node().cli("schedule", "add", "ticks", "--cron", "* * * * * *", *tick)
    poll("the first scheduled run", project.records.executions)

    start = time.monotonic()
    probes = {
        "second kind": Probe(incident.run_second_kind, 1),
        "task list": Probe(lambda: incident.node().cli("task", "list"), 1),
    }
    for probe in probes.values():
        stack.callback(probe.close)
    rejection = poll("the log to fill", incident.submit_orders, 10 * DEADLINE_S)
    incident.report(f"{len(incident.accepted):,} tasks accepted, then: {rejection}")
    log = incident.node().get("/v1/status")["log"]
    assert log["live_bytes"] >= 0.85 * log["budget_bytes"], f"rejected too early: {rejection}"

    flags = ["--processes", "1", "--concurrency", "256"]
    project.worker("python", APP, urls, *flags, token=cluster.work_token, module="outage")
    poll("the first failure", incident.failures)
    failing = time.monotonic()
    # The application keeps submitting, and takes any space that becomes available.
    with contextlib.closing(Probe(incident.submit_orders, 5)):
        incident.observe_until(failing + outage_s * 0.7)
        failover = incident.kill_leader()
        incident.report(f"the killed leader was replaced after {failover.end - failover.start:.1f} s")
        incident.observe_until(failing + outage_s)
    (project.directory / "recovered").touch()
    recovered = time.monotonic()
    unfinished = incident.drain()
    whole = Period(start, time.monotonic())
    incident.report(f"{unfinished:,} tasks remain")

    violations = [f"{unfinished:,} tasks did not finish"] if unfinished else []
    successes = {"schedule": [run.start_ns / 1e9 for run in project.records.executions()]}
    for name, probe in probes.items():
        probe.close()
        successes[name] = probe.successes
        if errors := [error for period, error in probe.errors if not period.overlap_s(failover)]:
            violations.append(f"{name}: {len(errors)} errors outside the failover, first: {errors[0]}")
    for name, times in successes.items():
        gap_s = longest_gap_s(times, whole, failover)
        print(f"{name}: {len(times):,} successes, longest gap outside the failover {gap_s:.1f} s")
        if gap_s > GAP_S_MAX:
            violations.append(f"{name}: no success for {gap_s:.0f} s")
    states = Counter[str]() if unfinished else incident.final_states()
    if states.keys() - {"succeeded", "purged"}:
        violations.append(f"tasks did not succeed: {dict(states)}")
    print(
        f"{len(incident.accepted):,} tasks, {incident.failures():,} failed attempts in {outage_s} s, "
        f"failover {failover.end - failover.start:.1f} s, recovery {whole.end - recovered:.0f} s, "
        f"final states {dict(states)}, {len(violations)} violations"
    )
    if violations:
        pytest.fail("\n".join(violations), pytrace=False)
