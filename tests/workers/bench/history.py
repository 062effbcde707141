"""Compares the cost of a workflow of 500 sequential steps with that of one with 50.

Each round starts a new node with default settings for each SDK, and one worker with four slots in the
edition's default pool. After a warm-up of 50 steps, it runs four short workflows and one long workflow, one
at a time, first with results of 10 bytes and then of 4,000. A ratio divides the cost of the long workflow by
the mean of the short ones, so proportional growth gives 10.

Traffic counts all HTTP bytes between the node and the worker. CPU time includes the embedded keeper and the
worker's child processes. The goal is a median ratio of at most 12 for the traffic and the node's CPU time.
"""

import argparse
import contextlib
import os
import signal
import statistics
import tempfile
from collections import defaultdict
from pathlib import Path

from harness.cluster import single_node
from harness.costs import Cost, Meter
from harness.processes import find_program, run
from harness.sdks import SDKS, Project

from .report import spread

SHORT_STEPS, LONG_STEPS = 50, 500
SHORT_WORKFLOWS = 4
RESULT_BYTES = (10, 4000)
RATIO_MAX = 12
# The title, the unit's factor and whether the goal applies, for each field of `Cost`.
FIGURES = [("Traffic (kB)", 1e-3, True), ("Node CPU (ms)", 1e3, True), ("Worker CPU (ms)", 1e3, False)]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "python -m bench.history", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=3, help="number of rounds (default: 3)")
    parser.add_argument("--taskd", type=Path, help="binary to measure instead of TASKD_BIN")
    # /tmp may be in memory, where fsync is free.
    parser.add_argument("--data-dir", default="/var/tmp", help="parent of the data (default: /var/tmp)")
    options = parser.parse_args()
    options.taskd = options.taskd.absolute() if options.taskd else find_program("TASKD_BIN", "taskd")
    if not options.taskd:
        parser.error("pass --taskd, or set TASKD_BIN to the path of taskd")
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    return options


def measure(sdk: str, options: argparse.Namespace) -> dict[int, tuple[Cost, Cost]]:
    """Returns the costs of a short and of a long workflow, by the size of the results."""
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.data_dir))).absolute()
        node = stack.enter_context(contextlib.closing(single_node(options.taskd, directory, {})))
        meter = Meter(Project(stack, directory), node, sdk)
        meter.measure(SHORT_STEPS, RESULT_BYTES[0])
        return {
            size: (meter.measure(SHORT_STEPS, size, SHORT_WORKFLOWS), meter.measure(LONG_STEPS, size))
            for size in RESULT_BYTES
        }


def cells(rounds: list[tuple[Cost, Cost]]) -> list[str]:
    """Formats the median costs and the ratio of each figure."""
    found = []
    for index, (_, factor, has_goal) in enumerate(FIGURES):
        short, long = (
            statistics.median(costs[index] for costs in side) for side in zip(*rounds, strict=True)
        )
        ratios = [long[index] / short[index] for short, long in rounds]
        verdict = ", **missed**" if has_goal and statistics.median(ratios) > RATIO_MAX else ""
        found += [f"{short * factor:.0f} → {long * factor:.0f}", spread(ratios, ".1f") + verdict]
    return found


def main() -> None:
    options = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    version = run([options.taskd, "--version"]).strip()
    print(f"{version}, {os.cpu_count()} CPUs, initial load {os.getloadavg()[0]:.1f}")
    rounds: dict[str, list[tuple[Cost, Cost]]] = defaultdict(list)
    for number in range(1, options.rounds + 1):
        for sdk in SDKS:
            for size, costs in measure(sdk, options).items():
                rounds[f"{sdk}, {size:,} bytes"].append(costs)
                print(f"round {number}: {sdk}, {size:,} bytes: {' | '.join(cells([costs]))}", flush=True)

    print(f"\nFrom {SHORT_STEPS} to {LONG_STEPS} steps:\n")
    print(f"| SDK and results | {' | '.join(f'{title} | Ratio' for title, _, _ in FIGURES)} |")
    print("|---" * (1 + 2 * len(FIGURES)) + "|")
    for name, measured in rounds.items():
        print(f"| {name} | {' | '.join(cells(measured))} |")


if __name__ == "__main__":
    main()
