"""Transactions commit out of order or roll back while relays, leaders and PostgreSQL are killed."""

import contextlib
import functools
import itertools
import random
import signal
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from conftest import provided
from harness.cluster import Cluster, Node, single_node
from harness.outbox import Ledger
from harness.postgres import Postgres
from harness.processes import DEADLINE_S, Process, poll
from harness.proxy import Proxy
from harness.released import ReleasedRelays
from harness.sdks import SDKS, ClientError

pytestmark = pytest.mark.usefixtures("npm_package")

SETTINGS = {
    "coordination.tick": "500ms",
    "coordination.session_timeout": "4s",
    "tasks.retention_count": 200_000,
}


class Run:
    """Relays with a submit grant, and workers whose own relays lack it."""

    def __init__(
        self, stack: contextlib.ExitStack, directory: Path, taskd: Path, seed: int, is_mixed: bool
    ) -> None:
        """With `is_mixed`, one relay of each pair is of release 0.4, and the releases lead in turn."""
        self.random = random.Random(seed)
        self.postgres = Postgres(stack, provided("TASKD_POSTGRES"), directory / "postgres.log")
        self.ledger = ledger = Ledger(stack, directory, self.postgres, "", "python")
        self.cluster = Cluster(stack, taskd, directory, ledger.app, SETTINGS)
        self.unconfirmed = 0
        self._is_armed = threading.Event()
        proxies = [Proxy(node.port, self._intercept) for node in self.cluster.nodes]
        for proxy in proxies:
            stack.callback(proxy.close)
        self._proxies = ",".join(proxy.url for proxy in proxies)
        urls = ",".join(node.url for node in self.cluster.nodes)
        ledger.env |= {"TASKD_URL": urls, "TASKD_BEARER": self.cluster.submit_token}
        ledger.call("create")
        ledger.sql("CREATE TABLE orders (name text PRIMARY KEY, task text)")
        current = functools.partial(ledger.start, "relay")
        other = ReleasedRelays(stack, ledger).start if is_mixed else current
        pair: list[Callable[..., Process]] = self.random.sample([current, other], 2)
        # The functions that start the next holder and its standby.
        self._starters = itertools.cycle([pair, pair[::-1]])
        self.relays: list[Process] = []
        self._start_relays()
        for sdk in SDKS:
            ledger.start("run", sdk=sdk, TASKD_BEARER=self.cluster.work_token)

    def _start_relays(self) -> None:
        """Starts a relay of each SDK, and lets a random one take the lease."""
        first, second = SDKS if self.random.random() < 0.5 else reversed(SDKS)
        start_holder, start_standby = next(self._starters)
        self.relays = [start_holder(sdk=first, TASKD_URL=self._proxies)]
        poll("a new holder", lambda: self._takes_over(self.relays[0]))
        self.relays.append(start_standby(sdk=second, TASKD_URL=self._proxies))

    def _takes_over(self, relay: Process) -> bool:
        self.ledger.expire_lease()
        return "relaying the outbox" in relay.output()

    def _intercept(self, body: bytes) -> bool:
        if not (self._is_armed.is_set() and b'"existing"' in body):
            return False
        for relay in self.relays:
            relay.signal(signal.SIGKILL)
        self.unconfirmed += 1
        self._is_armed.clear()
        return True

    def kill_relays(self) -> None:
        time.sleep(self.random.random() / 2)
        for relay in self.relays:
            relay.close()
        self._start_relays()

    def kill_relays_after_a_submission(self) -> None:
        self._is_armed.set()
        poll("a submission", lambda: not self._is_armed.is_set())
        self.kill_relays()

    def freeze_relays(self) -> None:
        frozen = self.relays
        for relay in frozen:
            relay.signal(signal.SIGSTOP)
        self._start_relays()
        for relay in frozen:
            relay.signal(signal.SIGCONT)
        self.relays += frozen

    def kill_leader(self) -> None:
        leader = self.cluster.leader()
        leader.stop(signal.SIGKILL)
        leader.start()
        self.cluster.leader()

    def kill_database(self) -> None:
        self.postgres.crash()
        self.postgres.start()


FAULTS = [
    Run.kill_relays,
    Run.kill_relays_after_a_submission,
    Run.freeze_relays,
    Run.kill_leader,
    Run.kill_database,
]


def stalls(node: Node) -> list[str | None]:
    return [view["stalled"] for view in node.get("/v1/workers")["outboxes"]]


def check(run: Run, transactions: int, rounds: int) -> None:
    ledger, done = run.ledger, threading.Event()
    # The producers keep pace with the faults, and continue slowly until all have been injected.
    progress = [0.0]

    def produce(index: int, seed: int) -> int:
        count = 0
        while not done.is_set() or count < transactions / 2:
            is_behind = count < progress[0] * transactions / 2
            size = 100 if is_behind else 10
            ledger.call("transact", index * 10**9 + count, size, seed + count, sdk=SDKS[index])
            count += size
            done.wait(0 if is_behind else 0.5)
        return count

    faults = [fault for _ in range(rounds) for fault in run.random.sample(FAULTS, len(FAULTS))]
    with ThreadPoolExecutor(2) as threads:
        producers = [threads.submit(produce, index, run.random.randrange(10**9)) for index in range(2)]
        try:
            for number, fault in enumerate(faults, 1):
                progress[0] = number / len(faults)
                fault(run)
        finally:
            progress[0] = 1
            done.set()
        started = sum(producer.result() for producer in producers)

    orders = dict(ledger.sql("SELECT task, name FROM orders"))
    assert started / 2 < len(orders) < started
    ledger.wait_for(sent=len(orders))
    assert ledger.call("results", list(orders), 5 * DEADLINE_S) == list(orders.values())
    listed, cursor = [], ""
    while cursor is not None:
        page = run.cluster.leader().get(f"/v1/tasks?limit=1000{cursor and f'&cursor={cursor}'}")
        listed += [task["id"] for task in page["tasks"]]
        cursor = page["next"]
    assert sorted(listed) == sorted(orders)
    # A task that was created twice would repeat an attempt number.
    calls = [(task, attempt, name) for task, attempt, name, _ in ledger.notes()]
    assert len(calls) == len(set(calls))
    assert {task: name for task, _, name in calls} == orders
    # All relays have reported the same outbox, and no fault has left it stalled.
    poll("a healthy outbox", lambda: stalls(run.cluster.leader()) == [None])
    print(
        f"{started:,} transactions committed {len(orders):,} rows, which became {len(listed):,} tasks with "
        f"{len(calls):,} calls; {len(faults)} faults, {run.unconfirmed} after an unconfirmed submission"
    )


@pytest.fixture
def run(stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, seed: int, relays: str) -> Run:
    return Run(stack, tmp_path, taskd, seed, is_mixed=relays == "mixed")


@pytest.mark.parametrize("relays", ["mixed"])
def test_each_fault_once(run: Run) -> None:
    check(run, 400, 1)


@pytest.mark.long
@pytest.mark.parametrize("relays", ["current", "mixed"])
def test_many_faults(run: Run, request: pytest.FixtureRequest) -> None:
    check(run, request.config.getoption("--transactions"), 8)


@pytest.mark.long
def test_database_that_hangs(stack: contextlib.ExitStack, tmp_path: Path, taskd: Path) -> None:
    """Every wait ends, running tasks are unaffected, and statements do not accumulate behind a lock."""
    postgres = Postgres(stack, provided("TASKD_POSTGRES"), tmp_path / "postgres.log")
    node = single_node(taskd, tmp_path, {"coordination.session_timeout": "20s"})
    stack.callback(node.close)
    for sdk in SDKS:
        ledger = Ledger(stack, tmp_path / sdk, postgres, node.url, sdk)
        ledger.env["SUITE_REQUEST_TIMEOUT"] = "3s"
        ledger.call("create")
        worker = ledger.start("run")
        sent, future = ledger.add("sent"), ledger.add("future", delay="1d")
        assert ledger.result(sent) == "sent"
        postgres.signal_all(signal.SIGSTOP)
        try:
            task = {"kind": f"{ledger.app}.note", "worker": True, "payload": '{"args":["direct"]}'}
            assert ledger.result(node.post("/v1/tasks", task)["id"]) == "direct"
            assert ledger.call("state", sent) == "succeeded"
            with pytest.raises(ClientError, match="no response from the database"):
                ledger.call("state", future)
            worker.until("a warning", lambda: "no response from the database" in worker.output())  # noqa: B023
        finally:
            postgres.signal_all(signal.SIGCONT)
        assert ledger.result(ledger.add("resumed")) == "resumed"

        waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'"
        rows = ledger.sql(f"LOCK taskd_outbox; SELECT pg_sleep(25); CREATE TABLE waiting AS {waiting}")
        assert rows == [] and ledger.sql("TABLE waiting")[0][0] <= 1
        assert ledger.result(ledger.add("unlocked")) == "unlocked"
        worker.close()
