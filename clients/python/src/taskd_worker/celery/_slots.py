"""Maps a key, such as a Celery ID, to a sequence of task IDs.

A task's ID can be used only once, but Celery can publish several messages with one ID. Each of them takes
the next free *slot* of the ID's sequence, so the last slot that the cluster knows is the current one.

Readers search the sequence in fixed *windows*, and enter one only if its *gate*, the slot before it, is in
use. `_vacancies` ensures that this search works although the cluster forgets old IDs.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from .._client.waiting import IDS_MAX
from ._cluster import Cluster, Json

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

    @property
    def has_succeeded(self) -> bool:
        return self.outcome is not None and self.outcome["state"] == "succeeded"

    @property
    def is_purged(self) -> bool:
        return self.outcome is not None and self.outcome.get("unavailable") == "expired"


def is_random(key: str) -> bool:
    """Returns true for the IDs that Celery generates."""
    return _RANDOM_UUID.fullmatch(key) is not None


def task_id(cluster: Cluster, key: str, number: int = 0) -> str:
    """Returns the ID of a slot. The first slot of a generated ID has the same digits."""
    return _slot_id(_first(cluster, key), number)


def previous(id: str) -> str:
    """Returns the ID of the slot before the one with this ID."""
    return _slot_id(int(id, 16), -1)


def last(cluster: Cluster, key: str) -> Slot | None:
    """Returns the current slot."""
    slots = scan(cluster, {key: 0})[key]
    return slots[-1] if slots else None


def unfinished_predecessors(cluster: Cluster, key: str) -> list[str]:
    """Returns the IDs of all unfinished tasks before the current slot, although a search skips some."""
    current, first = last(cluster, key), _first(cluster, key)
    ids = [_slot_id(first, number) for number in range(current.number if current else 0)]
    outcomes, is_complete = _outcomes(cluster, ids)
    return [id for id in ids if id not in outcomes and (is_complete or cluster.view(id))]


def end(slots: list[Slot]) -> int:
    """Returns the number after that of the last slot."""
    return slots[-1].number + 1 if slots else 0


def unused(cluster: Cluster, ids: Sequence[str]) -> list[str]:
    """Returns the IDs without a task. While the archive is unavailable, this includes unfinished tasks."""
    outcomes, is_complete = _outcomes(cluster, ids)
    return [id for id in ids if not outcomes.get(id, is_complete)]


def is_any_used(cluster: Cluster, ids: Sequence[str]) -> bool:
    return len(unused(cluster, ids)) < len(ids)


def gates(slots: list[Slot]) -> list[Slot]:
    """Returns the gates through which a reader has found the slots."""
    known = {slot.number: slot for slot in slots if is_gate(slot.number)}
    path: list[Slot] = []
    while reached := known.keys() & _probes(end(path)):
        path.append(known[max(reached)])
    return path


def is_gate(number: int) -> bool:
    return number + 1 == _window_end(number)


def scan(cluster: Cluster, starts: Mapping[str, int]) -> dict[str, list[Slot]]:
    """Returns the slots of each key, from the given number to the current one."""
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
            if found[key] and found[key][-1].number in ids and is_gate(found[key][-1].number):
                remaining[key] = found[key][-1].number + 1
    return found


def _probes(start: int) -> list[int]:
    """Returns the numbers that a reader tries in one request, in ascending order."""
    window = range(start, _window_end(start))
    return [*window, *(start - 1 + jump for jump in _JUMPS if len(window) == _WINDOW_MAX)]


def _window_end(number: int) -> int:
    """Returns the first number of the next window."""
    limit = 0
    for size in _WINDOWS:
        limit += size
        if number < limit:
            return limit
    return number + _WINDOW_MAX - (number - limit) % _WINDOW_MAX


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
