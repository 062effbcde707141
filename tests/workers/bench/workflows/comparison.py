"""The parts `transcript` and `three-steps`, which run the same workflows on taskd and on DBOS."""

import argparse
import contextlib
import json
import os
import statistics
import sys
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness.cluster import single_node
from harness.postgres import Postgres
from harness.processes import ROOT, Process
from harness.sdks import CLIENTS

from .. import report
from ..setups import TASKD
from .cpu import Meter, children

SYSTEMS = ("taskd", "DBOS")
# The style of the workflow and of its steps: `def` or `async def`. The better one of each system counts.
VARIANTS = ("threads", "async")

PROCESSES = 2
WARM_UP_S = 3.0
THREE_STEPS_GOALS: report.Goals = {"workflows": ("At least", 3.5), "p50": ("At most", 1), "p99": None}

WARM_UP_STEPS = 40
TRANSCRIPT_GOALS: report.Goals = {"application": ("At most", 2), "server": None, "total": None}


@dataclass(frozen=True)
class Site:
    clients: list[Process]
    # The IDs of the server's process, and of those that run the workflows and the steps.
    server: int
    application: list[int]


def request(clients: list[Process], **fields: object) -> list[Any]:
    """Sends a request to all clients, and then collects their responses."""
    for client in clients:
        assert client.child.stdin
        client.child.stdin.write(json.dumps(fields).encode() + b"\n")
        client.child.stdin.flush()
    lines = [client.child.stdout.readline() for client in clients if client.child.stdout]
    if not all(lines):
        sys.exit(f"a client failed:\n{clients[0].output()[-4000:]}")
    return [json.loads(line) for line in lines]


@contextlib.contextmanager
def started(system: str, variant: str, processes: int, options: argparse.Namespace) -> Iterator[Site]:
    """Starts a server and `processes` clients. For taskd, it adds a worker with as many handler processes."""
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        log, module = directory / "python.log", f"bench.systems.workflows_{system.lower()}"
        env = {
            "BENCH_VARIANT": variant,
            "BENCH_CONCURRENCY": str(options.concurrency),
            "PYTHONPATH": f"{ROOT / 'tests/workers'}{os.pathsep}{CLIENTS / 'python/src'}",
        }
        workers = []
        if system == "taskd":
            node = single_node(options.taskd, directory, {})
            stack.callback(node.close)
            server = node.process.child.pid
            env["BENCH_PORT"] = str(node.port)
            line = (
                f"{TASKD.format(module=module)} --processes {processes} --concurrency {options.concurrency}"
            )
            workers.append(Process([sys.executable, "-m", *line.split()], log, env=env, group=True))
            stack.callback(workers[0].close)
        else:
            postgres = Postgres(stack, options.postgres, directory / "postgres.log", fsync=True)
            (server,) = filter(is_postgres, children(os.getpid()))
            env["BENCH_PORT"] = postgres.env["PGPORT"]
        clients = []
        for number in range(processes):
            command = [sys.executable, "-m", "bench.workflows.client", module]
            clients.append(Process(command, log, env={**env, "BENCH_CLIENT": str(number)}, piped=True))
            stack.callback(clients[-1].close)
            # The first client of DBOS creates the schema.
            request(clients[-1:], samples=1)
        yield Site(clients, server, [process.child.pid for process in workers or clients])


def is_postgres(pid: int) -> bool:
    return Path(f"/proc/{pid}/comm").read_text() == "postgres\n"


def measure_transcript(system: str, variant: str, options: argparse.Namespace) -> dict[str, float]:
    with started(system, variant, 1, options) as site:
        request(site.clients, steps=WARM_UP_STEPS)
        meter = Meter(site.application, site.server)
        used = meter.measure(lambda: request(site.clients, steps=options.transcript_steps))
        return {"application": used.application_ms, "server": used.server_ms, "total": sum(used)}


def measure_three_steps(system: str, variant: str, options: argparse.Namespace) -> dict[str, float]:
    with started(system, variant, PROCESSES, options) as site:
        load = {"concurrency": options.concurrency, "warm_up": WARM_UP_S, "seconds": options.seconds}
        rates = request(site.clients, **load)
        (latencies_ms,) = request(site.clients[:1], samples=max(options.samples, 2))
        percentiles = statistics.quantiles(latencies_ms, n=100, method="inclusive")
        return {"workflows": sum(rates), "p50": percentiles[49], "p99": percentiles[98]}


def compare(
    part: str,
    measure: Callable[[str, str, argparse.Namespace], dict[str, float]],
    goals: report.Goals,
    options: argparse.Namespace,
) -> list[str]:
    rounds: dict[str, list[dict[str, float]]] = {}
    # The rounds are interleaved, so that a change in the machine's speed affects both systems.
    for number in range(1, options.rounds + 1):
        for variant in options.variants:
            for system in options.only:
                figures = measure(system, variant, options)
                rounds.setdefault(f"{system}, {variant}", []).append(figures)
                print(f"{part}, round {number}: {system}, {variant}: {report.summary(figures)}", flush=True)
    return [*report.table(rounds), "", *report.goals(rounds, goals)]


def transcript(options: argparse.Namespace) -> list[str]:
    title = f"CPU time for a transcript of {options.transcript_steps} steps:"
    return [title, "", *compare("transcript", measure_transcript, TRANSCRIPT_GOALS, options)]


def three_steps(options: argparse.Namespace) -> list[str]:
    title = f"Three steps, {PROCESSES} clients with {options.concurrency} workflows each:"
    return [title, "", *compare("three-steps", measure_three_steps, THREE_STEPS_GOALS, options)]
