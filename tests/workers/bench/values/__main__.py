"""Measures large values on one node whose archive is a local directory. The parts are:

  sizes    the time of a task whose argument and result have 1 to 32 MiB
  memory   the node's peak memory during concurrent uploads and downloads
  celery   the throughput and the server's memory with 5 MB arguments, compared with Celery on Redis
  latency  the latency of small tasks, with and without 10 MB/s of large arguments

docs/internals/benchmarks.md describes the method.
"""

import argparse
import importlib.metadata
import os
import platform
import signal
import time
from pathlib import Path

from harness.processes import ROOT, find_program, run

from . import parts

PARTS = {"sizes": parts.sizes, "memory": parts.memory, "celery": parts.celery, "latency": parts.latency}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "cargo xtask bench values", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )

    def count(text: str) -> int:
        if int(text) < 1:
            raise ValueError(text)
        return int(text)

    parser.add_argument("--parts", nargs="+", choices=list(PARTS), default=list(PARTS), help="parts to run")
    parser.add_argument(
        "--max-mib",
        type=int,
        choices=(1, 2, 4, 8, 16, 32),
        default=32,
        help="sizes, memory: size of the largest value (default: 32)",
    )
    for option, default, text in [
        ("--rounds", 3, "sizes, celery, latency: rounds"),
        ("--transfers", 50, "memory: concurrent transfers"),
        ("--tasks", 40, "celery: tasks that measure the throughput"),
        ("--backlog", 60, "celery: tasks that wait for a worker"),
        ("--seconds", 5, "latency: duration of each measurement"),
    ]:
        parser.add_argument(option, type=count, default=default, help=f"{text} (default: {default})")
    parser.add_argument("--taskd", type=Path, help="binary to measure instead of TASKD_BIN or a new build")
    # A temporary directory may be in memory, where fsync is free.
    parser.add_argument("--data-dir", type=Path, default=ROOT / "target", help="parent of the servers' data")
    options = parser.parse_args()
    options.taskd = options.taskd.absolute() if options.taskd else find_program("TASKD_BIN", "taskd")
    options.redis = find_program("TASKD_REDIS", "redis-server")
    if not options.taskd:
        parser.error("pass --taskd, or set TASKD_BIN to the path of taskd")
    if "celery" in options.parts and not options.redis:
        parser.error("set TASKD_REDIS to the path of redis-server")
    return options


def versions(options: argparse.Namespace) -> list[str]:
    found = [run([options.taskd, "--version"]).strip(), f"Python {platform.python_version()}"]
    if "celery" in options.parts:
        found.append(f"Celery {importlib.metadata.version('celery')}")
        found.append(run([options.redis, "--version"]).split(" sha=")[0])
    return found


def main() -> None:
    options = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    options.data_dir.mkdir(parents=True, exist_ok=True)
    print(", ".join(versions(options)))
    print(f"{os.cpu_count()} CPUs, initial load {os.getloadavg()[0]:.1f}", flush=True)
    for part in options.parts:
        start = time.monotonic()
        lines = PARTS[part](options)
        print("", f"{part} ({time.monotonic() - start:.0f} s):", "", *lines, "", sep="\n", flush=True)


main()
