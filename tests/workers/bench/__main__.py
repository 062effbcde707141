"""Compares taskd with Celery, Dramatiq and taskiq, with fsync and stored results."""

import argparse
import compileall
import contextlib
import importlib.metadata
import json
import math
import os
import platform
import re
import select
import signal
import sys
import sysconfig
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

from harness.cluster import Node, single_node
from harness.processes import ROOT, Process, find_program, run
from harness.sdks import CLIENTS

from . import report, steady
from .memory import pss_mib
from .redis_server import start_redis
from .setups import POOL_PROCESSES, SYSTEMS, Setup, celery_setups, pool_setups, setups

PARTS = ("threads", "pools", "celery")
# Each sample takes CPU time from the workers.
MEMORY_INTERVAL_S = 1.0
# A busy node archives this many tasks at a time, so a shorter measurement could miss that work.
ARCHIVE_CYCLE_TASKS = 10_000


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

    parser.add_argument(
        "--parts",
        nargs="+",
        choices=PARTS,
        default=PARTS,
        help="comparisons to run; `pools` compares the process pool with Celery's prefork, and `celery` runs "
        "one Celery application on taskd and on Redis",
    )
    parser.add_argument("--rounds", type=count, default=5, help="rounds, each with new workers")
    parser.add_argument(
        "--concurrency", type=count, default=32, help="concurrent tasks in each worker process"
    )
    parser.add_argument(
        "--tasks",
        type=count,
        default=2000,
        help=f"tasks to submit one by one; in `threads`, taskd gets at least {ARCHIVE_CYCLE_TASKS}",
    )
    parser.add_argument(
        "--backlog",
        type=count,
        default=12000,
        help="tasks in taskd's backlog, and from its concurrent submitters; the slower peers have fewer",
    )
    parser.add_argument(
        "--pool-backlog", type=count, default=4000, help="tasks in each backlog of `pools` and `celery`"
    )
    parser.add_argument("--samples", type=count, default=1000, help="measurements of the latency")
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
    if setup.is_steady:
        stack.callback(steady.settle, options.steady_node)
        return int(options.steady_node.port)
    if setup.system == "taskd":
        # Like the peers, the node retains every result, so that the client can count them.
        node = single_node(options.taskd, directory, {"tasks.retention_count": 1_000_000})
        stack.callback(node.close)
        return node.port
    port, _ = start_redis(stack, options.redis, directory)
    return port


def environment(setup: Setup, port: int) -> dict[str, str]:
    return {
        "BENCH_PORT": str(port),
        "BENCH_VARIANT": setup.variant,
        "PYTHONPATH": f"{ROOT / 'tests/workers'}{os.pathsep}{CLIENTS / 'python/src'}",
        **setup.env,
    }


def start_steady_node(stack: contextlib.ExitStack, setup: Setup, options: argparse.Namespace) -> Node:
    """All rounds share this node, because its warm-up is long, and a restart would interrupt the purging."""
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.data_dir))).absolute()
    node = stack.enter_context(contextlib.closing(single_node(options.taskd, directory, {})))
    with contextlib.ExitStack() as workers:
        for command in setup.commands():
            env = environment(setup, node.port)
            workers.callback(Process(command, directory / "python.log", env=env, group=True).close)
        steady.fill(node)
    steady.settle(node)
    return node


@contextlib.contextmanager
def started(setup: Setup, options: argparse.Namespace, *sizes: int) -> Iterator[tuple[Process, Path]]:
    """Starts the workers on a backlog. Yields the client and the workers' working directory."""
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.data_dir))).absolute()
        env = environment(setup, start_server(stack, setup, directory, options))
        log, workers = directory / "python.log", directory / "workers"
        workers.mkdir()
        client = Process(
            [sys.executable, "-m", "bench.client", setup.module, *map(str, sizes)], log, env=env, piped=True
        )
        stack.callback(client.close)
        read_line(setup, client)
        for command in setup.commands():
            stack.callback(Process(command, log, cwd=workers, env=env, group=True).close)
        yield client, workers


def read_line(setup: Setup, client: Process) -> bytes:
    assert client.child.stdout
    return client.child.stdout.readline() or sys.exit(f"{setup.name} failed:\n{client.output()[-4000:]}")


def measure(setup: Setup, options: argparse.Namespace) -> dict[str, float]:
    backlog = math.ceil(options.backlog * setup.backlog_share)
    tasks = max(options.tasks, ARCHIVE_CYCLE_TASKS) if setup.is_steady else options.tasks
    with started(setup, options, backlog, tasks, options.samples) as (client, _):
        return dict(json.loads(read_line(setup, client)))


def measure_celery(setup: Setup, options: argparse.Namespace) -> dict[str, float]:
    with started(setup, options, options.pool_backlog, options.tasks, options.samples) as (client, _):
        return dict(json.loads(read_line(setup, client)))


def measure_pool(setup: Setup, options: argparse.Namespace) -> dict[str, float]:
    with started(setup, options, options.pool_backlog) as (client, workers):
        assert client.child.stdout
        samples = []
        while not select.select([client.child.stdout], [], [], MEMORY_INTERVAL_S)[0]:
            samples.append(pss_mib(workers))
            if not samples[-1]:
                sys.exit(f"the worker of {setup.name} exited:\n{client.output()[-4000:]}")
        peak = max([*samples, pss_mib(workers)], key=sum)
        figures = json.loads(read_line(setup, client))
        if len(peak) <= POOL_PROCESSES:
            sys.exit(f"{setup.name} has {len(peak)} processes; expected a parent and {POOL_PROCESSES} more")
        return {**figures, "memory": sum(peak), "processes": len(peak)}


def run_rounds(
    candidates: list[Setup],
    measure_one: Callable[[Setup, argparse.Namespace], dict[str, float]],
    options: argparse.Namespace,
) -> report.Rounds:
    selected = [setup for setup in candidates if setup.system in options.only]
    rounds: dict[str, list[dict[str, float]]] = {setup.name: [] for setup in selected}
    # The rounds are interleaved, so that a change in the machine's speed affects all systems.
    for number in range(1, options.rounds + 1):
        for setup in selected:
            figures = measure_one(setup, options)
            rounds[setup.name].append(figures)
            print(f"round {number}: {setup.name}: {report.summary(figures)}", flush=True)
    return rounds


def cpu_model() -> str:
    # Linux names no model on ARM.
    model = re.search(r"^model name\s*: (.+)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    return model[1] if model else platform.machine()


def main() -> None:
    options = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    options.data_dir.mkdir(parents=True, exist_ok=True)
    load = os.getloadavg()[0]
    sections = []
    if "threads" in options.parts:
        candidates = setups(options.concurrency)
        with contextlib.ExitStack() as stack:
            if "taskd" in options.only:
                own = next(setup for setup in candidates if setup.is_steady)
                options.steady_node = start_steady_node(stack, own, options)
            rounds = run_rounds(candidates, measure, options)
        sections.append((f"2 processes with {options.concurrency} tasks each", rounds, report.GOALS))
    if "pools" in options.parts:
        # A worker that has to compile its modules uses more memory.
        for source in (sysconfig.get_path("purelib"), CLIENTS / "python/src"):
            compileall.compile_dir(source, quiet=2)
        rounds = run_rounds(pool_setups(), measure_pool, options)
        sections.append((f"{POOL_PROCESSES} processes with one task each", rounds, report.POOL_GOALS))
    if "celery" in options.parts:
        for acks in ("default", "acks_late"):
            rounds = run_rounds(celery_setups(acks), measure_celery, options)
            title = f"One Celery application ({acks}) in {POOL_PROCESSES} processes"
            sections.append((title, rounds, report.CELERY_GOALS))

    versions = [
        run([options.taskd, "--version"]).strip(),
        run([options.redis, "--version"]).split(" sha=")[0],
    ]
    versions += [f"{name} {importlib.metadata.version(name)}" for name in SYSTEMS[1:]]
    print(f"\n{', '.join(versions)}, Python {platform.python_version()}")
    print(f"{os.cpu_count()} CPUs ({cpu_model()}), initial load {load:.1f}")
    for title, rounds, goals in sections:
        if rounds:
            print("", f"{title}:", "", *report.table(rounds), "", *report.goals(rounds, goals), sep="\n")


main()
