"""Appends tasks to sequences of slots, so that readers find the latest one whatever the cluster forgets.

One request submits a task with its *supports*, which are empty tasks:

- A *guard* depends on the finished slots that lead to the task, and the task depends on it. The cluster thus
  rejects both if one of those has expired since the search, when another publisher could start the sequence
  again. Its conditions cancel it immediately, so it does not retain the slots.
- A *pin* depends on the task, on the slot that it supersedes and on their gates. It also requires the guard
  to fail, and is therefore cancelled. The cluster retains such a task as long as any of its dependencies, and
  all their IDs as long as the pin. Readers reach a retained task, and never stop at a superseded one.
- A *link* takes each gate that has no task.

A full cluster can accept a task but reject its supports. A message therefore lists them, and its worker adds
them before running it, so that the publication depends on the acceptance of the task alone.
"""

from __future__ import annotations

import time
import uuid
from collections.abc import Iterator
from typing import NamedTuple

from .._encoding import json as _json
from .._errors import RequestError
from . import _codec, _slots
from ._cluster import INTERNAL_PRIORITY, Cluster, Json, display_name, is_transient
from ._slots import Slot

# The role and the dependencies of each support, by its ID.
Supports = dict[str, tuple[str, Json]]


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
        """Submits a task. Returns false if the sequence has changed."""
        path = [*self.gates, *self.used[-1:]]
        finished = {slot.id: "failure" if slot.has_succeeded else "success" for slot in path if slot.outcome}
        try:
            return self._submit(task, finished)
        except RequestError as error:
            if error.status != 400 or not finished:
                raise
        # If none has expired, the task is invalid, or a slot is a cancelled row of the outbox.
        return not _slots.unused(self.cluster, list(finished)) and self._submit(task, {})

    def _submit(self, task: Json, finished: Json) -> bool:
        cluster, guard = self.cluster, uuid.uuid4().hex
        is_message = task["kind"] != cluster.record_kind
        is_new: dict[str, bool] = {}
        if supports := self._supports(guard, finished):
            if finished:
                task = {**task, "after": {**task.get("after", {}), guard: "always"}}
            if is_message:
                payload = _json.loads(task["payload"])
                payload["celery"]["supports"] = supports
                task = {**task, "payload": _codec.limited(payload, f"the message for {task['name']}")}
            tasks = {id: _task(cluster, self.key, *support) for id, support in supports.items()}
            is_new = cluster.submit_all({guard: tasks[guard], self.id: task, **tasks})
        if self.id not in is_new:
            # Unlike a batch, these wait for room in the cluster.
            if supports:
                cluster.submit(guard, tasks[guard])
            is_new[self.id] = cluster.submit(self.id, task)
        self.taken.add(self.id)
        if rejected := {id: support for id, support in supports.items() if id not in is_new}:
            if is_message:
                try_to_support(cluster, self.key, rejected)
            else:
                _support(cluster, self.key, rejected, cluster)
        return is_new[self.id]

    def _supports(self, guard: str, finished: Json) -> Supports:
        links = {slot.id: ("link", {self.id: "always"}) for slot in self.gates if not slot.outcome}
        pinned = ([*(slot.id for slot in path), self.id, guard] for path in self._paths())
        pins = {uuid.uuid4().hex: ("pin", dict.fromkeys(ids, "failure")) for ids in pinned}
        return {guard: ("guard", finished), **links, **pins} if pins else {}

    def _paths(self) -> Iterator[list[Slot]]:
        if self.gates or self.used:
            yield [*self.gates, *self.used[-1:]]
        if self.related:
            yield [*self.gates, *_slots.gates(self.related), self.related[-1]]


def try_to_support(cluster: Cluster, key: str, supports: Supports) -> bool:
    """Submits the missing supports of a message. Returns false if the cluster is full or unavailable."""
    try:
        # Waiting for room would occupy the workers that have to make it.
        _support(cluster, key, supports, cluster.until(time.monotonic()))
    except RequestError as error:
        return not is_transient(error)
    return True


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


def _support(cluster: Cluster, key: str, supports: Supports, writer: Cluster) -> None:
    for id in _slots.unused(cluster, list(supports)):
        role, after = supports[id]
        outcomes = cluster.outcomes(list(after)) if after else {}
        # The cluster rejects a dependency whose ID has expired.
        after = {each: condition for each, condition in after.items() if outcomes.get(each, True)}
        try:
            writer.submit(id, _task(cluster, key, role, after))
        except RequestError as error:
            # A dependency has just expired, or is a row of the outbox.
            if error.status != 400:
                raise


def _task(cluster: Cluster, key: str, role: str, after: Json) -> Json:
    name = display_name(f"{role} for {key}")
    return {"kind": cluster.record_kind, "name": name, "priority": INTERNAL_PRIORITY, "after": after}
