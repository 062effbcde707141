"""Measures live output with both SDKs, on single nodes with the default archive. The parts are:

  latency     the time from `write` to the reader with 200 streams of 50 tokens per second
  throughput  silent tasks compared with the SDKs of 0.6, and tasks that log one line

docs/internals/benchmarks.md describes the method.
"""

import argparse
import os
import platform
import signal
import time
from collections.abc import Callable
from pathlib import Path

from harness.processes import ROOT, find_program, run
from harness.sdks import SDKS

from . import latency, throughput

PARTS = {"latency": latency.run, "throughput": throughput.run}


def at_least(minimum: int) -> Callable[[str], int]:
    def count(text: str) -> int:
        if int(text) < minimum:
            raise argparse.ArgumentTypeError(f"must be at least {minimum}")
        return int(text)

    return count


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "cargo xtask bench output", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--parts", nargs="+", choices=list(PARTS), default=list(PARTS), help="parts to run")
    parser.add_argument("--sdks", nargs="+", choices=SDKS, default=SDKS, help="SDKs to measure")
    for option, minimum, default, text in [
        ("--sets", 1, 3, "repetitions with new processes"),
        ("--streams", 1, 200, "latency: concurrent streams"),
        ("--seconds", 1, 5, "latency: duration of each measurement"),
        ("--rounds", 2, 8, "throughput: rounds of each set, best a multiple of four"),
        ("--round-ms", 1, 400, "throughput: approximate duration of a configuration's turn"),
        ("--warm-up", 1, 10_000, "throughput: tasks before the first round, which fill the retention"),
    ]:
        parser.add_argument(
            option, type=at_least(minimum), default=default, help=f"{text} (default: {default})"
        )
    parser.add_argument("--taskd", type=Path, help="binary to measure instead of TASKD_BIN or a new build")
    parser.add_argument(
        "--baseline-taskd", type=Path, help="binary of the baseline (default: the measured one)"
    )
    parser.add_argument(
        "--baseline-sdks", type=Path, help="built `clients` directory of the baseline (default: that of 0.6)"
    )
    # A temporary directory may be in memory, where fsync is free.
    parser.add_argument("--data-dir", type=Path, default=ROOT / "target", help="parent of the nodes' data")
    options = parser.parse_args()
    options.taskd = options.taskd.absolute() if options.taskd else find_program("TASKD_BIN", "taskd")
    if not options.taskd:
        parser.error("pass --taskd, or set TASKD_BIN to the path of taskd")
    options.baseline_taskd = (options.baseline_taskd or options.taskd).absolute()
    for path in (options.taskd, options.baseline_taskd, options.baseline_sdks):
        if path and not path.exists():
            parser.error(f"{path} does not exist")
    return options


def main() -> None:
    options = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    options.data_dir.mkdir(parents=True, exist_ok=True)
    taskd, node = (run([program, "--version"]).strip() for program in (options.taskd, "node"))
    print(f"{taskd}, Python {platform.python_version()}, Node.js {node}")
    print(f"{os.cpu_count()} CPUs, initial load {os.getloadavg()[0]:.1f}", flush=True)
    for part in options.parts:
        start = time.monotonic()
        lines = PARTS[part](options)
        print("", f"{part} ({time.monotonic() - start:.0f} s):", "", *lines, "", sep="\n", flush=True)


main()
