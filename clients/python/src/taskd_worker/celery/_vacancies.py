"""Appends tasks to sequences of slots, so that readers find the latest one whatever the cluster forgets.

One request submits a task with its *pin*: a task that depends on it, on the slots that it supersedes and on
their gates, with conditions that cancel the pin. The cluster retains such a task as long as any of its
dependencies, and all their IDs as long as the pin. Readers therefore reach a task while it is retained, and
never stop at a retained task that has been superseded.

The request also has an empty task, a *link*, for each earlier slot that the pin needs. It has an effect only
if the cluster has forgotten that ID, which can happen at any time.
"""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from typing import NamedTuple

from .._errors import RequestError
from .._log import logger
from . import _slots
from ._cluster import INTERNAL_PRIORITY, Cluster, Json, display_name
from ._slots import Slot


class Vacancy(NamedTuple):
    """A slot that was free when its sequence was read."""

    cluster: Cluster
    key: str
    id: str
    last: Slot | None
    """The current slot."""
    gates: list[Slot]
    related: list[Slot]
    """The slots of another sequence, whose current task the new one also supersedes."""

    def take(self, task: Json) -> bool:
        """Submits a task. Returns false if the slot is taken."""
        path = [*self.gates, *filter(None, [self.last])]
        pins = self._pins(path) if path else {}
        if self.related:
            pins |= self._pins([*self.gates, *_slots.gates(self.related), self.related[-1]])
        # The first slot may be a row of the outbox, which a link would replace.
        links = {slot.id: self._internal("link", {self.id: "always"}) for slot in path if slot.number}
        tasks = {self.id: task, **links, **pins}
        is_new = self.cluster.submit_all(tasks) if pins else {}
        for id in [id for id in tasks if id not in is_new]:
            try:
                # Unlike a batch, this waits for room in the cluster.
                is_new[id] = self.cluster.submit(id, tasks[id])
            except RequestError as error:
                if id not in pins:
                    raise
                # The task has been accepted. An unknown dependency (400) cannot hide it.
                if error.status != 400:
                    logger().warning("cannot store the pin for %s: %s", self.key, error)
                    break
        return is_new[self.id]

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
    number = 0
    while True:
        found = _slots.scan(cluster, {key: 0, related_key or key: 0})
        slots, related = found[key], found[related_key] if related_key else []
        last, number = slots[-1] if slots else None, max(number, _slots.end(slots))
        # If the sequence has started again, a gate can lead to older IDs, which would hide the task.
        while _slots.is_gate(number) and (older := _slots.scan(cluster, {key: number + 1})[key]):
            slots += [Slot(number, _slots.task_id(cluster, key, number), None), *older]
            number = _slots.end(slots)
        yield Vacancy(cluster, key, _slots.task_id(cluster, key, number), last, _slots.gates(slots), related)
        # Readers do not see a slot whose ID has become an alias, so the next search would find it again.
        number += 1
