"""Maps a key, such as a Celery ID, to a sequence of task IDs.

A task's ID can be used only once, but Celery can publish several messages with one ID. Each of them takes
the next free *slot* of the ID's sequence, so the last slot that the cluster knows is the current one.

Readers search the sequence in fixed *windows*, and enter one only if its *gate*, the slot before it, is in
use. The cluster forgets old IDs, but a *pin* keeps the gates that lead to a task while that is retained.
After that, a sequence can start again while later windows still have older slots. `submit` ensures that those
never hide a new task.
"""

from __future__ import annotations

import hashlib
import re
import uuid
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from .._errors import RequestError
from .._log import logger
from .._waiting import IDS_MAX
from ._cluster import INTERNAL_PRIORITY, Cluster, Json, display_name

_RANDOM_UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}")

# An odd number, whose multiples give the slots of one key unrelated IDs.
_STRIDE = 0x9E3779B97F4A7C15F39CC0605CEDC835

# The sizes of the first windows, and of all further ones. Most keys use one slot.
_WINDOWS = (4, 32)
_WINDOW_MAX = 256

# Readers also try the gates at these distances, so a long sequence needs few requests and few pinned gates.
_JUMPS = [_WINDOW_MAX << power for power in range(1, 20)]

# A response with results of this size may lack further ones, because its limit is 2 MiB.
_TRUNCATED_CHARACTERS = 256 * 1024

# No task has this ID.
_CANARY = "f" * 32


class Slot(NamedTuple):
    number: int
    id: str
    outcome: Json | None
    """None while the task is unfinished."""


def is_random(key: str) -> bool:
    """Returns true for the IDs that Celery generates."""
    return _RANDOM_UUID.fullmatch(key) is not None


def task_id(cluster: Cluster, key: str, number: int = 0) -> str:
    """Returns the ID of a slot. The first slot of a generated ID has the same digits."""
    return _slot_id(_first(cluster, key), number)


def previous(id: str) -> str:
    """Returns the ID of the slot before the one with this ID."""
    return _slot_id(int(id, 16), -1)


def scan(cluster: Cluster, starts: Mapping[str, int]) -> dict[str, list[Slot]]:
    """Returns the slots of each key, from the given number to the current one."""
    found = _known(cluster, starts)
    return {key: slots[:1] if _has_restarted(cluster, key, slots) else slots for key, slots in found.items()}


def last(cluster: Cluster, key: str) -> Slot | None:
    """Returns the current slot."""
    slots = scan(cluster, {key: 0})[key]
    return slots[-1] if slots else None


def end(cluster: Cluster, key: str) -> int:
    """Returns the number after that of the highest slot that readers find."""
    slots = _known(cluster, {key: 0})[key]
    return slots[-1].number + 1 if slots else 0


def is_newer(cluster: Cluster, slot: Slot, other: Slot) -> bool:
    """Returns true if both tasks are retained, and the first was submitted later."""
    first, second = cluster.view(slot.id), cluster.view(other.id)
    return bool(first and second and first["submitted_ms"] > second["submitted_ms"])


def is_any_used(cluster: Cluster, ids: Sequence[str]) -> bool:
    """Returns true if one of the tasks exists. While the archive is unavailable, it must have finished."""
    outcomes, is_complete = _outcomes(cluster, ids)
    return any(outcomes.get(id, is_complete) for id in ids)


def submit(cluster: Cluster, key: str, number: int, task: Json) -> str | None:
    """Submits a task in a slot, and returns its ID, or None if the slot is taken.

    If the slot would lead readers to older ones, the task goes after those, and the slot gets an empty task.
    """
    links = []
    while _is_gate(number) and (older := _known(cluster, {key: number + 1})[key]):
        links.append(number)
        number = older[-1].number + 1
    id = task_id(cluster, key, number)
    is_new = cluster.submit(id, task)
    for link in reversed(links):
        name = display_name(f"link for {key}")
        empty = {"kind": cluster.record_kind, "name": name, "priority": INTERNAL_PRIORITY}
        cluster.submit(task_id(cluster, key, link), empty)
    if is_new and number >= _WINDOWS[0]:
        try:
            _pin(cluster, key, Slot(number, id, None))
        except RequestError as error:
            # The task has been accepted, so the caller must not repeat it.
            logger().warning("the state of %s will expire with its earlier tasks: %s", key, error)
    return id if is_new else None


def _pin(cluster: Cluster, key: str, slot: Slot) -> None:
    """Submits a task that depends on the slot and its gates, with conditions that cancel it.

    The cluster retains such a task as long as any of its dependencies, and their IDs as long as the task.
    """
    known = {each.number: each for each in _known(cluster, {key: 0})[key] if _is_gate(each.number)}
    gates, start = [], 0
    while reached := known.keys() & _probes(start):
        gates.append(known[max(reached)])
        start = max(reached) + 1
    after = {
        id: "success" if outcome and outcome["state"] != "succeeded" else "failure"
        for _, id, outcome in (slot, *gates)
    }
    pin = {"kind": cluster.record_kind, "name": display_name(f"pin for {key}"), "after": after}
    cluster.submit(uuid.uuid4().hex, pin)


def _known(cluster: Cluster, starts: Mapping[str, int]) -> dict[str, list[Slot]]:
    found: dict[str, list[Slot]] = {key: [] for key in starts}
    remaining = dict(starts)
    while remaining:
        windows = {}
        for key, start in remaining.items():
            first = _first(cluster, key)
            windows[key] = {number: _slot_id(first, number) for number in _probes(start)}
        outcomes, is_complete = _outcomes(cluster, [id for ids in windows.values() for id in ids.values()])
        remaining = {}
        for key, ids in windows.items():
            for number, id in ids.items():
                outcome = outcomes.get(id)
                if outcome or (outcome is None and (is_complete or number == starts[key])):
                    found[key].append(Slot(number, id, outcome))
            # The cluster purges old slots, so only an unused gate ends the search.
            if found[key] and found[key][-1].number in ids and _is_gate(found[key][-1].number):
                remaining[key] = found[key][-1].number + 1
    return found


def _probes(start: int) -> list[int]:
    """Returns the numbers that a reader tries in one request, in ascending order."""
    window = range(start, _window_end(start))
    return [*window, *(start - 1 + jump for jump in _JUMPS if len(window) == _WINDOW_MAX)]


def _is_gate(number: int) -> bool:
    return number + 1 == _window_end(number)


def _window_end(number: int) -> int:
    """Returns the first number of the next window."""
    limit = 0
    for size in _WINDOWS:
        limit += size
        if number < limit:
            return limit
    return number + _WINDOW_MAX - (number - limit) % _WINDOW_MAX


def _has_restarted(cluster: Cluster, key: str, slots: list[Slot]) -> bool:
    """Returns true if the first slot is the newest, because a publisher tries it first for a random key."""
    if not (is_random(key) and len(slots) > 1 and slots[0].number == 0 and slots[-1].outcome):
        return False
    return is_newer(cluster, slots[0], slots[-1])


def _first(cluster: Cluster, key: str) -> int:
    if is_random(key):
        return int(key.replace("-", ""), 16)
    return int(hashlib.sha256(f"{cluster.name}/{key}".encode()).hexdigest()[:32], 16)


def _slot_id(first: int, number: int) -> str:
    return f"{(first + number * _STRIDE) % 2**128:032x}"


def _outcomes(cluster: Cluster, ids: Sequence[str]) -> tuple[dict[str, Json], bool]:
    """Also returns whether a missing outcome proves that the task is unfinished.

    A node that searches an unavailable archive omits unknown tasks too, which the canary reveals.
    """
    outcomes: dict[str, Json] = {}
    is_complete = True
    for start in range(0, len(ids), IDS_MAX - 1):
        missing = ids[start : start + IDS_MAX - 1]
        while missing:
            found = cluster.outcomes([*missing, _CANARY])
            outcomes.update(found)
            if sum(map(_size, found.values())) < _TRUNCATED_CHARACTERS:
                is_complete = is_complete and _CANARY in found
                break
            missing = [id for id in missing if id not in found]
    return outcomes, is_complete


def _size(outcome: Json) -> int:
    return len(outcome.get("result") or "") + len(str(outcome.get("error") or ""))
