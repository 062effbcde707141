"""Measures the lag of an outbox, and the time for which kinds have had due rows of which none was completed.

The owner row passes the stalls to the next holder of the lease. Their times are on the database's clock.
"""

from __future__ import annotations

import json
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from .._encoding import json as _json
from . import identity, sql
from .database import DatabaseError, Row
from .table import Table, lag_ms

_STALL_MS = sql.number("stall_ms")


class Progress:
    def __init__(self, table: Table) -> None:
        self.is_readable = False
        # The current ID of the outbox, and the two before it.
        self._ids: list[str] = []
        self._table = table
        self._lag_ms = 0.0
        self._now_ms = 0
        self._read_at = time.monotonic()
        self._invalid = 0
        self._count_at = 0.0
        # The start of each kind's stall, or None if another relay has held the lease.
        self._stalls: dict[str, int] | None = None
        self._reasons: Mapping[str, str] = {}

    def identify(self, id: str | None) -> None:
        if id and [id] != self._ids[:1]:
            self._ids = [id, *self._ids[:2]]

    def observe(self, survey: Row) -> None:
        """Starts a round. Raises `DatabaseError`."""
        self._lag_ms = lag_ms(survey)
        self._now_ms = round(survey["now_ms"])
        self._read_at = time.monotonic()
        if self._stalls is None:
            self._stalls = _recorded_stalls(survey)
        if self._read_at >= self._count_at:
            self._invalid = self._table.count_invalid()
            self._count_at = self._read_at + sql.seconds("count_ms")

    def record(
        self, survey: Row, due: set[str], completed: set[str], reasons: Mapping[str, str], is_final: bool
    ) -> None:
        """Finishes a round. `reasons` explain why kinds wait. After a final round, the lease is released."""
        since = self._now_ms
        if not completed:
            # The table shows for how long no relay has completed anything.
            ages = (self._lag_ms, survey["latest_sent"], survey["latest_invalid"])
            since -= round(max(min(age for age in ages if age is not None), 0))
        known = self._stalls or {}
        self._stalls = {kind: known.get(kind, since) for kind in due - completed}
        self._reasons = reasons
        lasting = {
            kind: start
            for kind, start in self._stalls.items()
            if is_final or self._now_ms - start >= _STALL_MS
        }
        if survey["cluster"] and lasting != _recorded_stalls(survey):
            # The next round repeats the attempt, and reports a database that has failed.
            with suppress(DatabaseError):
                self._table.record_stalls(lasting)

    def reset(self) -> None:
        """Discards the stalls, because another relay holds the lease."""
        self._stalls = None

    def report(self) -> dict[str, Any]:
        """Returns the fields of a relay's report."""
        report: dict[str, Any] = {
            "outbox": _json.truncated(self._table.name, 128),
            "lag_ms": round(self._lag_ms),
            "invalid": self._invalid,
            "stalled_ms": 0,
        }
        if self._ids:
            report["id"] = self._ids[0]
            if self._table.database.file or identity.is_local(self._table.name):
                report["scope"] = [*identity.of_machine(), *self._ids[1:]]
        if not self.is_readable:
            unknown_ms = (time.monotonic() - self._read_at) * 1000
            report |= {"unreadable": True, "lag_ms": max(round(self._lag_ms + unknown_ms), 1)}
        if self._stalls:
            kind = min(self._stalls, key=self._stalls.__getitem__)
            report["stalled_ms"] = round(max(min(self._now_ms - self._stalls[kind], self._lag_ms), 0))
            if kind in self._reasons:
                report["stalled_reason"] = _json.shortened(self._reasons[kind], 256)
        return report


def _recorded_stalls(survey: Row) -> dict[str, int]:
    with suppress(ValueError, TypeError, AttributeError, OverflowError):
        return {kind: int(since) for kind, since in json.loads(survey["stalls"]).items()}
    return {}
