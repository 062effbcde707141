"""Workflows whose functions are parked, on workers of both SDKs, half of which are killed."""

import contextlib
import itertools
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from harness.marks import Mark, read_marks
from harness.sdks import SDKS

from .crew import SDK_NAMES, Crew, submit
from .load import Report, Service, Task
from .workflows import persistently

APP = "parking"
# A function is replayed whenever its history has doubled, so most resumptions occur in the later legs.
LEGS = 12
SIDES = ("left", "right")
# The number of workflows that are submitted before a signal is sent, so that a parked function meets a fault.
SIGNAL_DELAY = 3


def has_chain(side: str, number: int, marks: Sequence[Mark], result: object) -> bool:
    """Returns true if each step has one task, and has received a result of its predecessor."""
    steps: dict[str, list[Mark]] = defaultdict(list)
    for mark in marks:
        steps[mark.name].append(mark)
    batons: list[object] = [None]
    for leg in range(LEGS):
        calls = steps[f"{side}-{leg}"]
        if leg == LEGS // 2:
            batons = [[baton, number] for baton in batons]
        if len({(mark.call.partition(".")[0], repr(mark.seen)) for mark in calls}) != 1:
            return False
        if calls[0].seen not in batons:
            return False
        batons = [mark.call for mark in calls]
    return result in batons


def check(ids: Mapping[int, str], tasks: Mapping[str, Task], marks: Mapping[str, list[Mark]]) -> Report:
    """Checks the workflows, and counts how often their functions were resumed and replayed."""
    report = Report(pending=[f"parked workflow {n} ({id})" for n, id in ids.items() if id not in tasks])
    for number, id in ids.items():
        if (task := tasks.get(id)) is None:
            continue
        own, sdk = marks.get(str(number), []), SDK_NAMES[SDKS[number % 2]]
        if task.state != "succeeded" or not all(has_chain(s, number, own, task.result[s]) for s in SIDES):
            report.violations.append(f"Parked: workflow {number} ({id}) is {task} after the steps {own}")
            continue
        # A step lies between two legs, so one call of the function can begin both only if it was parked.
        resumed = sum(first == second for first, second in itertools.pairwise(task.result["calls"]))
        report += Report(
            {f"resumed functions in {sdk}": resumed, f"replayed functions in {sdk}": LEGS - 1 - resumed}
        )
    return report


class Parking:
    """A crew, whose workflows wait for a late signal."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path, url: str, token: str) -> None:
        self._crew = Crew(stack, directory, url, token, APP)
        self._ids: dict[int, str] = {}
        self.services: Sequence[Service] = self._crew.services
        self.faults: Sequence[Callable[[], None]] = [self._crew.crash]
        self.actions: Sequence[tuple[float, Callable[[int], None]]] = [(8, self._submit)]

    def _submit(self, number: int) -> None:
        client = self._crew.clients(SDKS[number % 2])[number // 2 % 2]
        self._ids[number] = submit(client, "relay", f"relay-{number}", str(number), LEGS)
        if number >= SIGNAL_DELAY:
            self._signal(number - SIGNAL_DELAY)

    def _signal(self, number: int) -> None:
        client = self._crew.clients(SDKS[number % 2])[number // 4 % 2]
        persistently(lambda: client.signal(self._ids[number], "continue", number))

    def release(self) -> None:
        for number in [*self._ids][-SIGNAL_DELAY:]:
            self._signal(number)

    def check(self, tasks: Mapping[str, Task]) -> Report:
        return check(dict(self._ids), tasks, read_marks(self._crew.project.directory))
