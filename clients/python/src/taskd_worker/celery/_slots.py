"""Maps a key, such as a Celery ID, to a sequence of task IDs.

A task's ID can be used only once, but Celery can publish several messages with one ID. Each of them takes
the next free *slot* of the ID's sequence, so the last slot that the cluster knows is the current one.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from .._waiting import IDS_MAX
from ._cluster import Cluster, Json

_RANDOM_UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}")

# An odd number, whose multiples give the slots of one key unrelated IDs.
_STRIDE = 0x9E3779B97F4A7C15F39CC0605CEDC835

# The slots that the first request reads for each key. Most keys use one.
_WINDOW_MIN = 4
_WINDOW_MAX = 256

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


def scan(cluster: Cluster, starts: Mapping[str, int]) -> dict[str, list[Slot]]:
    """Returns the known slots of each key, from the given number on."""
    found: dict[str, list[Slot]] = {key: [] for key in starts}
    remaining, size = dict(starts), _WINDOW_MIN
    while remaining:
        windows = {}
        for key, start in remaining.items():
            first = _first(cluster, key)
            windows[key] = {number: _slot_id(first, number) for number in range(start, start + size)}
        outcomes, is_complete = _outcomes(cluster, [id for ids in windows.values() for id in ids.values()])
        remaining = {}
        for key, ids in windows.items():
            for number, id in ids.items():
                outcome = outcomes.get(id)
                if outcome or (outcome is None and (is_complete or number == starts[key])):
                    found[key].append(Slot(number, id, outcome))
            # The cluster purges old slots, so only an unused last slot ends the search.
            if found[key] and found[key][-1].number == max(ids):
                remaining[key] = max(ids) + 1
        size = min(8 * size, _WINDOW_MAX)
    return found


def last(cluster: Cluster, key: str) -> Slot | None:
    slots = scan(cluster, {key: 0})[key]
    return slots[-1] if slots else None


def _first(cluster: Cluster, key: str) -> int:
    if is_random(key):
        return int(key.replace("-", ""), 16)
    return int(hashlib.sha256(f"{cluster.name}/{key}".encode()).hexdigest()[:32], 16)


def _slot_id(first: int, number: int) -> str:
    return f"{(first + number * _STRIDE) % 2**128:032x}"


def _outcomes(cluster: Cluster, ids: Sequence[str]) -> tuple[dict[str, Json], bool]:
    """Also returns whether a missing outcome proves that the task is unfinished.

    A node omits unknown tasks too while its archive is unavailable, which the canary reveals.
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
