"""Forwards the cancellations of rows that the cluster may have received."""

from __future__ import annotations

import time
from collections.abc import Callable

from .._client import Client
from .._client.transport import Request
from .._errors import RequestError
from . import sql
from .database import Row
from .delivery import Delivery
from .table import Table

_IN_FLIGHT_MS = sql.number("in_flight_ms")


class Cancellations:
    def __init__(
        self,
        table: Table,
        client: Client,
        delivery: Delivery,
        check: Callable[[], None],
        warn: Callable[[str], None],
    ) -> None:
        """`check` is called before each cancellation, and can raise an exception to prevent it."""
        self._table = table
        self._client = client
        self._delivery = delivery
        self._check = check
        self._warn = warn
        self._resume_at = 0.0
        # The cancelling rows for which the cluster named no task, each with the reason if it may have one.
        self._missing: dict[str, str | None] = {}

    def forward(self) -> None:
        """Raises `RequestError`."""
        if time.monotonic() < self._resume_at:
            return
        tasks: dict[str, str] = {}
        missing: list[Row] = []
        rows = self._table.cancelling()
        outcomes, is_complete = self._delivery.outcomes(row["task_id"] or row["id"] for row in rows)
        self._recover([row for row in rows if not (row["task_id"] or outcomes.get(row["id"], is_complete))])
        start = time.monotonic()
        for row in sorted(rows, key=lambda row: not row["task_id"]):
            task = row["task_id"] or row["id"]
            if task not in outcomes:
                self._check()
                try:
                    self._client.request(Request("POST", f"/v1/tasks/{task}/cancel", b"{}", once=True))
                except RequestError as error:
                    if error.status not in (403, 404, 409, 504):
                        raise
                    if error.status == 403:
                        self._warn(f"the outbox cannot cancel a task: {error}")
                        self._resume_at = time.monotonic() + sql.seconds("denied_ms")
                        continue
                    if error.status == 504 or (error.status == 404 and not is_complete):
                        # Only the archive can tell whether the task has existed.
                        self._resume_at = time.monotonic() + sql.seconds("archive_ms")
                        if time.monotonic() > start + sql.seconds("request_ms"):
                            break
                        continue
            if row["task_id"] or outcomes.get(task) != {}:
                tasks[row["id"]] = task
            elif row["age_ms"] > _IN_FLIGHT_MS and row["id"] in self._missing:
                missing.append(row)
        self._table.mark_cancelled(tasks)
        self._delivery.settle(missing, self._missing)

    def _recover(self, rows: list[Row]) -> None:
        """Checks whether rows were merged: immediately, and again when no submission can arrive any more."""
        recent = {row["id"] for row in rows if row["age_ms"] <= _IN_FLIGHT_MS}
        self._missing = {id: reason for id, reason in self._missing.items() if id in recent}
        kinds: dict[str, list[str]] = {}
        for row in rows:
            if row["id"] not in self._missing:
                kinds.setdefault(row["kind"], []).append(row["id"])
        for kind, ids in kinds.items():
            try:
                self._missing |= self._delivery.recover(kind, ids)
            except RequestError as error:
                if error.status != 403:
                    raise
                self._warn(f"the outbox cannot cancel a task: {error}")
                self._resume_at = time.monotonic() + sql.seconds("denied_ms")
