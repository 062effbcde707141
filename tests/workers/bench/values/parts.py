"""The parts of the benchmark. Each returns the lines of its report."""

import argparse
import statistics
import time
from collections.abc import Sequence
from typing import NamedTuple

from .. import report
from ..setups import CELERY, TASKD
from .client import random_text
from .site import Site, figures_of, started
from .transfers import Transfers

LOAD_MB_PER_S = 10
# The time that the client of the small tasks needs to start and to warm up, during which the load also runs.
LOAD_LEAD_S = 2

# The goals.
LINEAR_RATIO_MAX = 1.5
CELERY_GOALS: report.Goals = {
    "documents": ("At least", 1),
    "running_peak": ("At most", 0.25),
    "backlog_peak": ("At most", 0.25),
}
P99_RATIO_MAX = 1.25


class Configuration(NamedTuple):
    server: str
    app: str
    worker: str


POOL = f"{TASKD} --pool process --concurrency 2"
CONFIGURATIONS = {
    "taskd, Python SDK": Configuration("taskd", "taskd", POOL),
    "taskd, Celery": Configuration(
        "taskd", "celery", "taskd_worker run --celery {module} --log-level warning --concurrency 2"
    ),
    "Redis, Celery": Configuration("redis", "celery", f"{CELERY} --pool prefork -c 2"),
}


def verdict(ratio: float, bound: float) -> str:
    return f"{ratio:.2f} (goal: at most {bound:g}, {'met' if ratio <= bound else '**missed**'})"


def sizes(options: argparse.Namespace) -> list[str]:
    sizes_mib = [1 << power for power in range(options.max_mib.bit_length())]
    with started(options) as site:
        site.worker(POOL)
        columns = list(zip(*site.run("sizes", options.rounds, *sizes_mib), strict=True))
    per_mib = [statistics.median(times) / size for size, times in zip(sizes_mib, columns, strict=True)]
    lines = ["| Size (MiB) | Submit to result (ms) | Per MiB (ms) | Relative to 1 MiB |", "|---|---|---|---|"]
    for size, times, each in zip(sizes_mib, columns, per_mib, strict=True):
        lines.append(f"| {size} | {report.spread(times, '.0f')} | {each:.1f} | {each / per_mib[0]:.2f} |")
    ratio = verdict(per_mib[-1] / min(per_mib), LINEAR_RATIO_MAX)
    return [*lines, "", f"Time per MiB of the largest size ÷ the lowest of any size: {ratio}"]


def memory(options: argparse.Namespace) -> list[str]:
    count, size_mib = options.transfers, options.max_mib
    total_mib = count * size_mib
    with started(options) as site:
        transfers = Transfers(site.port, random_text(size_mib << 20).encode())
        idle_mib, start = site.peak_mib(), time.perf_counter()
        references = transfers.upload(count)
        upload_mib, middle = site.peak_mib(), time.perf_counter()
        transfers.download(references)
        download_mib, end = site.peak_mib(), time.perf_counter()
    return [
        "| Phase | Peak memory of the node so far (MiB) | MiB/s |",
        "|---|---|---|",
        f"| Start | {idle_mib:.0f} | |",
        f"| {count} uploads of {size_mib} MiB | {upload_mib:.0f} | {total_mib / (middle - start):.0f} |",
        f"| {count} downloads | {download_mib:.0f} | {total_mib / (end - middle):.0f} |",
        "",
        f"Requests that were rejected and repeated: {len(transfers.rejections)}",
    ]


def celery(options: argparse.Namespace) -> list[str]:
    rounds: dict[str, list[dict[str, float]]] = {name: [] for name in CONFIGURATIONS}
    for number in range(1, options.rounds + 1):
        for name, configuration in CONFIGURATIONS.items():
            with started(options, configuration.server, configuration.app) as site:
                worker = site.worker(configuration.worker)
                figures = {
                    "documents": site.run("throughput", options.tasks),
                    "running_peak": site.peak_mib(),
                }
                worker.close()
                site.run("backlog", options.backlog)
                figures["backlog_peak"] = site.peak_mib()
            rounds[name].append(figures)
            print(f"round {number}: {name}: {report.summary(figures)}", flush=True)
    lines = report.table(rounds)
    for name in list(rounds)[:-1]:
        pair = {name: rounds[name], "Redis, Celery": rounds["Redis, Celery"]}
        lines += ["", f"{name}:", "", *report.goals(pair, CELERY_GOALS)]
    return lines


def loaded(site: Site, seconds: int) -> tuple[list[float], float]:
    """Returns the latencies of small tasks beside the load, and the rate that the load has reached."""
    load = site.start("load", seconds + LOAD_LEAD_S, LOAD_MB_PER_S)
    assert load.child.stdout
    load.child.stdout.readline()
    return site.run("small", seconds), figures_of(load)


def percentile(samples: Sequence[float], percent: int) -> float:
    return statistics.quantiles(samples, n=100, method="inclusive")[percent - 1]


def latency(options: argparse.Namespace) -> list[str]:
    rounds: dict[str, list[dict[str, float]]] = {"No transfers": [], f"{LOAD_MB_PER_S} MB/s": []}
    rates = []
    with started(options) as site:
        site.worker(f"{POOL} --queue default")
        site.worker(f"{TASKD} --queue small")
        for _ in range(options.rounds):
            quiet = site.run("small", options.seconds)
            busy, rate = loaded(site, options.seconds)
            rates.append(rate)
            for measured, samples in zip(rounds.values(), (quiet, busy), strict=True):
                measured.append({"p50": percentile(samples, 50), "p99": percentile(samples, 99)})
    ratios = [busy["p99"] / quiet["p99"] for quiet, busy in zip(*rounds.values(), strict=True)]
    return [
        *report.table(rounds),
        "",
        f"Arguments transferred (MB/s): {report.spread(rates, '.1f')}",
        f"p99 with ÷ without transfers, by round: {', '.join(f'{ratio:.2f}' for ratio in ratios)}",
        f"Median: {verdict(statistics.median(ratios), P99_RATIO_MAX)}",
    ]
