"""Runs the loads until SIGTERM, and waits for their work to finish.

`TASKD_URL` and `TASKD_BEARER` select the cluster. Each check prints a JSON object with all counts and the new
violations. The exit code is 0 unless a load has broken down.
"""

import argparse
import contextlib
import itertools
import json
import os
import random
import signal
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .incidents import Incidents
from .load import Archive, Load
from .outbox import Outbox
from .workflows import Workflows

# The time between two faults, each of which follows a check.
FAULT_INTERVAL_S = 15
FINISH_WITHIN_S = 180


class Checker:
    def __init__(self, loads: Sequence[Load], archive: Archive) -> None:
        self._loads, self._archive = loads, archive
        self._printed: set[str] = set()

    def check(self, is_final: bool = False) -> bool:
        """Prints the results. Returns true if no work is pending."""
        for load in self._loads:
            for service in load.services:
                service.check()
        tasks = self._archive.tasks()
        reports = [load.check(tasks) for load in self._loads]
        pending = [f"Stuck: {text} has not finished" for report in reports for text in report.pending]
        found = {text for report in reports for text in report.violations}.union(pending if is_final else ())
        counts = {name: count for report in reports for name, count in report.counts.items()}
        print(json.dumps({"counts": counts, "violations": sorted(found - self._printed)}), flush=True)
        self._printed |= found
        return not pending


def run(loads: Sequence[Load], checker: Checker, seed: int, stop: threading.Event) -> None:
    def repeat(interval_s: float, action: Callable[[int], None]) -> None:
        try:
            for call in itertools.count():
                action(call)
                if stop.wait(interval_s):
                    return
        finally:
            stop.set()

    faults = [fault for load in loads for fault in load.faults]
    random.Random(seed).shuffle(faults)
    actions = [action for load in loads for action in load.actions]
    with ThreadPoolExecutor(len(actions)) as pool:
        threads = [pool.submit(repeat, *action) for action in actions]
        try:
            for fault in itertools.cycle(faults):
                if stop.wait(FAULT_INTERVAL_S):
                    break
                checker.check()
                fault()
        finally:
            stop.set()
    for thread in threads:
        thread.result()
    for load in loads:
        load.release()
    deadline = time.monotonic() + FINISH_WITHIN_S
    while not checker.check() and time.monotonic() < deadline:
        time.sleep(2)
    checker.check(is_final=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m soak", description=__doc__)
    parser.add_argument("--directory", type=Path, required=True, help="a new directory for records and logs")
    parser.add_argument("--archived", type=Path, required=True, help="a file that receives the archived rows")
    parser.add_argument("--postgres", type=Path, required=True, help="the unpacked PostgreSQL package")
    parser.add_argument("--seed", type=int, default=1)
    options, stop = parser.parse_args(), threading.Event()
    # The signal can interrupt this thread while it holds the event's lock.
    signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=stop.set).start())
    directory, url, token = options.directory, os.environ["TASKD_URL"], os.environ["TASKD_BEARER"]
    directory.mkdir()
    with contextlib.ExitStack() as stack:
        loads: list[Load] = [
            Incidents(stack, directory / "incidents", url, token),
            Outbox(stack, directory / "outbox", url, token, options.postgres, options.seed),
            Workflows(stack, directory / "workflows", url, token),
        ]
        run(loads, Checker(loads, Archive(options.archived)), options.seed, stop)


if __name__ == "__main__":
    main()
