"""Measures what live output costs tasks that are silent, and tasks that log one line."""

import argparse
import contextlib
import json
import math
import signal
import statistics
import time
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from harness.costs import cpu_seconds
from harness.output import log_of
from harness.processes import DEADLINE_S, ROOT, poll
from harness.sdks import CLIENTS, unpack

from .. import report
from .site import APP, SDK_NAMES, Site, new_directory

SLOTS = 64
BATCH = 500
# After a round, the next one starts when the processes use less than a tenth of a core for this long.
QUIET_S = 0.02
SETTLE_S_MAX = 1.0


class Configuration(NamedTuple):
    name: str
    task: str
    edition: str


BASELINE = Configuration("Silent, baseline", "silent", "0.6")
SILENT = Configuration("Silent", "silent", "0.7")
CAPTURED = Configuration("One line, edition 0.6", "logging", "0.6")
LIVE = Configuration("One line, live", "logging", "0.7")
CONFIGURATIONS = (BASELINE, SILENT, CAPTURED, LIVE)
# In four rounds, each configuration has each position once, and follows each other one once.
ORDERS = ((0, 1, 3, 2), (1, 2, 0, 3), (2, 3, 1, 0), (3, 0, 2, 1))


class Comparison(NamedTuple):
    measured: Configuration
    reference: Configuration
    ratio_min: float


COMPARISONS = (
    Comparison(SILENT, BASELINE, 0.97),
    Comparison(LIVE, CAPTURED, 0.85),
    Comparison(LIVE, SILENT, 0.85),
)


class Contender:
    """The node and the worker of one configuration."""

    def __init__(self, site: Site, configuration: Configuration) -> None:
        self.site = site
        self._configuration = configuration

    def drain(self, count: int) -> float:
        """Submits a backlog while the worker is stopped, and returns the tasks per second afterward."""
        self.site.worker.process.signal(signal.SIGSTOP)
        for first in range(0, count, BATCH):
            last = self._submit(range(first, min(first + BATCH, count)))
        start = time.perf_counter()
        self.site.worker.process.signal(signal.SIGCONT)
        while remaining := self._unfinished():
            if time.perf_counter() - start > DEADLINE_S:
                raise TimeoutError(f"{remaining} of {count} tasks have not finished")
            time.sleep(0.02 if remaining > count / 8 else 0.002)
        rate = count / (time.perf_counter() - start)
        self._verify(last, count - 1)
        self._settle()
        return rate

    def cpu_s(self) -> dict[str, float]:
        return {"node_us": cpu_seconds(self.site.node_pid), "worker_us": cpu_seconds(self.site.worker_pid)}

    def _submit(self, numbers: range) -> str:
        """Returns the ID of the last task."""
        kind = f"{APP}.{self._configuration.task}"
        tasks = [{"kind": kind, "worker": True, "payload": json.dumps({"args": [each]})} for each in numbers]
        ids = [task["id"] for task in self.site.node.post("/v1/tasks", {"tasks": tasks})["tasks"]]
        if not all(ids):
            raise RuntimeError("the node has rejected a task")
        return str(ids[-1])

    def _unfinished(self) -> int:
        counts = self.site.node.get("/v1/status")["tasks"]
        if any(count for state, count in counts.items() if state not in ("queued", "running", "succeeded")):
            raise RuntimeError(f"tasks have failed: {counts}")
        return int(counts.get("queued", 0) + counts.get("running", 0))

    def _verify(self, task: str, number: int) -> None:
        node = self.site.node
        result = poll("the result", lambda: node.get(f"/v1/tasks/{task}").get("result"))
        log = f"processing order {number}\n" if self._configuration == LIVE else None
        if (found := (json.loads(result), log_of(node, task))) != (number + 1, log):
            raise RuntimeError(
                f"{self._configuration.name}: task {number} has the result and the log {found}"
            )

    def _settle(self) -> None:
        deadline = time.monotonic() + SETTLE_S_MAX
        while time.monotonic() < deadline:
            before = sum(self.cpu_s().values())
            time.sleep(QUIET_S)
            if sum(self.cpu_s().values()) - before < QUIET_S / 10:
                return


class Results:
    """The figures of one SDK."""

    def __init__(self) -> None:
        self.rates: dict[Configuration, list[float]] = defaultdict(list)
        self.sets: dict[str, list[dict[str, float]]] = defaultdict(list)
        self.dropped_bytes = 0.0


def measure_set(options: argparse.Namespace, sdk: str, baseline_sdks: Path, results: Results) -> None:
    """Starts new processes for all configurations, warms them up, and adds their rounds to `results`."""
    with contextlib.ExitStack() as stack:
        contenders = {}
        for each in CONFIGURATIONS:
            taskd, clients = (
                (options.baseline_taskd, baseline_sdks) if each == BASELINE else (options.taskd, CLIENTS)
            )
            site = Site(
                stack,
                options.data_dir,
                taskd=taskd,
                sdk=sdk,
                slots=SLOTS,
                edition=each.edition,
                clients=clients,
            )
            contenders[each] = Contender(site, each)
        warm_rates = [contender.drain(options.warm_up) for contender in contenders.values()]
        count = max(SLOTS, round(statistics.median(warm_rates) * options.round_ms / 1000))

        before = {each: contender.cpu_s() for each, contender in contenders.items()}
        rates: dict[Configuration, list[float]] = defaultdict(list)
        for number in range(options.rounds):
            for index in ORDERS[number % len(ORDERS)]:
                rates[CONFIGURATIONS[index]].append(contenders[CONFIGURATIONS[index]].drain(count))
        for each, contender in contenders.items():
            used = {name: seconds - before[each][name] for name, seconds in contender.cpu_s().items()}
            figures = {name: seconds * 1e6 / (count * options.rounds) for name, seconds in used.items()}
            results.rates[each] += rates[each]
            results.sets[each.name].append({"drain": statistics.geometric_mean(rates[each]), **figures})
        results.dropped_bytes += contenders[LIVE].site.node.metric("taskd_live_output_dropped_bytes_total")
    summary = "; ".join(f"{name} {sets[-1]['drain']:.0f}" for name, sets in results.sets.items())
    print(f"{SDK_NAMES[sdk]}, tasks/s in rounds of {count}: {summary}", flush=True)


def interval(ratios: Sequence[float]) -> tuple[float, float, float]:
    """Returns the geometric mean, and that mean less and plus two standard errors."""
    logs = [math.log(ratio) for ratio in ratios]
    mean, margin = statistics.mean(logs), 2 * statistics.stdev(logs) / math.sqrt(len(logs))
    return math.exp(mean), math.exp(mean - margin), math.exp(mean + margin)


def comparisons(results: Results) -> list[str]:
    lines = ["| Throughput | Ratio | Two standard errors | By set | Goal |", "|---|---|---|---|---|"]
    for measured, reference, ratio_min in COMPARISONS:
        rounds = zip(results.rates[measured], results.rates[reference], strict=True)
        mean, low, high = interval([this / other for this, other in rounds])
        sets = zip(results.sets[measured.name], results.sets[reference.name], strict=True)
        by_set = ", ".join(f"{this['drain'] / other['drain']:.3f}" for this, other in sets)
        verdict = "met" if mean >= ratio_min else "**missed**"
        if low < ratio_min < high:
            verdict += ", within the noise"
        lines.append(
            f"| {measured.name} ÷ {reference.name} | {mean:.3f} | {low:.3f}\N{EN DASH}{high:.3f} | {by_set} "
            f"| At least {ratio_min}, {verdict} |"
        )
    return lines


def run(options: argparse.Namespace) -> list[str]:
    results = {sdk: Results() for sdk in options.sdks}
    with contextlib.ExitStack() as stack:
        released = ROOT / "tests/released/6/sdks.tar.gz"
        baseline_sdks = options.baseline_sdks or unpack(released, new_directory(stack, options.data_dir))
        for _ in range(options.sets):
            for sdk, each in results.items():
                measure_set(options, sdk, baseline_sdks.absolute(), each)
    lines = []
    for sdk, each in results.items():
        lines += [f"{SDK_NAMES[sdk]}:", "", *report.table(each.sets), "", *comparisons(each), ""]
        lines += [f"Bytes of live logs that were dropped: {each.dropped_bytes:.0f}", ""]
    return lines[:-1]
