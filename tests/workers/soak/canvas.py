"""The tasks, retries, chains and chords of a Celery application, whose worker is killed."""

import contextlib
import importlib
import os
import sys
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from harness.journal import read_journal
from harness.processes import ROOT, Process
from harness.sdks import CLIENTS

from .load import Report, Service, Task

MODULE = "frameworks.celery_soak"
# The result of each shape for a call number.
RESULTS: dict[str, Callable[[int], object]] = {
    "early acks": lambda number: number,
    "late acks": lambda number: number + 1,
    "retries": lambda number: [number, 2],
    "chains": lambda number: number + 3,
    "chords": lambda number: [[number, 2], number + 1, number + 2],
}
# The shapes whose last task has no `acks_late`, and therefore fails if its worker is lost.
AT_MOST_ONCE = {"early acks", "chains", "chords"}
LOST_SHARE_MAX = 0.25


def shape_of(number: int) -> str:
    return [*RESULTS][number % len(RESULTS)]


def check(ids: Mapping[int, str], outcomes: Mapping[int, object], calls: Sequence[int]) -> Report:
    """Checks the acknowledged calls. An outcome is a result or an exception, as Celery's client reads it."""
    report, starts, lost = Report({f"Celery {shape}": 0 for shape in RESULTS}), Counter(calls), 0
    for number in (number for number, count in starts.items() if count > 1):
        report.violations.append(f"RanTwice: Celery call {number} ({ids.get(number)}) has no acks_late")
    for number, id in ids.items():
        shape, outcome = shape_of(number), outcomes.get(number)
        name = f"Celery call {number} ({shape}, {id})"
        if number not in outcomes:
            report.pending.append(name)
        elif shape in AT_MOST_ONCE and type(outcome).__name__ == "WorkerLostError":
            lost += 1
        elif outcome != RESULTS[shape](number) or (shape in AT_MOST_ONCE and not starts[number]):
            report.violations.append(f"WrongResult: {name} has the outcome {outcome!r}")
        else:
            report.counts[f"Celery {shape}"] += 1
    # The first few calls are too small a sample.
    if lost > LOST_SHARE_MAX * max(len(outcomes), 40):
        report.violations.append("Lost: too many Celery calls have failed with WorkerLostError")
    return report


class Canvas:
    """A worker. The client runs in this process, and finds the cluster through its environment."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path, url: str, token: str) -> None:
        directory.mkdir()
        self._calls = directory / "calls"
        self._calls.touch()
        self._module: Any = importlib.import_module(MODULE)
        self._ids: dict[int, str] = {}
        self._outcomes: dict[int, object] = {}
        self._is_released = False
        path = os.pathsep.join([str(ROOT / "tests/workers"), str(CLIENTS / "python/src")])

        def start() -> Process:
            command = [sys.executable, "-m", "taskd_worker", "run", "--celery", MODULE, "--concurrency", "3"]
            env = {"PYTHONPATH": path, "TASKD_URL": url, "TASKD_BEARER": token}
            worker = Process(command, directory / "celery-worker.log", env=env)
            stack.callback(worker.close)
            return worker

        self.services: Sequence[Service] = [Service(start)]
        self.faults: Sequence[Callable[[], None]] = [service.crash for service in self.services]
        self.actions: Sequence[tuple[float, Callable[[int], None]]] = [
            (1.5, self._publish),
            (3, lambda _: self._collect()),
        ]

    def _publish(self, number: int) -> None:
        with contextlib.suppress(*self._module.UNAVAILABLE):
            self._ids[number] = self._module.signature(shape_of(number), number).delay().id

    def _collect(self) -> None:
        with contextlib.suppress(*self._module.UNAVAILABLE):
            for number, id in dict(self._ids).items():
                if number not in self._outcomes and (result := self._module.app.AsyncResult(id)).ready():
                    self._outcomes[number] = result.result

    def release(self) -> None:
        self._is_released = True

    def check(self, _tasks: Mapping[str, Task], /) -> Report:
        if self._is_released:
            self._collect()
        # The calls are read last, so that they include those of all outcomes.
        ids, outcomes = dict(self._ids), dict(self._outcomes)
        return check(ids, outcomes, [int(line) for line in read_journal(self._calls)])
