"""Compares workflows of three sequential steps on taskd and on DBOS with PostgreSQL, both with fsync.

Two client processes each keep CONCURRENCY workflows in flight: they start one, wait for its result, verify it
and start the next. Throughput is counted after a warm-up. Latency is then measured with a single workflow in
flight. All processes share the same CPUs, and both servers have their default settings and the same disk.

DBOS runs workflows inside the clients, which is its fastest mode: it needs no queue and no polling. taskd
needs two worker processes in addition, with CONCURRENCY slots each, and it archives every task.
"""

import argparse
import contextlib
import importlib.metadata
import json
import os
import platform
import signal
import statistics
import sys
import tempfile
from pathlib import Path
from typing import Any

from harness.cluster import single_node
from harness.postgres import Postgres
from harness.processes import ROOT, Process, find_program, run
from harness.sdks import CLIENTS

from .. import report
from ..setups import TASKD

SYSTEMS = ("taskd", "DBOS")
# The style of the steps, and for DBOS also of the workflow. The better one of each system counts.
VARIANTS = ("threads", "async")
PROCESSES = 2
WARM_UP_S = 3.0
GOALS: report.Goals = {"workflows": ("At least", 3), "p50": None, "p99": None}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "cargo xtask bench workflows",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )

    def count(text: str) -> int:
        if int(text) < 1:
            raise ValueError(text)
        return int(text)

    for option, default, text in [
        ("--rounds", 5, "rounds, each on fresh servers"),
        ("--concurrency", 32, "workflows in flight in each of the two clients"),
        ("--seconds", 10, "duration of each measurement of the throughput"),
        ("--samples", 300, "measurements of the latency"),
    ]:
        parser.add_argument(option, type=count, default=default, help=f"{text} (default: {default})")
    parser.add_argument("--only", nargs="+", choices=SYSTEMS, default=SYSTEMS, help="systems to run")
    parser.add_argument("--taskd", type=Path, help="binary to measure instead of TASKD_BIN or a new build")
    # /tmp may be in memory, where fsync is free, and PostgreSQL's user may be unable to enter the checkout.
    parser.add_argument(
        "--data-dir", default="/var/tmp", help="parent of the servers' data (default: /var/tmp)"
    )
    options = parser.parse_args()
    options.taskd = options.taskd.absolute() if options.taskd else find_program("TASKD_BIN", "taskd")
    options.postgres = os.environ.get("TASKD_POSTGRES")
    if not options.taskd or not options.postgres:
        parser.error("set TASKD_BIN to the path of taskd, and TASKD_POSTGRES to Debian's unpacked server")
    return options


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


def measure(system: str, variant: str, options: argparse.Namespace) -> dict[str, float]:
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        log, module = directory / "python.log", f"bench.systems.workflows_{system.lower()}"
        env = {
            "BENCH_VARIANT": variant,
            "BENCH_CONCURRENCY": str(options.concurrency),
            "PYTHONPATH": f"{ROOT / 'tests/workers'}{os.pathsep}{CLIENTS / 'python/src'}",
        }
        if system == "taskd":
            node = single_node(options.taskd, directory, {})
            stack.callback(node.close)
            env["BENCH_PORT"] = str(node.port)
            line = f"{TASKD} --processes {PROCESSES} --concurrency {options.concurrency}".format(
                module=module
            )
            stack.callback(Process([sys.executable, "-m", *line.split()], log, env=env, group=True).close)
        else:
            server = Postgres(stack, Path(options.postgres).absolute(), directory / "postgres.log")
            env["BENCH_PORT"] = server.env["PGPORT"]
        clients = []
        for number in range(PROCESSES):
            command = [sys.executable, "-m", "bench.workflows.client", module]
            clients.append(Process(command, log, env={**env, "BENCH_CLIENT": str(number)}, piped=True))
            stack.callback(clients[-1].close)
            # The first client of DBOS creates the schema.
            request(clients[-1:], samples=1)
        rates = request(clients, concurrency=options.concurrency, warm_up=WARM_UP_S, seconds=options.seconds)
        (latencies_ms,) = request(clients[:1], samples=max(options.samples, 2))
        percentiles = statistics.quantiles(latencies_ms, n=100, method="inclusive")
        return {"workflows": sum(rates), "p50": percentiles[49], "p99": percentiles[98]}


def main() -> None:
    options = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    tempfile.tempdir = os.path.abspath(options.data_dir)
    load = os.getloadavg()[0]
    rounds: dict[str, list[dict[str, float]]] = {}
    # The rounds are interleaved, so that a change in the machine's speed affects both systems.
    for number in range(1, options.rounds + 1):
        for variant in VARIANTS:
            for system in options.only:
                figures = measure(system, variant, options)
                rounds.setdefault(f"{system}, {variant}", []).append(figures)
                print(f"round {number}: {system}, {variant}: {report.summary(figures)}", flush=True)

    (postgres,) = Path(options.postgres).glob("usr/lib/postgresql/*")
    taskd, dbos = run([options.taskd, "--version"]).strip(), importlib.metadata.version("dbos")
    print(f"\n{taskd}, DBOS {dbos}, PostgreSQL {postgres.name}, Python {platform.python_version()}")
    print(f"{os.cpu_count()} CPUs, initial load {load:.1f}")
    title = f"{PROCESSES} clients with {options.concurrency} workflows each:"
    print("", title, "", *report.table(rounds), "", *report.goals(rounds, GOALS), sep="\n")


main()
