"""The workflow `order` on workers of both SDKs, which are killed."""

import contextlib
import functools
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from harness.marks import Mark, read_marks
from harness.processes import DEADLINE_S, Process, poll
from harness.sdks import SDKS, Client, ClientError, Project
from test_workflow_faults import APP, is_signalled, violations

from .load import Report, Service, Task

# The number of workflows that are submitted before a late signal is sent, so that its workflow meets a fault.
SIGNAL_DELAY = 10


def check(ids: Mapping[int, str], tasks: Mapping[str, Task], marks: Mapping[str, list[Mark]]) -> Report:
    """Checks the workflows. `ids` has the ID for each number. One that has lost its signal stays pending."""
    report = Report(pending=[f"workflow {number} ({id})" for number, id in ids.items() if id not in tasks])
    finished = {number: id for number, id in ids.items() if id in tasks}
    for number, id in finished.items():
        history = [*marks.get(str(number), ()), Mark("report", id, tasks[id].result)]
        state = tasks[id].state
        found = violations(number, id, history, has_partitions=True) if state == "succeeded" else [state]
        report.violations += [f"Workflow: {number} ({id}): {text}" for text in found]
    report.counts = {"workflows": len(finished), "signals": sum(map(is_signalled, finished))}
    return report


def persistently(request: Callable[[], object]) -> None:
    """Repeats a request that has timed out, as it can during consecutive faults."""

    def succeeds() -> bool:
        try:
            request()
        except ClientError as error:
            # After a lost response, a workflow can finish before its signal or message is repeated.
            return error.name == "ResultExpired" or "already finished" in error.message
        return True

    poll("a response", succeeds, 3 * DEADLINE_S)


class Workflows:
    """A worker and a client of each SDK."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path, url: str, token: str) -> None:
        self._project = project = Project(stack, directory)
        self._clients = [Client(project.client(sdk, url, token), APP, "workflows") for sdk in SDKS]
        self._ids: dict[int, str] = {}
        self._unsignalled: list[int] = []

        def start(sdk: str) -> Process:
            return project.worker(sdk, APP, url, "--processes", "1", token=token, module="workflows").process

        self.services: Sequence[Service] = [Service(functools.partial(start, sdk)) for sdk in SDKS]
        self.faults: Sequence[Callable[[], None]] = [service.crash for service in self.services]
        self.actions: Sequence[tuple[float, Callable[[int], None]]] = [(2, self._submit)]

    def _submit(self, number: int) -> None:
        client, tag = self._clients[number % 2], str(number)
        timeout = None if is_signalled(number) else "300ms"
        persistently(lambda: self._ids.setdefault(number, client.submit("order", tag, timeout, key=tag)))
        if is_signalled(number) and number % 3 == 0:
            self._signal(number)
        elif is_signalled(number):
            self._unsignalled.append(number)
        while self._unsignalled and self._unsignalled[0] + SIGNAL_DELAY <= number:
            self._signal(self._unsignalled.pop(0))

    def _signal(self, number: int) -> None:
        persistently(lambda: self._clients[number // 2 % 2].signal(self._ids[number], "delivered", number))

    def release(self) -> None:
        for number in self._unsignalled:
            self._signal(number)

    def check(self, tasks: Mapping[str, Task]) -> Report:
        return check(dict(self._ids), tasks, read_marks(self._project.directory))
