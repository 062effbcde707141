"""The records that handlers append to a shared file, and the checks on them.

Each line is `EVENT TASK ATTEMPT WORKER PID NANOSECONDS`. The event is `start`, `beat`, `stop` (the handler
saw a cancellation) or `end`, and the time is that of CLOCK_MONOTONIC, which all processes share.
"""

import threading
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from .journal import complete_records


@dataclass
class Execution:
    """One call of a handler, from its first record to its latest."""

    task: str
    attempt: int
    worker: str
    pid: int
    start_ns: int
    last_ns: int
    last_event: str = "start"


@dataclass(frozen=True)
class Submission:
    """An acknowledged `work` task. Its result must be `[number, attempt]`."""

    task: str
    number: int
    lock: str | None = None


class Records:
    """Reads the file incrementally."""

    def __init__(self, path: Path) -> None:
        self.path = path
        path.touch()
        self._offset = 0
        self._executions: list[Execution] = []
        self._latest: dict[tuple[str, ...], Execution] = {}
        self._lock = threading.Lock()

    def executions(self, task: str | None = None) -> list[Execution]:
        """Returns the executions of one task or of all tasks, in the order of their starts."""
        with self._lock, self.path.open("rb") as file:
            file.seek(self._offset)
            data = file.read()
            self._offset += data.rfind(b"\n") + 1
            for record in complete_records(data.decode(errors="replace")):
                self._add(*record.split())
            return [execution for execution in self._executions if task in (None, execution.task)]

    def _add(self, event: str, task: str, attempt: str, worker: str, pid: str, at: str) -> None:
        key = (task, attempt, worker, pid)
        if event == "start":
            self._latest[key] = Execution(task, int(attempt), worker, int(pid), int(at), int(at))
            self._executions.append(self._latest[key])
        self._latest[key].last_ns, self._latest[key].last_event = int(at), event


def overlaps(executions: Iterable[Execution]) -> list[tuple[Execution, Execution]]:
    """Returns each execution that started before an earlier one wrote its last record, after that one."""
    found = []
    longest: Execution | None = None
    for execution in sorted(executions, key=lambda execution: execution.start_ns):
        if longest and execution.start_ns < longest.last_ns:
            found.append((longest, execution))
        if not longest or execution.last_ns > longest.last_ns:
            longest = execution
    return found


def violations(
    submissions: Sequence[Submission], results: Mapping[str, object], executions: Iterable[Execution]
) -> list[str]:
    """Describes every lost task, wrong result, duplicate and overlap."""
    found = []
    by_task: dict[str, list[Execution]] = defaultdict(list)
    by_lock: dict[str, list[Execution]] = defaultdict(list)
    for execution in executions:
        by_task[execution.task].append(execution)
    for submission in submissions:
        task = submission.task
        own = by_task.pop(task, [])
        returned = [
            [submission.number, execution.attempt] for execution in own if execution.last_event == "end"
        ]
        if not returned:
            found.append(f"lost: no handler completed {task}")
        elif results.get(task) not in returned:
            found.append(
                f"wrong result: {task} has {results.get(task)}, but its handlers returned {returned}"
            )
        if len({execution.attempt for execution in own}) < len(own):
            found.append(f"repeated attempt: {own}")
        found += [f"task overlap: {first} and {second}" for first, second in overlaps(own)]
        if submission.lock:
            by_lock[submission.lock] += own
    for lock, holders in by_lock.items():
        found += [f"lock overlap: {lock}: {first} and {second}" for first, second in overlaps(holders)]
    return found + [f"duplicate: {task} ran, but no submission returned its ID" for task in by_task]
