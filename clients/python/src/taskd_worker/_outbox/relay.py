"""Moves due rows to the cluster.

One relay of a table holds a lease and polls. The others check the lease occasionally, and keep no connection.
The lease only limits the load and the repeated submissions: correctness does not depend on it.
"""

from __future__ import annotations

import os
import random
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from .. import _json
from .._backoff import Backoff
from .._client import Client
from .._endpoints import Settings
from .._errors import RequestError
from .._log import logger
from .._transport import Request
from .database import DatabaseError, Row
from .delivery import BATCH_BYTES_MAX, Delivery, Rejection
from .table import CHUNK_ROWS, KEEP_MS, Table

_LEASE_MS = 10_000
_RENEW_SECONDS = 2.0
_REQUEST_SECONDS = 4.0

# The pauses after a round without and with rows.
_IDLE_SECONDS = 0.1
_BUSY_SECONDS = 0.02

# The interval of reports to the cluster, and of retries after an error or a full log.
_REPORT_SECONDS = 1.0
_DENIED_SECONDS = 5.0
_ARCHIVE_SECONDS = 30.0
_LOG_SECONDS = 60.0

# Standby relays adapt their interval, so that together they check the lease about twice per second.
_CHECK_SECONDS = 0.5
_STANDBY_SECONDS_MIN = 1.0
_STANDBY_SECONDS_MAX = 30.0

_ROUND_ROWS = 1000
_ROUND_KINDS = 50

# Rows are submitted this early, unless they would take the room of rows that are due.
_AHEAD_MS = 60_000

# A submission of a relay that has died can arrive for this long.
_IN_FLIGHT_MS = 15_000


class _Standby(Exception):
    """Another relay holds the lease."""


class Relay:
    def __init__(self, table: Table, settings: Settings, window: int, name: str) -> None:
        self._table = table
        self._client = Client(settings, _REQUEST_SECONDS)
        self._delivery = Delivery(table, self._client, self._hold_lease, self._is_granted, self._retained_ms)
        self._window = window
        self._name = name
        self._session = os.urandom(16).hex()
        self._holder = f"{name}-{self._session[:8]}"
        self._seq = 0
        self._is_active = self._is_isolated = self._has_connected = False
        self._renew_at = self._report_at = self._count_at = self._cancel_at = self._prune_at = 0.0
        # The time until which each kind is not submitted early.
        self._crowded: dict[str, float] = {}
        self._checks: int | None = None
        # During an outage, every relay of a fleet becomes isolated in turn.
        self._reconnection = Backoff(_REPORT_SECONDS, 2 * _REPORT_SECONDS)
        self._standby_seconds = _STANDBY_SECONDS_MIN
        self._report: dict[str, Any] = {"lag_ms": 0, "invalid": 0}
        self._error: str | None = None
        self._rejections: dict[str, Rejection] = {}
        # The earliest time of each kind's next turn, and the lane that was served last.
        self._turns: dict[str, float] = {}
        self._lanes: dict[tuple[str, int], str] = {}
        self._logged: dict[str, float] = {}
        # The cancelling rows for which the cluster named no task, each with the reason if it may have one.
        self._missing: dict[str, str | None] = {}

    def run(self, is_stopped: Callable[[], bool]) -> None:
        while not is_stopped():
            resume_at = self._step() + time.monotonic()
            while not is_stopped() and (remaining := resume_at - time.monotonic()) > 0:
                time.sleep(min(remaining, _IDLE_SECONDS))
        if self._is_active:
            self._release()
        self._leave()

    def _step(self) -> float:
        """Returns the pause before the next step."""
        try:
            if self._is_isolated:
                self._sync([])
                self._is_isolated = False
                self._reconnection.reset()
            self._hold_lease()
            pause = self._round()
            if self._error:
                logger().info("the outbox relay has recovered")
            self._error = None
        except _Standby:
            self._is_active, self._error = False, None
            self._table.database.disconnect()
            self._leave()
            return self._standby_seconds * random.uniform(0.5, 1.5)
        except RequestError as error:
            self._error = str(error)
            self._log(f"the outbox relay will retry: {error}")
            if isinstance(error, DatabaseError):
                self._renew_at = 0
                # A standby relay leaves the report to the holder, or a whole fleet would register.
                if self._is_active or not self._has_connected:
                    with suppress(RequestError):
                        self._sync([])
                return (_REPORT_SECONDS if self._is_active else self._standby_seconds) * random.uniform(1, 2)
            # Another relay may be able to reach the cluster.
            if self._is_active:
                self._release()
            self._is_active, self._is_isolated = False, True
            self._table.database.disconnect()
            return self._reconnection.next_delay()
        if any(rejection.is_denied for rejection in self._rejections.values()):
            # Another relay may have the missing grant.
            self._release()
        return pause

    def _hold_lease(self) -> None:
        now = time.monotonic()
        if now < self._renew_at:
            return
        lease = self._table.lease(self._holder, _LEASE_MS, self._problem())
        self._has_connected = True
        if lease["holder"] != self._holder:
            others = 0 if self._checks is None else lease["checks"] - self._checks
            self._standby_seconds = min(
                max(others * _CHECK_SECONDS, _STANDBY_SECONDS_MIN), _STANDBY_SECONDS_MAX
            )
            self._checks = lease["checks"]
            raise _Standby
        if not self._is_active:
            self._log(f"relaying the outbox in {self._table.database.name}", "info")
        self._is_active, self._checks, self._renew_at = True, None, now + _RENEW_SECONDS

    def _release(self) -> None:
        self._renew_at = 0
        with suppress(DatabaseError):
            self._table.release(self._holder, self._problem())

    def _round(self) -> float:
        table, now = self._table, time.monotonic()
        ages = table.ages()
        self._crowded = {kind: until for kind, until in self._crowded.items() if until > now}
        promoted = 0
        if ages["scheduled"] is not None and ages["scheduled"] >= -_AHEAD_MS:
            promoted = table.promote(_AHEAD_MS, self._crowded)
        queues = table.queues() if promoted or ages["ready"] is not None else {}
        self._report["lag_ms"] = round(max(ages["ready"] or 0, ages["scheduled"] or 0, 0))
        if now >= self._count_at:
            self._report["invalid"], self._count_at = table.count_invalid(), now + 5 * _REPORT_SECONDS
        self._turns = {kind: self._turns.get(kind, 0) for kind in queues}
        self._rejections = {kind: why for kind, why in self._rejections.items() if kind in queues}
        self._lanes = {key: lane for key, lane in self._lanes.items() if key[0] in queues}
        due = sorted((kind for kind in queues if self._turns[kind] <= now), key=self._turns.__getitem__)
        kinds = due[:_ROUND_KINDS]
        backlog = self._sync(kinds).get("backlog") if kinds or now >= self._report_at else {}
        if backlog is None:
            backlog = self._backlog_of_old_cluster(kinds) if kinds else {}
        ids: list[str] = []
        has_more = len(due) > len(kinds)
        for kind in kinds:
            self._turns[kind] = now
            self._rejections.pop(kind, None)
            if kind not in backlog:
                self._pause(
                    kind, Rejection("permission denied: the relay's token needs a submit grant", True)
                )
                continue
            room, share = self._window - backlog[kind], _ROUND_ROWS // len(kinds)
            picked, is_cut = self._pick(kind, queues[kind], min(room, share), BATCH_BYTES_MAX // len(kinds))
            ids += picked
            has_more |= is_cut and room > share
            if len(picked) + backlog[kind] > self._window // 2:
                self._crowded[kind] = now + _AHEAD_MS / 1000
        count, rejections = self._delivery.deliver(ids)
        for kind, rejection in rejections.items():
            self._pause(kind, rejection)
        if ages["cancelling"] is not None and now >= self._cancel_at:
            self._forward_cancellations()
        for state in ("sent", "cancelled"):
            # The margin collects rows for a minute.
            if (ages[state] or 0) > KEEP_MS + 60_000 and now >= self._prune_at:
                self._prune(state)
        if promoted >= CHUNK_ROWS // 2 or (has_more and count):
            return 0
        return _BUSY_SECONDS if count else _IDLE_SECONDS

    def _prune(self, state: str) -> None:
        rows = self._table.expired(state)
        # The handle of a merged row needs the row to find its task.
        merged = {row["id"]: row["task_id"] for row in rows if row["task_id"] not in (None, row["id"])}
        finished, is_complete = self._delivery.outcomes(merged.values())
        self._table.prune((row["id"] for row in rows), (id for id in merged if merged[id] not in finished))
        if not is_complete:
            self._prune_at = time.monotonic() + _ARCHIVE_SECONDS

    def _pick(self, kind: str, priorities: list[int], count: int, bytes_max: int) -> tuple[list[str], bool]:
        """Returns the next rows of a kind, and whether it may have more."""
        ids: list[str] = []
        for priority in priorities:
            if len(ids) >= count:
                break
            rows = self._table.pick(kind, priority, self._lanes.get((kind, priority), ""), count - len(ids))
            for row in rows:
                ids.append(row["id"])
                self._lanes[kind, priority] = row["lane"]
                if (bytes_max := bytes_max - row["bytes"]) <= 0:
                    return ids, True
            # Lower priorities wait while a lane has more rows.
            if any(row["fills_quota"] for row in rows):
                return ids, True
        return ids, len(ids) >= count

    def _pause(self, kind: str, rejection: Rejection) -> None:
        self._rejections[kind] = rejection
        self._turns[kind] = time.monotonic() + (_DENIED_SECONDS if rejection.is_denied else _REPORT_SECONDS)
        self._log(f"the outbox cannot submit {kind}: {rejection.message}")

    def _forward_cancellations(self) -> None:
        tasks: dict[str, str] = {}
        missing: list[Row] = []
        rows = self._table.cancelling()
        outcomes, is_complete = self._delivery.outcomes(row["task_id"] or row["id"] for row in rows)
        self._recover([row for row in rows if not (row["task_id"] or outcomes.get(row["id"], is_complete))])
        start = time.monotonic()
        for row in sorted(rows, key=lambda row: not row["task_id"]):
            task = row["task_id"] or row["id"]
            if task not in outcomes:
                self._hold_lease()
                try:
                    self._client.request(Request("POST", f"/v1/tasks/{task}/cancel", b"{}", once=True))
                except RequestError as error:
                    if error.status not in (403, 404, 409, 504):
                        raise
                    if error.status == 403:
                        self._log(f"the outbox cannot cancel a task: {error}")
                        self._cancel_at = time.monotonic() + _DENIED_SECONDS
                        continue
                    if error.status == 504 or (error.status == 404 and not is_complete):
                        # Only the archive can tell whether the task has existed.
                        self._cancel_at = time.monotonic() + _ARCHIVE_SECONDS
                        if time.monotonic() > start + _REQUEST_SECONDS:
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
                self._log(f"the outbox cannot cancel a task: {error}")
                self._cancel_at = time.monotonic() + _DENIED_SECONDS

    def _sync(self, kinds: list[str], leaving: bool = False) -> dict[str, Any]:
        """Reports to the cluster. The response can contain the backlog of the permitted `kinds`."""
        self._seq += 1
        self._report_at = time.monotonic() + _REPORT_SECONDS
        outbox = _json.truncated(self._table.database.name, 128)
        request = {
            "seq": self._seq,
            "name": self._name,
            "kinds": [],
            "slots": 0,
            "leaving": leaving,
            "problems": [] if leaving else self._problems(),
            "relay": {**self._report, "outbox": outbox, "kinds": kinds},
        }
        deadline = time.monotonic() if leaving else None
        path, body = f"/v1/workers/{self._session}/sync", _json.dumps(request).encode()
        try:
            return self._client.request(Request("POST", path, body, deadline=deadline))
        except RequestError as error:
            # Release 0.3 rejects a session without a work grant.
            if error.status not in (400, 403):
                raise
            return {}

    def _is_granted(self, kind: str) -> bool:
        return kind in self._sync([kind]).get("backlog", {})

    def _retained_ms(self) -> int:
        return int(self._sync([]).get("retained_ms", 0))

    def _backlog_of_old_cluster(self, kinds: list[str]) -> dict[str, int]:
        backlog = dict.fromkeys(kinds, 0)
        try:
            for view in self._client.request(Request("GET", "/v1/workers")).get("kinds", ()):
                backlog[view["kind"]] = view["queued"] + view["deferred"]
        except RequestError as error:
            if error.status != 403:
                raise
        return backlog

    def _leave(self) -> None:
        if self._seq:
            with suppress(RequestError):
                self._sync([], leaving=True)
            self._session, self._seq = os.urandom(16).hex(), 0

    def _problems(self) -> list[str]:
        problems = [
            f"the outbox cannot submit {kind}: {why.message}" for kind, why in self._rejections.items()
        ]
        return [_json.truncated(problem, 512) for problem in filter(None, [self._error, *problems[:7]])]

    def _problem(self) -> str | None:
        return next(iter(self._problems()), None)

    def _log(self, message: str, level: str = "warning") -> None:
        """Logs a message, unless a similar one was logged recently."""
        now, key = time.monotonic(), "".join(filter(str.isalpha, message))
        self._logged = {other: until for other, until in self._logged.items() if until > now}
        if key not in self._logged:
            self._logged[key] = now + _LOG_SECONDS
            getattr(logger(), level)("%s", message)
