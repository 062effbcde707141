"""Reads and compares the journals of `frameworks/celery_observed`."""

import json
import re
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from .journal import read_journal

_ID = re.compile(r"\b(?:[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}|[0-9a-f]{32}|[0-9a-f]{16})\b")
# Only the presence of these fields is compared, because they contain times or random numbers.
_VOLATILE = re.compile(r"(\beta|expires|baggage|latency|enqueued-time|timestamp-s)$")
# One process sends these signals for a task, so their order is defined.
_SEQUENTIAL = ("task_prerun", "task_success", "task_retry", "task_failure", "task_postrun")


class Difference(NamedTuple):
    """The values of a field in all events of one source for one task. The field `count` counts the events."""

    task: str
    source: str
    field: str
    on_redis: list[str]
    on_taskd: list[str]

    def __str__(self) -> str:
        values = " -> ".join(", ".join(side) for side in (self.on_redis, self.on_taskd))
        return f"{self.task} {self.source} {self.field}: {values}"


class Journal:
    """The events of one run. A task is named by its label, with `#2` for the second ID that has the label."""

    def __init__(self, path: Path) -> None:
        self._events = [json.loads(line) for line in read_journal(path)]
        self._names: dict[str, str] = {}
        uses: Counter[str] = Counter()
        for event in self._of("before_task_publish") + self._of("errback") + self._of("task_prerun"):
            if event["id"] not in self._names:
                label = event["fields"].get("label") or event["fields"]["task"]
                uses[label] += 1
                self._names[event["id"]] = label if uses[label] == 1 else f"{label}#{uses[label]}"
        for event in self._events:
            self._names.update({id: self._named(name) for id, name in event["names"].items()})

    def tasks(self, *sources: str, **fields: object) -> list[str]:
        """Returns the tasks of the matching events, in the order of the events."""
        matching = (event for event in self._of(*sources) if fields.items() <= event["fields"].items())
        return [self._task(event) for event in matching]

    def finished(self) -> set[str]:
        """Returns the published tasks that have no message left to run."""
        waiting = Counter(self.tasks("before_task_publish")) - Counter(self.tasks("task_postrun"))
        stopped = self.tasks("task_revoked", "task_failure")
        return {task for task in self.tasks("before_task_publish") if task not in waiting or task in stopped}

    def observations(self) -> dict[tuple[str, str], list[dict[str, str]]]:
        """Returns the fields of the events by task and source, without anything that depends on the run."""
        found = defaultdict(list)
        for event in self._events:
            found[self._task(event), event["source"]].append(dict(self._flatten(event["fields"], "")))
            if event["source"] in _SEQUENTIAL:
                found[self._task(event), "signals"].append({"order": event["source"]})
        return found

    def _of(self, *sources: str) -> list[Any]:
        return [event for event in self._events if event["source"] in sources]

    def _task(self, event: Any) -> str:
        return self._named(event["id"] or "process")

    def _named(self, text: str) -> str:
        return _ID.sub(lambda id: self._names.get(id[0], "ID"), text)

    def _flatten(self, fields: dict[str, Any], prefix: str) -> Iterator[tuple[str, str]]:
        for name, value in fields.items():
            if isinstance(value, dict):
                yield from self._flatten(value, f"{prefix}{name}.")
            else:
                yield prefix + name, "set" if value and _VOLATILE.search(name) else self._named(str(value))


def compare(redis: Journal, taskd: Journal) -> Iterator[Difference]:
    sides = redis.observations(), taskd.observations()
    for key in sorted({*sides[0], *sides[1]}):
        expected, actual = (side.get(key, []) for side in sides)
        if len(expected) != len(actual):
            yield Difference(*key, "count", [str(len(expected))], [str(len(actual))])
            continue
        for field in sorted({name for event in expected + actual for name in event}):
            left, right = ([event.get(field, "absent") for event in side] for side in (expected, actual))
            # Processes report to Sentry in batches.
            if key[1].startswith("sentry"):
                left.sort()
                right.sort()
            if left != right:
                yield Difference(*key, field, left, right)
