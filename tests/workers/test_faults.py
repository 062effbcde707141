"""Tasks through HAProxy and three nodes, under faults, checked against the handlers' own records.

    clients and workers ─▶ one lossy proxy each ─▶ HAProxy ─▶ three nodes ─▶ keeper

Both SDKs submit and run the same kinds, so retries and locks pass between the languages.
"""

import contextlib
import functools
import itertools
import random
import signal
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from harness.cluster import Cluster, short_fence, start_haproxy
from harness.processes import poll
from harness.proxy import Proxy
from harness.records import Submission, violations
from harness.sdks import RUNTIMES, SDKS, Client, ClientError, Project, Worker

APP = "faults"
LEASE_S = 4
SETTINGS = {
    **short_fence(LEASE_S),
    "coordination.session_timeout": "2s",
    "coordination.tick": "500ms",
    "coordination.margin": "600ms",
    "election.hold_down": "1s",
}
WORKER_FLAGS = ("--shutdown-timeout", "500ms", "--kill-grace", "300ms")
RETRIES = {"retries": 100, "retry_backoff": "50ms", "retry_backoff_max": "200ms"}
DROP_PROBABILITY = 0.05
LOCKS = 8
# The time over which the tasks that accompany one fault are submitted.
FAULT_INTERVAL_S = 1.0
# The first execution of a victim outlasts the test, so it overlaps with its retry unless something stops it.
VICTIM_MS = 3_600_000


class Run:
    """A cluster with two workers of each runtime and one client of each SDK, and its faults."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path, taskd: Path, haproxy: Path, seed: int):
        self.random = random.Random(seed)
        self.cluster = Cluster(stack, taskd, directory, APP, SETTINGS)
        self.port = start_haproxy(stack, haproxy, directory, self.cluster.nodes)
        self.project = Project(stack, directory)
        self.proxies: list[Proxy] = []
        self.workers: dict[str, tuple[Worker, Proxy]] = {}
        self.retired: list[Worker] = []
        self.submissions: list[Submission] = []
        self.victims: list[str] = []
        self.numbers = itertools.count()
        token = self.cluster.submit_token
        self.clients = [Client(self.project.client(sdk, self.proxy().url, token), APP) for sdk in SDKS]
        for worker in [self.deploy(runtime) for runtime in RUNTIMES * 2]:
            worker.wait_until(self.cluster.leader(), "ready")

    def proxy(self) -> Proxy:
        chance = random.Random(self.random.random())
        self.proxies.append(Proxy(self.port, lambda _: chance.random() < DROP_PROBABILITY))
        self.project.stack.callback(self.proxies[-1].close)
        return self.proxies[-1]

    def deploy(self, runtime: str) -> Worker:
        proxy = self.proxy()
        flags = (*WORKER_FLAGS, "--label", f"runtime={runtime}")
        worker = self.project.worker(runtime, APP, proxy.url, *flags, token=self.cluster.work_token)
        self.workers[worker.name] = (worker, proxy)
        return worker

    def submit(self, client: Client, count: int, seed: float) -> None:
        """Submits tasks one by one. Some share locks, and some fail once."""
        chance, start = random.Random(seed), time.monotonic()
        for index in range(count):
            time.sleep(max(0.0, start + FAULT_INTERVAL_S * (index + 1) / count - time.monotonic()))
            number, ms = next(self.numbers), chance.choice((0, 20, 60, 150))
            lock = f"{APP}.lock-{chance.randrange(LOCKS)}" if chance.random() < 0.2 else None
            handler, args = "work", [number, ms, int(chance.random() < 0.1)]
            if chance.random() < 0.3:
                handler, args = "sleep", [number, ms]
            self.submissions.append(
                Submission(client.submit(handler, *args, lock=lock, **RETRIES), number, lock)
            )

    def victim(self, runtime: str) -> str:
        """Starts a long task that ignores cancellation, and returns the name of its worker."""
        while True:
            number = next(self.numbers)
            task = self.clients[0].submit(
                "block", number, VICTIM_MS, require=[f"runtime={runtime}"], **RETRIES
            )
            self.submissions.append(Submission(task, number))
            name = self.project.started(task).worker
            # A worker that is shutting down can receive one last task.
            if name in self.workers:
                self.victims.append(task)
                return name

    def kill_worker(self, runtime: str) -> None:
        self.workers.pop(self.victim(runtime))[0].process.close()
        self.deploy(runtime)

    def redeploy_worker(self, runtime: str) -> None:
        self.retired.append(self.workers.pop(self.victim(runtime))[0])
        self.retired[-1].process.signal(signal.SIGTERM)
        self.deploy(runtime)

    def partition_worker(self, runtime: str) -> None:
        self.workers[self.victim(runtime)][1].partition(LEASE_S + 2)

    def restart_follower(self) -> None:
        node = self.random.choice(self.cluster.followers())
        node.stop(self.random.choice((signal.SIGTERM, signal.SIGKILL)))
        node.start()
        node.wait_until_ready()

    def stop_leader(self, number: signal.Signals) -> None:
        node = self.cluster.leader()
        node.stop(number)
        self.cluster.leader()
        node.start()
        node.wait_until_ready()

    def faults(self) -> list[tuple[str, Callable[[], None]]]:
        """Returns each fault once, in random order."""
        found: list[tuple[str, Callable[[], None]]] = [
            ("follower restarts", self.restart_follower),
            ("leader restarts", functools.partial(self.stop_leader, signal.SIGTERM)),
            ("leader kills", functools.partial(self.stop_leader, signal.SIGKILL)),
        ]
        for runtime in RUNTIMES:
            found.append(("worker kills", functools.partial(self.kill_worker, runtime)))
            found.append(("redeployments", functools.partial(self.redeploy_worker, runtime)))
            found.append(("partitions", functools.partial(self.partition_worker, runtime)))
        self.random.shuffle(found)
        return found

    def results(self) -> dict[str, object]:
        """Returns each task's result. If a task fails or does not finish, it has an error instead."""
        tasks = [submission.task for submission in self.submissions]
        found: dict[str, object] = {}
        for client, share in zip(self.clients, (tasks[::2], tasks[1::2]), strict=True):
            try:
                found.update(zip(share, client.results(share), strict=True))
            except ClientError:
                for task in share:
                    try:
                        found[task] = client.result(task, timeout_s=1)
                    except ClientError as error:
                        found[task] = (error, self.cluster.leader().get(f"/v1/tasks/{task}/why"))
        return found


@pytest.fixture
def run(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, haproxy: Path, npm_package: Path, seed: int
) -> Run:
    return Run(stack, tmp_path, taskd, haproxy, seed)


def check(run: Run, tasks: int, rounds: int) -> None:
    start = time.monotonic()
    faults = [fault for _ in range(rounds) for fault in run.faults()]
    share = -(-tasks // (len(faults) * len(run.clients)))
    with ThreadPoolExecutor() as pool:
        for name, inject in faults:
            print(f"{time.monotonic() - start:6.1f} s: {name}")
            submitters = [
                pool.submit(run.submit, client, share, run.random.random()) for client in run.clients
            ]
            # The fault hits while tasks are being submitted and run.
            time.sleep(run.random.uniform(0.1, 0.5) * FAULT_INTERVAL_S)
            inject()
            for submitter in submitters:
                submitter.result()
    results = run.results()

    # No handler may write a record after the check.
    remaining = [worker for worker, _ in run.workers.values()]
    for proxy in run.proxies:
        proxy.heal()
    for worker in remaining:
        # The last replacement may still be starting, and an interpreter that is starting dies of SIGTERM.
        worker.wait_until(run.cluster.leader(), "ready")
        worker.process.signal(signal.SIGTERM)
    exit_codes = {worker.name: worker.process.wait() for worker in run.retired + remaining}
    executions = run.project.records.executions()
    found = violations(run.submissions, results, executions)
    assert not found, "\n".join([f"{len(found)} violations", *found[:20]])
    assert set(exit_codes.values()) == {0}, exit_codes

    # The faults must have had an effect.
    counts = Counter(execution.task for execution in executions)
    dropped = sum(proxy.dropped for proxy in run.proxies)
    epoch = poll("a leader", lambda: run.cluster.leader().get("/v1/status")["leader"])["epoch"]
    assert all(counts[task] > 1 for task in run.victims)
    assert dropped > 0
    assert epoch > 2 * rounds
    injected = ", ".join(f"{count} {name}" for name, count in sorted(Counter(n for n, _ in faults).items()))
    print(
        f"{len(run.submissions):,} tasks succeeded in {len(executions):,} executions, with 0 violations, in "
        f"{time.monotonic() - start:.0f} s: {dropped:,} dropped responses, {injected}, {epoch} epochs"
    )


def test_each_fault_once(run: Run) -> None:
    check(run, tasks=300, rounds=1)


@pytest.mark.long
def test_many_faults(run: Run, request: pytest.FixtureRequest) -> None:
    tasks = request.config.getoption("--tasks")
    check(run, tasks, rounds=max(1, tasks // 1000))
