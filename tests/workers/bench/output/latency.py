"""Measures the time from `write` to the reader, and the CPU time of each token."""

import argparse
import contextlib
import json
import statistics

from harness.costs import cpu_seconds

from .. import report
from ..workflows.cpu import children
from .site import MODULE, SDK_NAMES, Site

INTERVAL_MS = 20
# The tokens of each stream's first second are not timed.
WARM_UP_TOKENS = 1000 // INTERVAL_MS
P99_MS_MAX = 150
# A round whose last token is later than this has not sustained the rate.
LATE_MS_MAX = 100


def cpu_of(site: Site) -> dict[str, float]:
    handlers_s = sum(map(cpu_seconds, children(site.worker_pid)))
    return {
        "node_us": cpu_seconds(site.node_pid),
        "supervisor_us": cpu_seconds(site.worker_pid) - handlers_s,
        "handler_us": handlers_s,
    }


def measure(site: Site, sdk: str, options: argparse.Namespace) -> dict[str, float]:
    tokens = WARM_UP_TOKENS + options.seconds * 1000 // INTERVAL_MS
    before = cpu_of(site)
    arguments = map(str, (options.streams, tokens, INTERVAL_MS))
    output = site.project.program(sdk, MODULE, site.node.url, *arguments).finish(options.seconds + 120)
    cpu_s = {name: seconds - before[name] for name, seconds in cpu_of(site).items()}
    reader = json.loads(output.splitlines()[-1])
    if (counts := [len(stream) for stream in reader["latencies_ms"]]) != [tokens] * options.streams:
        raise RuntimeError(f"expected {tokens} tokens in each stream, but received {counts}")
    samples = [sample for stream in reader["latencies_ms"] for sample in stream[WARM_UP_TOKENS:]]
    percentiles = statistics.quantiles(samples, n=100, method="inclusive")
    cpu_s["reader_us"] = reader["cpu_s"]
    return {
        "token_p50": percentiles[49],
        "token_p99": percentiles[98],
        "token_max": max(samples),
        **{name: seconds * 1e6 / (tokens * options.streams) for name, seconds in cpu_s.items()},
        "late": reader["late_ms"],
    }


def run(options: argparse.Namespace) -> list[str]:
    rounds: dict[str, list[dict[str, float]]] = {SDK_NAMES[sdk]: [] for sdk in options.sdks}
    for number in range(1, options.sets + 1):
        for sdk in options.sdks:
            with contextlib.ExitStack() as stack:
                site = Site(stack, options.data_dir, taskd=options.taskd, sdk=sdk, slots=options.streams)
                figures = measure(site, sdk, options)
            rounds[SDK_NAMES[sdk]].append(figures)
            print(f"round {number}: {SDK_NAMES[sdk]}: {report.summary(figures)}", flush=True)
    lines = [*report.table(rounds), ""]
    for name, measured in rounds.items():
        p99, late = (statistics.median(each[figure] for each in measured) for figure in ("token_p99", "late"))
        verdict = "met" if p99 <= P99_MS_MAX else "**missed**"
        if late > LATE_MS_MAX:
            verdict = "**not measured**, because the handlers fell behind the rate"
        lines.append(f"{name}: p99 of {p99:.0f} ms (goal: at most {P99_MS_MAX}, {verdict})")
    return lines
