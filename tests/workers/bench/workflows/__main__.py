"""Measures workflows on one node with default settings, and verifies their results. The parts are:

  scaling      the workers' CPU time for STEPS sequential steps, and for ten times as many
  memory       the memory of a worker that has decided WAITING workflows, which wait for a signal
  transcript   the CPU time of a loop that passes its growing transcript to each step, compared with DBOS
  three-steps  the throughput and the latency of three sequential steps, compared with DBOS

docs/internals/benchmarks.md describes the method.
"""

import argparse
import importlib.metadata
import os
import platform
import signal
import tempfile
from pathlib import Path

from harness.processes import find_program, run

from . import comparison, growth

PARTS = {
    "scaling": growth.scaling,
    "memory": growth.memory,
    "transcript": comparison.transcript,
    "three-steps": comparison.three_steps,
}
COMPARISONS = ("transcript", "three-steps")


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

    for option, choices, text in [
        ("--parts", list(PARTS), "parts to run"),
        ("--only", list(comparison.SYSTEMS), "systems to run"),
        ("--runtimes", list(growth.RUNTIMES), "scaling, memory: workers to measure"),
        ("--variants", list(comparison.VARIANTS), "transcript, three-steps: `def` or `async def` functions"),
    ]:
        parser.add_argument(option, nargs="+", choices=choices, default=choices, help=text)
    for option, default, text in [
        ("--scaling-rounds", 3, "scaling: rounds, each on fresh nodes"),
        ("--steps", 90, "scaling: steps of a short workflow, at most 100"),
        ("--waiting", 10_000, "memory: waiting workflows"),
        ("--rounds", 5, "transcript, three-steps: rounds, each on fresh servers"),
        ("--transcript-steps", 400, "transcript: steps, at most 500"),
        ("--concurrency", 32, "three-steps: workflows in flight in each of the two clients"),
        ("--seconds", 10, "three-steps: duration of each measurement of the throughput"),
        ("--samples", 300, "three-steps: measurements of the latency"),
    ]:
        parser.add_argument(option, type=count, default=default, help=f"{text} (default: {default})")
    parser.add_argument("--taskd", type=Path, help="binary to measure instead of TASKD_BIN or a new build")
    # /tmp may be in memory, where fsync is free, and PostgreSQL's user may be unable to enter the checkout.
    parser.add_argument(
        "--data-dir", default="/var/tmp", help="parent of the servers' data (default: /var/tmp)"
    )
    options = parser.parse_args()
    if options.steps > 100:
        parser.error("--steps must be at most 100, because a workflow has at most 1,000 steps")
    if options.transcript_steps > 500:
        parser.error("--transcript-steps must be at most 500, so that no payload is a large value")
    if "taskd" not in options.only:
        options.parts = [part for part in options.parts if part in COMPARISONS]
        if not options.parts:
            parser.error(f"DBOS runs only in the parts {' and '.join(COMPARISONS)}")
    options.taskd = options.taskd.absolute() if options.taskd else find_program("TASKD_BIN", "taskd")
    if not options.taskd:
        parser.error("pass --taskd, or set TASKD_BIN to the path of taskd")
    options.postgres = None
    if "DBOS" in options.only and any(part in COMPARISONS for part in options.parts):
        if not os.environ.get("TASKD_POSTGRES"):
            parser.error("set TASKD_POSTGRES to Debian's unpacked server")
        options.postgres = Path(os.environ["TASKD_POSTGRES"]).absolute()
    return options


def versions(options: argparse.Namespace) -> list[str]:
    found = [run([options.taskd, "--version"]).strip(), f"Python {platform.python_version()}"]
    if "typescript" in options.runtimes and any(part not in COMPARISONS for part in options.parts):
        found.append(f"Node.js {run(['node', '--version']).strip()}")
    if options.postgres:
        (postgres,) = options.postgres.glob("usr/lib/postgresql/*")
        found += [f"DBOS {importlib.metadata.version('dbos')}", f"PostgreSQL {postgres.name}"]
    return found


def main() -> None:
    options = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    tempfile.tempdir = os.path.abspath(options.data_dir)
    print(", ".join(versions(options)))
    print(f"{os.cpu_count()} CPUs, initial load {os.getloadavg()[0]:.1f}\n", flush=True)
    for part in options.parts:
        print("", *PARTS[part](options), "", sep="\n", flush=True)


main()
