"""The cost of a cold backlog. Both tests print their ratios.

Latency: two databases of one server, of which one has the future rows, each have a worker with its relay.
In each of 300 rounds, both receive one task after a random pause, in random order, and so share the
machine's noise. The latency lasts from the call of the producer to the start of the handler. The ratio of
the medians must not exceed 1.5. Every future row has its own lane, and the kind of the due tasks. A relay
of release 0.4 stands by in each database.

Memory: the rows are due at once, each in its own lane. The leader's resident memory is sampled until they
have all run. The peak in the last quarter must not exceed 1.25 times the peak in the second quarter.
Retained results must have reached their limit after the first quarter, so `tasks.retention_bytes` has its
default only for a million rows or more, and is reduced in proportion for fewer. In the mixed case, relays
of release 0.4 and current ones run side by side, and the lease changes hands after each quarter.
"""

import contextlib
import functools
import itertools
import random
import signal
import statistics
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from conftest import provided
from harness.cluster import Node, start_keeper
from harness.outbox import Ledger
from harness.postgres import Postgres
from harness.processes import DEADLINE_S, Process
from harness.released import ReleasedRelays
from harness.sdks import SDKS

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("npm_package")]

ROUNDS = 300
RELAYING = "relaying the outbox"


@pytest.fixture
def postgres(stack: contextlib.ExitStack, tmp_path: Path) -> Postgres:
    return Postgres(stack, provided("TASKD_POSTGRES"), tmp_path / "postgres.log", fsync=True)


@pytest.fixture
def node(request: pytest.FixtureRequest, stack: contextlib.ExitStack, tmp_path: Path, taskd: Path) -> Node:
    settings = {
        "coordination.session_timeout": "20s",
        "tasks.retention_bytes": 64 * 2**20 * min(request.config.getoption("--due-rows"), 10**6) // 10**6,
    }
    # An embedded keeper would count towards the leader's memory.
    hosts = start_keeper(stack, taskd, tmp_path, settings)
    node = Node(taskd, tmp_path, "n1", {**settings, "coordination.hosts": hosts}, None)
    stack.callback(node.close)
    node.process.until("the node leads", lambda: node.passes("/leader"))
    return node


def test_future_rows_add_no_latency(
    request: pytest.FixtureRequest,
    stack: contextlib.ExitStack,
    tmp_path: Path,
    postgres: Postgres,
    node: Node,
) -> None:
    rows = request.config.getoption("--future-rows")
    empty, full = ledgers = [Ledger(stack, tmp_path / name, postgres, node.url, "python") for name in "ab"]
    for ledger in ledgers:
        ledger.call("create")
    full.insert(rows, lane="'user' || n", due="86400 + n")
    full.sql("VACUUM ANALYZE taskd_outbox")
    full.sql("CHECKPOINT")
    released = [ReleasedRelays(stack, ledger) for ledger in ledgers]
    for sdk in SDKS:
        # Before the workers start, or a standby could take over the lease that a worker has just acquired.
        for ledger in ledgers:
            ledger.expire_lease()
        workers = [ledger.start("run", sdk=sdk) for ledger in ledgers]
        latencies: dict[Ledger, list[float]] = {empty: [], full: []}
        for ledger in ledgers:
            ledger.result(ledger.add("warm-up"))
        standbys = [relays.start(sdk) for relays in released]
        for number in range(ROUNDS):
            for ledger in random.sample(ledgers, 2):
                time.sleep(0.05 + random.random() / 10)
                start = time.monotonic()
                ledger.result(ledger.add(number, fair=f"user{number}"))
                latencies[ledger].append(ledger.notes()[-1][3] - start)
        for standby in standbys:
            assert standby.child.poll() is None and RELAYING not in standby.output()
        for process in standbys + workers:
            process.close()
        # The median and the 95th percentile.
        without, among = (statistics.quantiles(latencies[ledger], n=20)[9::9] for ledger in ledgers)
        print(
            f"\n{sdk}: median {without[0] * 1000:.0f} ms with an empty table, {among[0] * 1000:.0f} ms with "
            f"{rows:,} future rows; ratio {among[0] / without[0]:.2f} (p95: {among[1] / without[1]:.2f})"
        )
        assert among[0] <= 1.5 * without[0]


def take_turns(stack: contextlib.ExitStack, ledger: Ledger) -> Iterator[Process]:
    """Yields each new holder of the lease, while its successor of the other release stands by."""
    current, released = functools.partial(ledger.start, "relay"), ReleasedRelays(stack, ledger).start
    starters: list[Callable[..., Process]] = [current, released]
    relays = (start(sdk=sdk) for sdk in itertools.cycle(SDKS) for start in starters)
    holder = next(relays)
    while True:
        holder.until("the lease", lambda: RELAYING in holder.output())  # noqa: B023
        successor = next(relays)
        yield holder
        holder.signal(signal.SIGTERM)
        assert holder.wait() == 0
        holder = successor


@pytest.mark.parametrize("case", [*SDKS, "mixed"])
def test_due_rows_drain_with_level_memory(
    request: pytest.FixtureRequest,
    stack: contextlib.ExitStack,
    tmp_path: Path,
    postgres: Postgres,
    node: Node,
    case: str,
) -> None:
    rows = request.config.getoption("--due-rows")
    ledger = Ledger(stack, tmp_path, postgres, node.url, "python" if case == "mixed" else case)
    ledger.call("create")
    ledger.insert(rows, lane="'user' || n")
    start = progress_at = time.monotonic()
    # The relay outpaces the worker, so the window is what limits the memory.
    ledger.start("run", "--concurrency", "64", *(["--no-relay"] if case == "mixed" else []))
    holders = take_turns(stack, ledger)
    peaks, backlog_max, finished = [0] * 4, 0, 0
    with (ledger.directory / "records").open("rb") as records:
        while finished < rows:
            time.sleep(0.25)
            if count := records.read().count(b"\n"):
                finished, progress_at = finished + count, time.monotonic()
            assert time.monotonic() < progress_at + DEADLINE_S, ledger.states()
            status = Path(f"/proc/{node.process.child.pid}/status").read_text()
            quarter = min(4 * finished // rows, 3)
            if case == "mixed" and not peaks[quarter]:
                next(holders)
            peaks[quarter] = max(peaks[quarter], int(status.partition("VmRSS:")[2].split()[0]) // 1024)
            kinds = node.get("/v1/workers")["kinds"]
            backlog_max = max([backlog_max, *(kind["queued"] for kind in kinds)])
    print(
        f"\n{case}: {rows:,} rows at {rows / (time.monotonic() - start):,.0f}/s, at most {backlog_max:,} in "
        f"the cluster; peak leader memory by quarter: {peaks} MiB, ratio {peaks[3] / peaks[1]:.2f}"
    )
    assert len({note[0] for note in ledger.notes()}) == rows
    assert len(node.get("/v1/workers")["outboxes"]) == 1
    assert backlog_max <= 10_000 + 64
    assert peaks[3] <= 1.25 * peaks[1]
