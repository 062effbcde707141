"""The interface of a load, and the parts that all loads use."""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from harness.processes import Process
from harness.values import REFERENCE_MARKER


class Task(NamedTuple):
    """A finished task, according to the archive."""

    kind: str
    state: str
    result: Any = None
    revision: int = 0
    # The worker of each attempt.
    workers: Sequence[str] = ()


@dataclass
class Report:
    """The result of a check."""

    counts: dict[str, int] = field(default_factory=dict)
    violations: list[str] = field(default_factory=list)
    # The work that has not finished, which is a violation only at the end.
    pending: list[str] = field(default_factory=list)

    def __add__(self, other: "Report") -> "Report":
        names = self.counts | other.counts
        counts = {name: self.counts.get(name, 0) + other.counts.get(name, 0) for name in names}
        return Report(counts, self.violations + other.violations, self.pending + other.pending)


class Service:
    """A process that must run until the suite kills it."""

    def __init__(self, start: Callable[[], Process]) -> None:
        self._start = start
        self._process = start()

    def check(self) -> None:
        if (code := self._process.child.poll()) is not None:
            raise RuntimeError(f"{self._process.log.stem} exited with {code}")

    def crash(self) -> None:
        self.check()
        self._process.close()
        self._process = self._start()


class Load(Protocol):
    # Each action with its interval in seconds. An action has its own thread, and receives a call number.
    actions: Sequence[tuple[float, Callable[[int], None]]]
    # The faults, which never run during a check.
    faults: Sequence[Callable[[], None]]
    services: Sequence[Service]

    def release(self) -> None:
        """Lets the remaining work finish after the actions have stopped."""

    def check(self, tasks: Mapping[str, Task], /) -> Report:
        """Compares the archived tasks with the handlers' records, which must be read afterward."""


class Archive:
    """Reads a growing file with the rows of the archive."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._offset = 0
        self._tasks: dict[str, Task] = {}

    def tasks(self) -> Mapping[str, Task]:
        """Returns the newest record of each task."""
        with self._path.open("rb") as file:
            file.seek(self._offset)
            for line in file:
                if not line.endswith(b"\n"):
                    break
                self._offset += len(line)
                # The file also contains the archive's gaps.
                if "state" in (row := json.loads(line)):
                    self._add(row)
        return self._tasks

    def _add(self, row: Mapping[str, Any]) -> None:
        text = row.get("result", "null")
        result = text if text.startswith(REFERENCE_MARKER) else json.loads(text)
        workers = tuple(attempt["node"] for attempt in row.get("attempts", ()))
        task = Task(row["kind"], row["state"], result, row.get("revision", 0), workers)
        if task.revision >= self._tasks.get(row["id"], task).revision:
            self._tasks[row["id"]] = task
