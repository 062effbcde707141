"""Compares taskd with Celery, Dramatiq and taskiq, with fsync, stored results and two worker processes."""

import argparse
import contextlib
import importlib.metadata
import json
import math
import os
import platform
import signal
import sys
import tempfile
from pathlib import Path

from harness.cluster import single_node
from harness.processes import ROOT, Process, find_program, free_port, is_listening, run
from harness.sdks import CLIENTS

from . import report
from .setups import SYSTEMS, Setup, setups


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "cargo xtask bench workers",
        description=__doc__,
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )

    def count(text: str) -> int:
        if int(text) < 1:
            raise ValueError(text)
        return int(text)

    parser.add_argument("--rounds", type=count, default=5, help="rounds, each on fresh servers")
    parser.add_argument(
        "--concurrency", type=count, default=32, help="concurrent tasks in each worker process"
    )
    parser.add_argument("--tasks", type=count, default=800, help="tasks to submit one by one")
    parser.add_argument(
        "--backlog", type=count, default=12000, help="tasks in taskd's backlog; the slower peers have fewer"
    )
    parser.add_argument("--samples", type=count, default=200, help="measurements of the latency")
    parser.add_argument("--only", nargs="+", choices=SYSTEMS, default=SYSTEMS, help="systems to run")
    parser.add_argument("--taskd", type=Path, help="binary to measure instead of TASKD_BIN or a new build")
    # A temporary directory may be in memory, where fsync is free.
    parser.add_argument("--data-dir", type=Path, default=ROOT / "target", help="parent of the servers' data")
    options = parser.parse_args()
    options.taskd = options.taskd.absolute() if options.taskd else find_program("TASKD_BIN", "taskd")
    options.redis = find_program("TASKD_REDIS", "redis-server")
    if not options.taskd or not options.redis:
        parser.error("set TASKD_BIN and TASKD_REDIS to the paths of taskd and redis-server")
    return options


def start_server(
    stack: contextlib.ExitStack, setup: Setup, directory: Path, options: argparse.Namespace
) -> int:
    if setup.system == "taskd":
        node = single_node(options.taskd, directory, {})
        stack.callback(node.close)
        return node.port
    port = free_port()
    durable = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""]
    command = [options.redis, "--bind", "127.0.0.1", "--port", str(port), "--dir", directory, *durable]
    redis = Process(command, directory / "redis.log")
    stack.callback(redis.close)
    redis.until("Redis listens", lambda: is_listening(port))
    return port


def measure(setup: Setup, options: argparse.Namespace) -> dict[str, float]:
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.data_dir))).absolute()
        env = {
            "BENCH_PORT": str(start_server(stack, setup, directory, options)),
            "BENCH_VARIANT": setup.variant,
            "PYTHONPATH": f"{ROOT / 'tests/workers'}{os.pathsep}{CLIENTS / 'python/src'}",
            **setup.env,
        }
        log = directory / "python.log"
        sizes = map(str, (math.ceil(options.backlog * setup.backlog_share), options.tasks, options.samples))
        client = Process(
            [sys.executable, "-m", "bench.client", setup.module, *sizes], log, env=env, piped=True
        )
        stack.callback(client.close)
        assert client.child.stdout
        if client.child.stdout.readline():
            for command in setup.commands():
                stack.callback(Process(command, log, env=env, group=True).close)
        figures = client.child.stdout.readline()
        if not figures:
            sys.exit(f"{setup.name} failed:\n{client.output()[-4000:]}")
        return dict(json.loads(figures))


def main() -> None:
    options = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    options.data_dir.mkdir(parents=True, exist_ok=True)
    selected = [setup for setup in setups(options.concurrency) if setup.system in options.only]
    rounds: dict[str, list[dict[str, float]]] = {setup.name: [] for setup in selected}
    load = os.getloadavg()[0]
    # The rounds are interleaved, so that a change in the machine's speed affects all systems.
    for number in range(1, options.rounds + 1):
        for setup in selected:
            figures = measure(setup, options)
            rounds[setup.name].append(figures)
            cells = ", ".join(f"{name} {report.cell(name, [value])}" for name, value in figures.items())
            print(f"round {number}: {setup.name}: {cells}", flush=True)

    versions = [
        run([options.taskd, "--version"]).strip(),
        run([options.redis, "--version"]).split(" sha=")[0],
    ]
    versions += [f"{name} {importlib.metadata.version(name)}" for name in SYSTEMS[1:]]
    print(f"\n{', '.join(versions)}, Python {platform.python_version()}")
    print(f"{os.cpu_count()} CPUs, initial load {load:.1f}, concurrency 2 x {options.concurrency}")
    print("", *report.table(rounds), "", *report.goals(rounds), sep="\n")


main()
