"""Large arguments and results, in apps that also have a worker of the previous release."""

import contextlib
import functools
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from harness.marks import Mark, read_marks
from harness.processes import ROOT
from harness.sdks import SDKS, Project, previous_release, unpack
from harness.values import LARGE_KB, digest, render
from test_values_faults import STEP_MS, TEXT_KB, expectations, violations

from .crew import READ_WITHIN_S, SDK_NAMES, Crew, Probes, submit
from .load import Report, Service, Task
from .workflows import persistently

APP = "values"
RELEASED = "released"
# The tag of the tasks without a large value, which only the released workers run.
SMALL = "small"
# Each page is a large value. A released worker could take a step with a small one, and not return its image.
PAGES = 2


def check_content(
    task: str, arguments: dict[str, str], expected: str, marks: Sequence[Mark], result: str
) -> list[str]:
    """Compares what the handlers and the client have received with the digests of what was sent."""
    calls: list[tuple[str, object]] = [(mark.name, mark.seen) for mark in marks]
    found = [f"WrongArgument: task {task}: {text}" for text in violations(arguments, calls)]
    return found + [f"WrongValue: task {task} returned another text"] * (digest(result) != expected)


def check_workers(tasks: Mapping[str, Task], marks: Mapping[str, list[Mark]]) -> Report:
    """Checks that the released workers run small tasks, and are never assigned a large one of that kind."""
    report, counts = Report(), Counter[str]()
    # The calls without a tag are those of `render` within `convert`.
    tags = {mark.call.partition(".")[0]: tag for tag, calls in marks.items() if tag for mark in calls}
    for id in tags.keys() & tasks.keys():
        released = [worker for worker in tasks[id].workers if worker.startswith(RELEASED)]
        if released and tags[id].startswith(SMALL):
            counts[f"small values on the released {SDK_NAMES[tasks[id].kind.split('.')[1]]} worker"] += 1
        elif released:
            report.violations.append(
                f"OldWorker: task {id} has a large value, but was assigned to {released}"
            )
    report.counts = dict(counts)
    return report


class Documents:
    """A crew, and a released worker for each of its apps."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path, url: str, token: str) -> None:
        self._crew, self._probes = Crew(stack, directory, url, token, APP), Probes(stack)
        clients = unpack(ROOT / f"tests/released/{previous_release()}/sdks.tar.gz", directory / RELEASED)
        records = str(self._crew.project.records.path)
        start = functools.partial(
            self._crew.start, Project(stack, clients, clients), SUITE_EDITION="", SUITE_RECORDS=records
        )
        released = [Service(functools.partial(start, sdk, RELEASED)) for sdk in SDKS]
        self.services: Sequence[Service] = [*self._crew.services, *released]
        self.faults: Sequence[Callable[[], None]] = [self._crew.crash]
        self.actions: Sequence[tuple[float, Callable[[int], None]]] = [
            (5, functools.partial(self._start, "large", self._convert_large)),
            (5, functools.partial(self._start, SMALL, self._convert_small)),
            (20, functools.partial(self._start, "pipeline", self._run_pipeline)),
        ]

    def _start(self, name: str, probe: Callable[[str, int], Report], number: int) -> None:
        tag = f"{name}-{number}"
        self._probes.start(f"document {tag}", functools.partial(probe, tag, number))

    def _convert(self, tag: str, number: int, kb: int, **options: object) -> list[str]:
        client, text = self._crew.clients(SDKS[number % 2])[number // 2 % 2], render(tag, kb)
        id = submit(client, "convert", tag, tag, "convert", text, kb, STEP_MS, **options)
        return self._verify(id, tag, number, {"convert": digest(text)}, digest(render(digest(text), kb)))

    def _convert_large(self, tag: str, number: int) -> Report:
        count = f"large values in {SDK_NAMES[SDKS[number % 2]]}"
        return Report({count: 1}, self._convert(tag, number, LARGE_KB))

    def _convert_small(self, tag: str, number: int) -> Report:
        return Report(violations=self._convert(tag, number, 1, require=[f"role={RELEASED}"]))

    def _run_pipeline(self, tag: str, number: int) -> Report:
        sdk = SDKS[number % 2]
        client = self._crew.clients(sdk)[number // 2 % 2]
        pages = [render(f"{tag} {page}", LARGE_KB) for page in range(PAGES)]
        plan = {"batch": PAGES, "scan": LARGE_KB, "recognize": TEXT_KB, "ms": STEP_MS}
        id = submit(client, "pipeline", tag, tag, pages, plan)
        persistently(lambda: client.signal(id, "batch-0"))
        count = f"pipelines of large values in {SDK_NAMES[sdk]}"
        return Report({count: 1}, self._verify(id, tag, number, *expectations(pages)))

    def _verify(self, id: str, tag: str, number: int, arguments: dict[str, str], expected: str) -> list[str]:
        """Reads the result with the SDK that has not submitted the task."""
        result = self._crew.clients(SDKS[number % 2])[1 - number // 2 % 2].result(id, READ_WITHIN_S)
        return check_content(id, arguments, expected, read_marks(self._crew.project.directory)[tag], result)

    def release(self) -> None:
        pass

    def check(self, tasks: Mapping[str, Task]) -> Report:
        return self._probes.report() + check_workers(tasks, read_marks(self._crew.project.directory))
