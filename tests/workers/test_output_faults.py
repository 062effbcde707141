"""Streams and logs on three nodes under faults, and floods with stalled readers.

The text of an attempt depends only on its task and its number, so every received byte can be checked.
"""

import contextlib
import json
import os
import random
import resource
import signal
import socket
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from harness.cluster import QUICK_FAILOVER, short_fence
from harness.output import Site, check_stream, has_gap, logged_lines, sizes_of, text_of
from harness.processes import DEADLINE_S, descendants
from harness.sdks import PROCESS_POOL, RUNTIMES, SDKS, Client, Worker, sdk_of

RETRIES = {"retries": 10, "retry_backoff": "50ms"}
PAUSE_MS = 20
# These lines have about three times the size of a buffer.
BURST_LINES = 60_000
# A lease outlasts the election after a leader's crash.
LEASE_S = 12
READ_DEADLINE_S = 2 * DEADLINE_S

Fault = Callable[[], None]


@dataclass(frozen=True)
class Writer:
    """A task or a workflow."""

    runtime: str
    id: str
    is_burst: bool = False


class Run:
    """One worker of each runtime, and rounds in which their tasks write and are read during faults."""

    def __init__(self, site: Site, runtimes: Sequence[str], seed: int) -> None:
        self.site = site
        self.cluster = site.cluster
        self.random = random.Random(seed)
        self.totals: Counter[str] = Counter()
        self.workers = {runtime: self.deploy(runtime) for runtime in runtimes}

    def deploy(self, runtime: str) -> Worker:
        return self.site.worker(runtime, "--concurrency", "6")

    def kill_leader(self) -> None:
        node = self.cluster.leader()
        node.stop(signal.SIGKILL)
        self.cluster.leader()
        node.start()
        node.wait_until_ready()
        self.totals["leader kills"] += 1

    def hand_over(self) -> None:
        self.site.hand_over()
        self.totals["handovers"] += 1

    def kill_follower(self) -> None:
        node = self.random.choice(self.cluster.followers())
        node.stop(signal.SIGKILL)
        node.start()
        node.wait_until_ready()
        self.totals["follower kills"] += 1

    def kill_workers(self) -> None:
        for runtime, worker in self.workers.items():
            worker.process.close()
            self.workers[runtime] = self.deploy(runtime)
            self.totals["worker kills"] += 1

    def kill_handlers(self) -> None:
        """Kills the processes that have run handlers. Their supervisors report the sizes of their output."""
        pids = {execution.pid for execution in self.site.project.records.executions()}
        for worker in self.workers.values():
            for pid in pids & descendants(worker.process.child.pid):
                os.kill(pid, signal.SIGKILL)
                self.totals["handler kills"] += 1

    def submit(self, runtime: str, gate: Path, lines_max: int, has_burst: bool) -> list[Writer]:
        """Submits tasks that are finished, finishing, silent and writing when a fault occurs."""
        client = self.site.client(runtime, sdk_of(runtime))
        arguments = [
            (3, 0, "", 0),
            (self.random.randint(lines_max // 4, lines_max), PAUSE_MS, "", 0),
            (3, 0, str(gate), 0),
            (lines_max, PAUSE_MS, str(gate), 0),
        ]
        ids = [
            *client.submit_many("recite", arguments, **RETRIES),
            client.submit("story", lines_max, str(gate)),
        ]
        writers = [Writer(runtime, id) for id in ids]
        if has_burst:
            burst = client.submit("recite", BURST_LINES, 0, str(gate), 0, **RETRIES)
            writers.append(Writer(runtime, burst, is_burst=True))
        return writers

    def hop(self, writer: Writer, events: list[Any], seed: float) -> list[Any]:
        """Continues after `events`, and changes to another node or SDK after every few lines."""
        chance, clients = random.Random(seed), self.site.clients(writer.runtime)
        size_max = 200_000 if writer.is_burst else 2_000
        while events[-1]["type"] != "end":
            size = chance.randint(1, size_max)
            events += chance.choice(clients).stream(writer.id, events[-1]["cursor"], size, READ_DEADLINE_S)
        return events

    def round(self, *faults: Fault, lines_max: int = 300, has_burst: bool = False) -> Counter[str]:
        """Checks the readers of new tasks, and returns the totals of those whose text fits into a buffer."""
        gate = self.site.new_gate()
        writers = [
            each for runtime in self.workers for each in self.submit(runtime, gate, lines_max, has_burst)
        ]

        def any_client(writer: Writer) -> Client:
            return self.random.choice(self.site.clients(writer.runtime))

        # Closing the clients ends the threads, also after a failure.
        pool = ThreadPoolExecutor(3 * len(writers))
        self.site.project.stack.callback(pool.shutdown, wait=False)
        steady = [
            pool.submit(any_client(each).stream, each.id, None, None, READ_DEADLINE_S) for each in writers
        ]
        starts = [pool.submit(any_client(each).stream, each.id, None, 1) for each in writers]
        hopping = [
            pool.submit(self.hop, writer, start.result(), self.random.random())
            for writer, start in zip(writers, starts, strict=True)
        ]
        for inject in faults:
            time.sleep(self.random.uniform(0, 0.5))
            inject()
        gate.touch()

        small: Counter[str] = Counter()
        for writer, *readers in zip(writers, steady, hopping, strict=True):
            client = any_client(writer)
            written = client.result(writer.id, READ_DEADLINE_S)
            sizes = sizes_of(self.cluster.leader(), written)
            for events in [*(reader.result() for reader in readers), client.stream(writer.id)]:
                totals = check_stream(events, sizes)
                self.totals += totals
                small += Counter() if writer.is_burst else totals
            self.totals["attempts"] += len(sizes)
            if not writer.is_burst:
                small["incomplete logs"] += sum(not self.has_whole_log(*stream) for stream in written)
        return small

    def has_whole_log(self, task: str, attempt: int, lines: int) -> bool:
        return logged_lines(self.random.choice(self.cluster.nodes), task) == text_of(task, attempt, lines)

    def lossless_round(self, *faults: Fault, **options: Any) -> None:
        totals = self.round(*faults, **options)
        assert not has_gap(totals), totals
        assert not totals["incomplete logs"], totals

    def report(self) -> None:
        print(
            ", ".join(f"{count:,} {name}" for name, count in sorted(self.totals.items())), "and 0 violations"
        )


def test_leader_changes_cause_no_gap(stack, tmp_path, taskd, npm_package, seed) -> None:
    run = Run(Site(stack, taskd, tmp_path, {**QUICK_FAILOVER, **short_fence(60)}), SDKS, seed)
    run.lossless_round(run.hand_over, run.kill_leader, lines_max=100)
    run.report()


@pytest.mark.long
def test_readers_receive_what_was_written(stack, tmp_path, taskd, npm_package, seed) -> None:
    run = Run(Site(stack, taskd, tmp_path, {**QUICK_FAILOVER, **short_fence(LEASE_S)}), RUNTIMES, seed)
    run.lossless_round(run.kill_leader, run.hand_over)
    run.lossless_round(run.hand_over, run.hand_over, run.kill_follower, run.hand_over)
    run.lossless_round(run.kill_leader, has_burst=True)
    assert run.totals["gaps of known size"]
    # The supervisors survive, so nothing that they have received is missing.
    run.lossless_round(run.kill_handlers, run.hand_over, lines_max=150)
    assert run.totals["handler kills"] >= len(RUNTIMES)
    assert run.round(run.kill_workers, lines_max=150)["gaps of unknown size"]
    faults = run.random.sample([run.kill_workers, run.kill_leader, run.hand_over], 3)
    assert run.round(*faults, lines_max=150, has_burst=True)["gaps of unknown size"]
    run.report()


STALLED_READERS = 1_000
FLOOD_S = 15
# The limits for the growth of one process, in MiB. A node has 64 for buffers and 128 for responses.
GROWTH_MIB_MAX = {"node": 192, "supervisor": 128, "handler": 128, "readers": 512}
# The limit for any process once the buffers are full, with room for uncollected garbage.
LATE_GROWTH_MIB_MAX = 48
# A TypeScript handler that never yields needs a process of its own.
FLOOD_FLAGS = {
    "python": ("--concurrency", "3"),
    "typescript": ("--processes", "3", "--concurrency", "1"),
    PROCESS_POOL: ("--concurrency", "3"),
}


def peak_mib(pid: int) -> float:
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) / 1024


def stall_connections(stack: contextlib.ExitStack, site: Site, task: str) -> None:
    """Sends requests for a stream, each on its own connection, and reads no response."""
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    body = json.dumps({"readers": [{"id": task}], "wait_ms": 25_000})
    request = (
        f"POST /v1/streams/read HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\n"
        f"Authorization: Bearer {site.cluster.submit_token}\r\nContent-Length: {len(body)}\r\n\r\n{body}"
    )
    for number in range(STALLED_READERS):
        connection = stack.enter_context(socket.socket())
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        connection.settimeout(DEADLINE_S)
        connection.connect(("127.0.0.1", site.cluster.nodes[number % 3].port))
        connection.sendall(request.encode())
        # The node must have admitted the reader.
        assert connection.recv(12, socket.MSG_PEEK) == b"HTTP/1.1 200"


@pytest.mark.long
@pytest.mark.parametrize("runtime", RUNTIMES)
def test_flood_and_stalled_readers_harm_no_work(stack, tmp_path, taskd, npm_package, runtime: str) -> None:
    site = Site(stack, taskd, tmp_path, {**QUICK_FAILOVER, **short_fence(LEASE_S)})
    worker = site.worker(runtime, *FLOOD_FLAGS[runtime], is_logged=False)
    leader, client = site.cluster.leader(), site.client(runtime, sdk_of(runtime))
    totals: Counter[str] = Counter()

    def run_neighbors(seconds: float) -> None:
        """Runs tasks of another kind on the same worker, and reads them beside the stalled readers."""
        deadline = time.monotonic() + seconds
        while True:
            task = client.submit("recite", 25, PAUSE_MS, "", 0, retries=0)
            totals.update(site.check(client.stream(task), written := client.result(task)))
            assert not has_gap(totals), totals
            assert logged_lines(leader, task) == text_of(*written[0])
            if time.monotonic() > deadline:
                return

    run_neighbors(0)
    epoch, supervisor = leader.get("/v1/status")["leader"]["epoch"], worker.process.child.pid
    roles = {
        **{node.process.child.pid: "node" for node in site.cluster.nodes},
        **dict.fromkeys(descendants(supervisor), "handler"),
        supervisor: "supervisor",
        client.process.pid: "readers",
    }
    idle = {pid: peak_mib(pid) for pid in roles}

    gate = site.new_gate()
    flood = client.submit("flood", str(gate), retries=0)
    client.stream(flood, size=1)
    # Processes that have started since then count with all of their memory.
    roles = dict.fromkeys(descendants(supervisor), "handler") | roles
    with ThreadPoolExecutor(2) as pool:
        stalls = [
            pool.submit(client.stall, flood, STALLED_READERS),
            pool.submit(stall_connections, stack, site, flood),
        ]
        while not all(stall.done() for stall in stalls):
            run_neighbors(0)
        for stall in stalls:
            stall.result()
    run_neighbors(FLOOD_S / 3)
    full = {pid: peak_mib(pid) for pid in roles}
    run_neighbors(FLOOD_S * 2 / 3)
    final = {pid: peak_mib(pid) for pid in roles}
    buffered_mib = leader.metric("taskd_live_output_bytes") / 2**20
    gate.touch()

    size = client.result(flood)
    growth = dict.fromkeys(GROWTH_MIB_MAX, 0.0)
    for pid, role in roles.items():
        growth[role] = max(growth[role], final[pid] - idle.get(pid, 0))
    late_growth = max(final[pid] - full[pid] for pid in roles)
    by_role = ", ".join(f"{role} {mib:.0f}" for role, mib in growth.items())
    print(
        f"{runtime}: a flood of 2 x {size >> 20:,} MiB, {2 * STALLED_READERS:,} stalled readers, "
        f"{totals['readers']} other tasks without a gap; growth in MiB: "
        f"{by_role}; at most {late_growth:.0f} after the buffers were full"
    )
    [attempt] = leader.attempts(flood)
    assert attempt["output"] == {"log_bytes": size, "stream_bytes": size}
    assert leader.get("/v1/status")["leader"]["epoch"] == epoch
    assert size >> 20 > LATE_GROWTH_MIB_MAX, "the flood is too small to reveal a leak"
    assert buffered_mib <= 64
    assert all(growth[role] <= limit for role, limit in GROWTH_MIB_MAX.items()), growth
    assert late_growth <= LATE_GROWTH_MIB_MAX
