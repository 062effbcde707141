"""Appends tasks to sequences of slots, so that readers find the latest one whatever the cluster forgets.

One request submits a task with its *pin*: a task that depends on it, on the slots that it supersedes and on
their gates, with conditions that cancel the pin. The cluster retains such a task as long as any of its
dependencies, and all their IDs as long as the pin. Readers therefore reach a task while it is retained, and
never stop at a retained task that has been superseded.

The task itself depends on the finished slots that lead to it, so the cluster rejects it if one has expired
since the search. Otherwise, another publisher could start the sequence again at the same time. A gate that
has no task gets an empty one, a *link*.
"""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from typing import NamedTuple

from .._errors import RequestError
from . import _slots
from ._cluster import INTERNAL_PRIORITY, Cluster, Json, display_name
from ._slots import Slot


class Vacancy(NamedTuple):
    """A slot that was free when its sequence was read."""

    cluster: Cluster
    key: str
    id: str
    used: list[Slot]
    gates: list[Slot]
    related: list[Slot]
    """The slots of another sequence, whose current task the new one also supersedes."""

    @property
    def last(self) -> Slot | None:
        """The current slot."""
        return self.used[-1] if self.used else None

    def take(self, task: Json) -> bool:
        """Submits a task. Returns false if the sequence has changed. After an error, the task may exist."""
        finished = {slot.id: "always" for slot in (*self.gates, *self.used[-1:]) if slot.outcome}
        if finished:
            try:
                return self._submit({self.id: {**task, "after": finished | task.get("after", {})}})[self.id]
            except RequestError as error:
                if error.status != 400:
                    raise
            # The cluster also rejects a dependency on a cancelled row of the outbox.
            if finished.keys() - {slot.id for slot in _slots.scan(self.cluster, {self.key: 0})[self.key]}:
                return False
        return self._submit({self.id: task})[self.id]

    def pin_last(self) -> None:
        """Completes the submission of the current slot, whose pin a full cluster may have rejected."""
        *earlier, last = self.used
        self._replace(id=last.id, used=earlier, gates=_slots.gates(earlier))._submit({})

    def _submit(self, tasks: dict[str, Json]) -> dict[str, bool]:
        path = [*self.gates, *self.used[-1:]]
        pins = self._pins(path) if path else {}
        if self.related:
            pins |= self._pins([*self.gates, *_slots.gates(self.related), self.related[-1]])
        link = self._internal("link", {self.id: "always"})
        links = {slot.id: link for slot in self.gates if not slot.outcome}
        tasks = {**tasks, **links, **pins}
        is_new = self.cluster.submit_all(tasks) if pins else {}
        for id in [id for id in tasks if id not in is_new]:
            try:
                # Unlike a batch, this waits for room in the cluster.
                is_new[id] = self.cluster.submit(id, tasks[id])
            except RequestError as error:
                # An unknown dependency cannot hide the task.
                if id not in pins or error.status != 400:
                    raise
        return is_new

    def _pins(self, slots: list[Slot]) -> dict[str, Json]:
        after = {slot.id: "failure" for slot in slots}
        # Unless a success is known, only opposite conditions ensure that one pin is cancelled.
        conditions = ["failure"] if any(slot.has_succeeded for slot in slots) else ["failure", "success"]
        return {uuid.uuid4().hex: self._internal("pin", {**after, self.id: each}) for each in conditions}

    def _internal(self, role: str, after: Json) -> Json:
        name = display_name(f"{role} for {self.key}")
        return {"kind": self.cluster.record_kind, "name": name, "priority": INTERNAL_PRIORITY, "after": after}


def search(cluster: Cluster, key: str, related_key: str | None = None) -> Iterator[Vacancy]:
    """Yields the next free slot, and a later one each time that the caller continues."""
    number, previous_end = 0, None
    while True:
        found = _slots.scan(cluster, {key: 0, related_key or key: 0})
        slots, related = found[key], found[related_key] if related_key else []
        used, end = slots.copy(), _slots.end(slots)
        # Readers do not see a slot whose ID has become an alias, so the search finds it again.
        number, previous_end = number + 1 if end == previous_end else end, end
        # If the sequence has started again, a gate can lead to older IDs, which would hide the task.
        while _slots.is_gate(number) and (older := _slots.scan(cluster, {key: number + 1})[key]):
            slots += [Slot(number, _slots.task_id(cluster, key, number), None), *older]
            number = _slots.end(slots)
        yield Vacancy(cluster, key, _slots.task_id(cluster, key, number), used, _slots.gates(slots), related)
