"""Failing backlogs and crashing handlers, which share their workers with healthy tasks without retries."""

import bisect
import contextlib
import functools
import itertools
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from harness.processes import Process
from harness.records import Execution, Submission, violations
from harness.sdks import SDKS, Client, ClientError, Project

from .load import Report, Service, Task

APP = "incidents"
# Only the Python worker has the handler of the backlog.
MODULES = {"python": "incidents", "typescript": "handlers"}
BACKLOG_TASKS = 600
SUBMISSIONS_MAX = 3
# The duration of an outage, and of the time between two. The backlog occupies every slot meanwhile.
OUTAGE_S = 45
# A healthy task has starved if this many attempts of the backlog have started while it waited.
OVERTAKEN_MAX = BACKLOG_TASKS // 3
# The permitted share of such tasks. An attempt that is lost in a fault also waits, for its lease to expire.
STARVED_SHARE_MAX = 0.25
# Lost attempts have three retries, and a crash of a shared process is free. Node faults can add a few calls.
CRASHES_MAX = 10
FINAL_STATES = {"die": {"dead"}, "hang": {"timed_out", "dead"}}


class Submitted(NamedTuple):
    """An acknowledged task."""

    id: str
    handler: str
    number: int
    # The time of the acknowledgment, if the task is healthy and competes with a failing backlog.
    competes_ns: int | None = None


def check(submitted: Sequence[Submitted], tasks: Mapping[str, Task], calls: Sequence[Execution]) -> Report:
    report, starts = Report(), Counter(call.task for call in calls)
    report.pending = [f"{each.handler} task {each.id}" for each in submitted if each.id not in tasks]
    finished = [each for each in submitted if each.id in tasks]
    for id, handler, *_ in finished:
        if tasks[id].state not in FINAL_STATES.get(handler, {"succeeded"}):
            report.violations.append(f"WrongState: {handler} task {id} is {tasks[id].state}")
        if handler in FINAL_STATES and starts[id] > CRASHES_MAX:
            report.violations.append(f"CrashLoop: {handler} task {id} ran {starts[id]} times")
    sound = {
        each.id: Submission(each.id, each.number) for each in finished if each.handler not in FINAL_STATES
    }
    results = {id: tasks[id].result for id in sound}
    report.violations += violations(
        [*sound.values()], results, (call for call in calls if call.task in sound)
    )

    backlog = {each.id for each in submitted if each.handler == "store"}
    times = sorted(call.start_ns for call in calls if call.task in backlog)
    first_ns = {call.task: call.start_ns for call in reversed(calls)}
    overtaken = [
        bisect.bisect(times, first_ns[each.id]) - bisect.bisect(times, each.competes_ns)
        for each in finished
        if each.competes_ns is not None and each.id in first_ns
    ]
    # The first few tasks are too small a sample.
    if sum(count > OVERTAKEN_MAX for count in overtaken) > STARVED_SHARE_MAX * max(len(overtaken), 40):
        report.violations.append("Starved: healthy tasks wait for the failing backlog")

    def repeated(handler: str) -> int:
        return sum(each.handler == handler and starts[each.id] > 1 for each in finished)

    report.counts = {
        "recoveries from a backlog": repeated("store"),
        "successes during a backlog": len(overtaken),
        "crashing handlers": repeated("die"),
        "survivors of a crash": repeated("sleep"),
    }
    return report


class Incidents:
    """A worker and a client of each SDK."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path, url: str, token: str) -> None:
        self._project = project = Project(stack, directory)
        self._outage = project.directory / "outage"
        self._clients = {sdk: Client(project.client(sdk, url, token), APP, MODULES[sdk]) for sdk in SDKS}
        self._numbers = itertools.count()
        self._submitted: list[Submitted] = []

        def start(sdk: str) -> Process:
            flags = ["--processes", "1", "--concurrency", "8", "--kill-grace", "1s", "--label", f"sdk={sdk}"]
            return project.worker(sdk, APP, url, *flags, token=token, module=MODULES[sdk]).process

        self.services: Sequence[Service] = [Service(functools.partial(start, sdk)) for sdk in SDKS]
        self.faults: Sequence[Callable[[], None]] = []
        self.actions: Sequence[tuple[float, Callable[[int], None]]] = [
            (0.5, lambda call: self._submit_healthy(SDKS[call % 2], 40)),
            (10, self._crash),
            (OUTAGE_S, self._toggle_outage),
        ]

    def _submit_healthy(self, sdk: str, ms: int) -> None:
        number = next(self._numbers)
        # A submission can time out during consecutive faults.
        with contextlib.suppress(ClientError):
            id = self._clients[sdk].submit("sleep", number, ms, require=[f"sdk={sdk}"])
            competes = sdk == "python" and self._outage.exists()
            self._submitted.append(Submitted(id, "sleep", number, time.monotonic_ns() if competes else None))

    def _crash(self, call: int) -> None:
        """Damages a process in which a healthy task runs."""
        sdk, (handler, timeout) = SDKS[call % 2], ("hang", "1s") if call % 3 == 2 else ("die", None)
        self._submit_healthy(sdk, 4000)
        options = {"require": [f"sdk={sdk}"], "timeout": timeout, "retry_backoff": "200ms"}
        with contextlib.suppress(ClientError):
            self._submitted.append(Submitted(self._clients[sdk].submit(handler, **options), handler, 0))

    def _toggle_outage(self, call: int) -> None:
        if call % 2:
            self.release()
            return
        self._outage.touch()
        options = {"retries": 1000, "retry_backoff": "200ms", "retry_backoff_max": "2s"}
        # If a fault made the suite skip a backlog, the load would appear to have stalled.
        for _ in range(SUBMISSIONS_MAX):
            orders = [(next(self._numbers), "x" * 1000) for _ in range(BACKLOG_TASKS)]
            with contextlib.suppress(ClientError):
                ids = self._clients["python"].submit_many("store", orders, **options)
                self._submitted += [Submitted(id, "store", n) for id, (n, _) in zip(ids, orders, strict=True)]
                return

    def release(self) -> None:
        self._outage.unlink(missing_ok=True)

    def check(self, tasks: Mapping[str, Task]) -> Report:
        return check([*self._submitted], tasks, self._project.records.executions())
