"""Chooses the rows of a round.

The kinds whose due rows fit their room share one line, in which the oldest rows go first. Priorities and
lanes choose only within a kind that has more due rows than room.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from . import sql
from .database import Row
from .delivery import BATCH_BYTES_MAX
from .session import Load
from .table import CHUNK_ROWS, Table

_ORDERED_ROWS = sql.number("ordered_rows")
_ORDERED_ROWS_TOTAL = sql.number("ordered_rows_total")
_SHARE_ROWS_MIN = sql.number("share_rows")


class Selection(NamedTuple):
    ids: list[str]
    # True if the limits of a round have left out rows for which there is room.
    has_more: bool
    # The kinds that have more due rows than room, and therefore hold up no others.
    backlogged: set[str]


class Selector:
    def __init__(self, table: Table, window: int) -> None:
        self._table = table
        self._window = window
        # The lane that was served last in each kind and priority.
        self._lanes: dict[tuple[str, int], str] = {}

    def room(self, load: Load) -> int:
        """Returns the number of due rows that may be submitted."""
        return min(max(self._window - load.runnable, 0), _ORDERED_ROWS)

    def choose(self, queues: list[Row], loads: Mapping[str, Load]) -> Selection:
        """Chooses among the kinds of `queues` that have a load. Raises `DatabaseError`."""
        priorities: dict[str, set[int]] = {}
        for queue in queues:
            priorities.setdefault(queue["kind"], set()).add(queue["priority"])
        self._lanes = {key: lane for key, lane in self._lanes.items() if key[0] in priorities}
        rooms = {kind: self.room(loads[kind]) if kind in loads else 0 for kind in priorities}
        if not any(rooms.values()):
            return Selection([], False, set(rooms))
        due = {queue["kind"] for queue in queues if queue["is_due"] and rooms[queue["kind"]]}
        depth = min(max(_ORDERED_ROWS_TOTAL // max(len(due), 1), _SHARE_ROWS_MIN), _ORDERED_ROWS)
        spares = {kind: min(self._window // 2 - load.backlog, depth) for kind, load in loads.items()}
        rows = self._table.oldest({kind: min(room, depth) for kind, room in rooms.items()}, spares)
        ids, has_more = _line([row for row in rows if row["fits"]], rooms)
        crowded = [row["kind"] for row in rows if not row["fits"] and row["kind"] in rooms]
        for kind in crowded:
            share = max(CHUNK_ROWS // len(crowded), _SHARE_ROWS_MIN)
            count = min(rooms[kind], share)
            picked = self._pick(kind, priorities[kind], count, BATCH_BYTES_MAX // len(crowded))
            ids += picked
            has_more |= len(picked) < rooms[kind]
        return Selection(ids, has_more, {*crowded, *(kind for kind in rooms if not rooms[kind])})

    def _pick(self, kind: str, priorities: set[int], count: int, bytes_max: int) -> list[str]:
        """Returns the next rows of a kind by priority and lane."""
        # Several priorities can return the same row of a debounced lane.
        ids: dict[str, None] = {}
        for priority in sorted(priorities, reverse=True):
            rows = self._table.pick(kind, priority, self._lanes.get((kind, priority), ""), count - len(ids))
            for row in rows:
                ids[row["id"]] = None
                self._lanes[kind, priority] = row["lane"]
                if (bytes_max := bytes_max - row["bytes"]) <= 0:
                    return list(ids)
            # Lower priorities wait while a lane has more rows.
            if len(ids) >= count or any(row["fills_quota"] for row in rows):
                break
        return list(ids)


def _line(rows: list[Row], rooms: Mapping[str, int]) -> tuple[list[str], bool]:
    """Returns the first of the ordered rows, and whether more have room."""
    ids: list[str] = []
    size = 0
    for row in rows:
        # A kind that has appeared during the round has no room yet, and later rows must not overtake it.
        if row["kind"] not in rooms or size >= BATCH_BYTES_MAX:
            return ids, True
        ids.append(row["id"])
        size += row["bytes"]
    return ids, len(ids) >= CHUNK_ROWS
