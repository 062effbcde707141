"""Appends tasks to sequences of slots, so that readers find the latest one whatever the cluster forgets.

One request submits a task with these empty ones:

- A *guard* depends on the finished slots that lead to the task, and the task depends on it. The cluster thus
  rejects both if one of those has expired since the search, when another publisher could start the sequence
  again. Its conditions cancel it immediately, so it does not retain the slots.
- A *pin* depends on the task, on the slot that it supersedes and on their gates. It also requires the guard
  to fail, and is therefore cancelled. The cluster retains such a task as long as any of its dependencies, and
  all their IDs as long as the pin. Readers reach a retained task, and never stop at a superseded one.
- A *link* takes each gate that has no task.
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
    """The gates that lead to the slot, and its predecessor if the search has skipped an unused gate."""
    related: list[Slot]
    """The slots of another sequence, whose current task the new one also supersedes."""
    taken: set[str]
    """The IDs that submissions during this search have found in use."""

    @property
    def last(self) -> Slot | None:
        """The current slot."""
        return self.used[-1] if self.used else None

    def take(self, task: Json) -> bool:
        """Submits a task. Returns false if the sequence has changed. After an error, the task may exist."""
        path = [*self.gates, *self.used[-1:]]
        finished = {slot.id: "failure" if slot.has_succeeded else "success" for slot in path if slot.outcome}
        try:
            return self._submit(task, finished)
        except RequestError as error:
            if error.status != 400 or not finished:
                raise
        # If none has expired, the task is invalid, or a slot is a cancelled row of the outbox.
        return all(_slots.is_any_used(self.cluster, [id]) for id in finished) and self._submit(task, {})

    def pin_last(self) -> None:
        """Completes the submission of the current slot, whose pin a full cluster may have rejected."""
        *earlier, last = self.used
        self._replace(id=last.id, used=earlier, gates=_slots.gates(earlier))._submit(None, {})

    def _submit(self, task: Json | None, finished: Json) -> bool:
        guard = uuid.uuid4().hex
        pins = {uuid.uuid4().hex: self._pin(path, guard) for path in self._paths()}
        tasks = {guard: self._internal("guard", finished)} if pins else {}
        if task:
            after = {**task.get("after", {}), guard: "always"}
            tasks[self.id] = {**task, "after": after} if finished else task
        link = self._internal("link", {self.id: "always"})
        tasks |= {slot.id: link for slot in self.gates if not slot.outcome} | pins
        is_new = self.cluster.submit_all(tasks) if pins else {}
        for id in [id for id in tasks if id not in is_new]:
            try:
                # Unlike a batch, this waits for room in the cluster.
                is_new[id] = self.cluster.submit(id, tasks[id])
            except RequestError as error:
                # An unknown dependency cannot hide the task.
                if id not in pins or error.status != 400:
                    raise
        self.taken.add(self.id)
        return is_new.get(self.id, False)

    def _paths(self) -> Iterator[list[Slot]]:
        if self.gates or self.used:
            yield [*self.gates, *self.used[-1:]]
        if self.related:
            yield [*self.gates, *_slots.gates(self.related), self.related[-1]]

    def _pin(self, path: list[Slot], guard: str) -> Json:
        return self._internal("pin", dict.fromkeys([*(slot.id for slot in path), self.id, guard], "failure"))

    def _internal(self, role: str, after: Json) -> Json:
        name = display_name(f"{role} for {self.key}")
        return {"kind": self.cluster.record_kind, "name": name, "priority": INTERNAL_PRIORITY, "after": after}


def search(cluster: Cluster, key: str, related_key: str | None = None) -> Iterator[Vacancy]:
    """Yields the next free slot, and searches again each time that the caller continues."""
    taken: set[str] = set()
    while True:
        found = _slots.scan(cluster, {key: 0, related_key or key: 0})
        slots, related = found[key], found[related_key] if related_key else []
        used, number = slots.copy(), _slots.end(slots)
        while True:
            id, is_gate = _slots.task_id(cluster, key, number), _slots.is_gate(number)
            if is_gate and (older := _slots.scan(cluster, {key: number + 1})[key]):
                # The sequence has started again, and this gate leads to older IDs, which would hide the task.
                slots += [Slot(number, id, None), *older]
                number = _slots.end(slots)
            elif id not in taken:
                break
            elif is_gate:
                raise RequestError(f"cannot use {key} again while the cluster retains the alias {id}", 409)
            else:
                # Readers do not see a slot whose ID has become the alias of a repeated submission.
                number += 1
        gates = _slots.gates(slots) + slots[len(used) :][-1:]
        yield Vacancy(cluster, key, id, used, gates, related, taken)
