"""Runs the loads until SIGTERM, and waits for their work to finish.

Only the outbox runs until SIGUSR1, which reports the end of the upgrade.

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
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .canvas import Canvas
from .conversations import Conversations
from .documents import Documents
from .incidents import Incidents
from .load import Archive, Load
from .outbox import Outbox
from .parking import Parking
from .streams import Streams
from .workflows import Workflows

# The time between two faults, each of which follows a check.
FAULT_INTERVAL_S = 15
FINISH_WITHIN_S = 180
# The time between two checks while there are no faults.
CHECK_INTERVAL_S = 2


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


@contextlib.contextmanager
def acting(loads: Sequence[Load], stop: threading.Event) -> Iterator[None]:
    """Repeats the actions until `stop` is set, which an error or the end of the block also does."""

    def repeat(interval_s: float, action: Callable[[int], None]) -> None:
        try:
            for call in itertools.count():
                action(call)
                if stop.wait(interval_s):
                    return
        finally:
            stop.set()

    actions = [action for load in loads for action in load.actions]
    with ThreadPoolExecutor(len(actions)) as pool:
        threads = [pool.submit(repeat, *action) for action in actions]
        try:
            yield
        finally:
            stop.set()
    for thread in threads:
        thread.result()


def inject(loads: Sequence[Load], checker: Checker, seed: int, stop: threading.Event) -> None:
    faults = [fault for load in loads for fault in load.faults]
    random.Random(seed).shuffle(faults)
    for fault in itertools.cycle(faults):
        if stop.wait(FAULT_INTERVAL_S):
            return
        checker.check()
        fault()


def finish(loads: Sequence[Load], checker: Checker) -> None:
    for load in loads:
        load.release()
    deadline = time.monotonic() + FINISH_WITHIN_S
    while not checker.check() and time.monotonic() < deadline:
        time.sleep(CHECK_INTERVAL_S)
    checker.check(is_final=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m soak", description=__doc__)
    parser.add_argument("--directory", type=Path, required=True, help="a new directory for records and logs")
    parser.add_argument("--archived", type=Path, required=True, help="a file that receives the archived rows")
    parser.add_argument("--postgres", type=Path, required=True, help="the unpacked PostgreSQL package")
    parser.add_argument("--seed", type=int, default=1)
    options, stop, upgraded = parser.parse_args(), threading.Event(), threading.Event()
    # The signal can interrupt this thread while it holds the event's lock.
    signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=stop.set).start())
    signal.signal(signal.SIGUSR1, lambda *_: upgraded.set())
    directory, url, token = options.directory, os.environ["TASKD_URL"], os.environ["TASKD_BEARER"]
    directory.mkdir()
    with contextlib.ExitStack() as stack:
        loads: list[Load] = [Outbox(stack, directory / "outbox", url, token, options.postgres, options.seed)]
        checker = Checker(loads, Archive(options.archived))
        with acting(loads, stop):
            while not (upgraded.is_set() or stop.wait(CHECK_INTERVAL_S)):
                checker.check()
            later: list[Load] = [
                Incidents(stack, directory / "incidents", url, token),
                Workflows(stack, directory / "workflows", url, token),
                Conversations(stack, directory / "conversations", url, token),
                Canvas(stack, directory / "canvas", url, token),
                Documents(stack, directory / "documents", url, token),
                Streams(stack, directory / "streams", url, token, options.seed),
                Parking(stack, directory / "parking", url, token),
            ]
            loads.extend(later)
            with acting(later, stop):
                inject(loads, checker, options.seed, stop)
        finish(loads, checker)


if __name__ == "__main__":
    main()
