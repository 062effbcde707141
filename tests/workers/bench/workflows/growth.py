"""The parts `scaling` and `memory`: how the cost of workers grows with steps and with waiting workflows."""

import argparse
import compileall
import contextlib
import math
import shutil
import statistics
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from harness.cluster import Node, single_node
from harness.processes import DEADLINE_S, ROOT
from harness.sdks import CLIENTS, Client, Project, Worker

from .. import report
from ..memory import pss_mib
from .cpu import Meter

APP = "bench"
MODULE = "workflows_growth"
SLOTS = 4
RESULT_BYTES = 1000
RESULT_TIMEOUT_S = 4 * DEADLINE_S

# The ratio of the steps of a long workflow to those of a short one.
FACTOR = 10
RATIO_MAX = 12

BATCH = 500
# The number of workflows that warm up a worker, and of waiting ones that are resumed at the end.
SAMPLE = 100


@dataclass(frozen=True)
class Runtime:
    title: str
    sdk: str
    flags: tuple[str, ...] = ()
    # False if every decision replays the function. Such a runtime is measured only for comparison.
    parks: bool = True


RUNTIMES = {
    "threads": Runtime("Python `async def`, thread pool", "python", ("--pool", "thread")),
    "processes": Runtime("Python `async def`, process pool", "python", ("--pool", "process")),
    "typescript": Runtime("TypeScript", "typescript"),
    "def": Runtime("Python `def`, thread pool", "python", ("--pool", "thread"), parks=False),
}


@dataclass(frozen=True)
class Site:
    node: Node
    client: Client
    workers: list[Worker]
    # The working directory of the workers, and of no other process.
    directory: Path


@contextlib.contextmanager
def started(runtime: Runtime, worker_count: int, taskd: Path) -> Iterator[Site]:
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        node = stack.enter_context(contextlib.closing(single_node(taskd, directory, {})))
        clients, project = (Project(stack, directory / name) for name in ("clients", "workers"))
        for source in (ROOT / "tests/workers/bench/systems").glob(f"{MODULE}.*"):
            for each in (clients, project):
                shutil.copy(source, each.directory)
        flags = ("--concurrency", str(SLOTS), "--log-level", "warning", *runtime.flags)
        workers = [
            project.worker(runtime.sdk, APP, node.url, *flags, module=MODULE) for _ in range(worker_count)
        ]
        for worker in workers:
            worker.wait_until(node, "ready")
        client = Client(clients.client(runtime.sdk, node.url), APP, MODULE)
        try:
            yield Site(node, client, workers, project.directory)
        finally:
            # The workers log only warnings and errors, which may explain a failure or a figure.
            for worker in workers:
                print(worker.process.output()[-4000:], end="", file=sys.stderr)


def verify(results: list[object], expected: list[int]) -> None:
    if results != expected:
        raise ValueError(f"the workflows returned {results}; expected {expected}")


def measure_scaling(runtime: Runtime, worker_count: int, options: argparse.Namespace) -> dict[str, float]:
    workflow = "sequence" if runtime.parks else "replayed_sequence"
    with started(runtime, worker_count, options.taskd) as site:

        def run(steps: int, concurrency: int = 1) -> None:
            ids = site.client.submit_many(workflow, [[steps, RESULT_BYTES]] * concurrency)
            total = steps * RESULT_BYTES + sum(range(steps))
            verify(site.client.results(ids, RESULT_TIMEOUT_S), [total] * concurrency)

        def run_short_ones() -> None:
            for _ in range(FACTOR // 2):
                run(options.steps)

        # Concurrent workflows reach all workers and processes.
        run(options.steps, FACTOR)
        meter = Meter((worker.process.child.pid for worker in site.workers), site.node.process.child.pid)
        # The short workflows surround the long one, which cancels a steady change in speed.
        before = meter.measure(run_short_ones)
        long = meter.measure(lambda: run(FACTOR * options.steps))
        after = meter.measure(run_short_ones)
    short_ms = (before.application_ms + after.application_ms) / FACTOR
    return {
        "short": short_ms,
        "long": long.application_ms,
        "ratio": long.application_ms / short_ms,
        "node_ratio": long.server_ms / ((before.server_ms + after.server_ms) / FACTOR),
    }


def scaling(options: argparse.Namespace) -> list[str]:
    rounds: dict[str, list[dict[str, float]]] = {}
    bounded = set()
    for number in range(1, options.scaling_rounds + 1):
        for runtime in (RUNTIMES[name] for name in options.runtimes):
            for worker_count in (1, 4) if runtime.parks else (1,):
                name = f"{runtime.title}, {'1 worker' if worker_count == 1 else f'{worker_count} workers'}"
                figures = measure_scaling(runtime, worker_count, options)
                rounds.setdefault(name, []).append(figures)
                if runtime.parks:
                    bounded.add(name)
                print(f"scaling, round {number}: {name}: {report.summary(figures)}", flush=True)
    lines = [f"CPU time for {options.steps} and {FACTOR * options.steps} steps:", "", *report.table(rounds)]
    if bounded:
        highest = max(statistics.median(each["ratio"] for each in rounds[name]) for name in bounded)
        verdict = "met" if highest <= RATIO_MAX else "**missed**"
        lines += ["", f"Highest ratio without `def`: {highest:.1f}. Goal: at most {RATIO_MAX}, {verdict}."]
    return lines


def start_waiting(site: Site, numbers: range, earlier: int) -> list[str]:
    """Starts a workflow for each number, and returns their IDs when they and `earlier` others all wait."""
    ids: list[str] = []

    def all_wait() -> bool:
        # The wait for a signal is a blocked task, which the workflow's second decision creates.
        if site.node.get("/v1/status")["tasks"].get("blocked") != earlier + len(ids):
            return False
        return not any(kind["queued"] or kind["running"] for kind in site.node.get("/v1/workers")["kinds"])

    for first in range(0, len(numbers), BATCH):
        arguments = [[number, RESULT_BYTES] for number in numbers[first : first + BATCH]]
        ids += site.client.submit_many("approval", arguments)
        site.workers[0].process.until("all workflows wait", all_wait)
    return ids


def resume(site: Site, ids: list[str]) -> None:
    """Finishes a sample from the oldest to the newest workflow. A workflow's number is its index."""
    numbers = range(0, len(ids), math.ceil(len(ids) / SAMPLE))
    for number in numbers:
        site.client.signal(ids[number], "approved", number)
    results = site.client.results([ids[number] for number in numbers])
    verify(results, [RESULT_BYTES + 2 * number for number in numbers])


def measure_memory(runtime: Runtime, options: argparse.Namespace) -> dict[str, float]:
    with started(runtime, 1, options.taskd) as site:
        resume(site, start_waiting(site, range(SAMPLE), 0))
        before = pss_mib(site.directory)
        ids = start_waiting(site, range(options.waiting // 2), 0)
        half = pss_mib(site.directory)
        ids += start_waiting(site, range(len(ids), options.waiting), len(ids))
        full = pss_mib(site.directory)
        resume(site, ids)
    return {"before": sum(before), "half": sum(half), "all": sum(full), "processes": len(full)}


def memory(options: argparse.Namespace) -> list[str]:
    # A worker that has to compile its modules uses more memory.
    compileall.compile_dir(CLIENTS / "python/src", quiet=2)
    rounds = {}
    for runtime in (RUNTIMES[name] for name in options.runtimes if RUNTIMES[name].parks):
        figures = measure_memory(runtime, options)
        rounds[runtime.title] = [figures]
        print(f"memory: {runtime.title}: {report.summary(figures)}", flush=True)
    title = f"Memory (PSS) of a worker with {options.waiting:,} waiting workflows:"
    return [title, "", *report.table(rounds)] if rounds else []
