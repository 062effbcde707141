"""Moves due rows to the cluster.

One relay of a table holds a lease and polls. The others check the lease occasionally, and keep no connection.
The lease only limits the load and the repeated submissions: correctness does not depend on it.
"""

from __future__ import annotations

import os
import random
import re
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from .._client import Client
from .._client.backoff import Backoff
from .._encoding import json as _json
from .._endpoints import Settings
from .._errors import RequestError
from .._log import logger
from . import ownership, sql
from .cancellation import Cancellations
from .database import DatabaseError, Row
from .delivery import Delivery, Rejection
from .held import HeldRows
from .ownership import ForeignError, Ownership
from .progress import Progress
from .selection import Selector
from .session import Load, Session
from .table import CHUNK_ROWS, KEEP_MS, Table

_IDLE_SECONDS = sql.seconds("idle_ms")
_REPORT_SECONDS = sql.seconds("report_ms")
_STANDBY_SECONDS_MIN = sql.seconds("standby_min_ms")
_STANDBY_SECONDS_MAX = sql.seconds("standby_max_ms")

_NO_GRANT = Rejection("permission denied: the relay's token needs a submit grant", True)


class _Standby(Exception):
    """Another relay holds the lease."""


class Relay:
    def __init__(self, table: Table, settings: Settings, window: int, name: str, is_dev: bool) -> None:
        client = Client(settings, sql.seconds("request_ms"))
        self._table = table
        self._session = session = Session(client, name, self._report)
        self._ownership = Ownership(table, is_dev, self._log)
        self._progress = Progress(table)
        self._selector = Selector(table, window)
        self._delivery = Delivery(table, client, self._hold_lease, session.is_granted, session.retained_ms)
        self._held = HeldRows(table, client, self._delivery, self._log)
        self._cancellations = Cancellations(table, client, self._delivery, self._hold_lease, self._log)
        self._holder = f"{name}-{os.urandom(4).hex()}"
        self._is_active = self._has_connected = False
        # An isolated relay leaves the table alone until it has reached the cluster.
        self._is_isolated = True
        self._renew_at = self._prune_at = 0.0
        self._checks: int | None = None
        # During an outage, every relay of a fleet becomes isolated in turn.
        self._reconnection = Backoff(_REPORT_SECONDS, 2 * _REPORT_SECONDS)
        self._stoppage = Backoff(_REPORT_SECONDS, sql.seconds("foreign_ms"))
        self._standby_seconds = _STANDBY_SECONDS_MIN
        self._error: str | None = None
        # The kinds that the cluster has rejected, each with the time of its next turn.
        self._paused: dict[str, tuple[Rejection, float]] = {}
        self._logged: dict[str, float] = {}

    def run(self, is_stopped: Callable[[], bool]) -> None:
        while not is_stopped():
            resume_at = self._step() + time.monotonic()
            while not is_stopped() and (remaining := resume_at - time.monotonic()) > 0:
                time.sleep(min(remaining, _IDLE_SECONDS))
        if self._is_active:
            self._release()
        self._session.leave()

    def _step(self) -> float:
        """Returns the pause before the next step."""
        try:
            if self._is_isolated:
                self._session.identify()
                self._is_isolated = False
            survey = self._survey()
            # After an error, only a complete round shows that the table can be used again.
            self._progress.is_readable |= self._error is None
            self._hold_lease()
            pause = self._round(survey)
        except _Standby:
            self._error = None
            self._progress.reset()
            self._stand_by()
            self._session.leave()
            return self._standby_seconds * random.uniform(0.5, 1.5)
        except RequestError as error:
            return self._fail(error)
        except Exception as error:  # noqa: BLE001 - an exit would leave the cluster unaware of the fault
            return self._fail_unexpectedly(error)
        if self._error:
            logger().info("the outbox relay has recovered")
            self._session.report_at = 0
        self._error = None
        self._progress.is_readable = True
        self._reconnection.reset()
        self._stoppage.reset()
        if self._is_denied():
            # Another relay may have the missing grant.
            self._release()
        return pause

    def _fail(self, error: RequestError) -> float:
        """Returns the pause before the next step."""
        self._error = str(error)
        is_foreign = isinstance(error, ForeignError)
        self._log(f"the outbox relay {'has stopped' if is_foreign else 'will retry'}: {error}")
        if is_foreign or isinstance(error, DatabaseError):
            self._progress.is_readable = False
            # A standby relay leaves the report to the holder, or a whole fleet would register.
            if is_foreign or self._is_active or not self._has_connected:
                with suppress(RequestError):
                    self._session.sync([])
        if isinstance(error, DatabaseError):
            self._renew_at = 0
            return (_REPORT_SECONDS if self._is_active else self._standby_seconds) * random.uniform(1, 2)
        # Another relay may be able to reach the right cluster.
        if self._is_active:
            self._release()
        self._stand_by()
        if is_foreign:
            self._progress.reset()
            return self._stoppage.next_delay()
        self._is_isolated = True
        return self._reconnection.next_delay()

    def _fail_unexpectedly(self, error: Exception) -> float:
        """Reports a fault such as a value of an unexpected type. Returns the pause before the next step."""
        self._error = without_credentials(f"the outbox relay has failed: {type(error).__name__}: {error}")
        self._log(self._error, "exception")
        self._progress.is_readable = False
        with suppress(RequestError):
            self._session.sync([])
        # Another relay may not have the fault.
        if self._is_active:
            self._release()
        self._stand_by()
        self._progress.reset()
        return self._stoppage.next_delay()

    def _stand_by(self) -> None:
        self._is_active = False
        self._table.database.disconnect()

    def _survey(self) -> Row:
        """Reads the state of the table, and checks its owner."""
        survey = self._ownership.establish(self._table.survey(), self._session.cluster)
        self._progress.identify(survey["outbox_id"])
        if ownership.is_foreign(survey["cluster"], self._session.cluster):
            # The cluster may have been restored, which changes its ID.
            self._session.identify()
            ownership.check(self._table, survey["cluster"], self._session.cluster)
        return survey

    def _hold_lease(self) -> None:
        now = time.monotonic()
        holder = self._session.worker or self._holder
        if now < self._renew_at and holder == self._holder:
            return
        lease = self._table.lease(holder, self._holder, self._problem())
        self._holder = holder
        self._has_connected = True
        if lease["holder"] != self._holder:
            others = 0 if self._checks is None else lease["checks"] - self._checks
            self._standby_seconds = min(
                max(others * sql.seconds("check_ms"), _STANDBY_SECONDS_MIN), _STANDBY_SECONDS_MAX
            )
            self._checks = lease["checks"]
            raise _Standby
        if not self._is_active:
            self._log(f"relaying the outbox in {self._table.name}", "info")
        self._is_active = True
        self._checks = None
        self._renew_at = now + sql.seconds("renew_ms")

    def _release(self) -> None:
        self._renew_at = 0
        with suppress(DatabaseError):
            self._table.release(self._holder, self._problem())

    def _round(self, survey: Row) -> float:
        self._progress.observe(survey)
        scheduled_ms = survey["scheduled"]
        promoted = self._table.promote() if scheduled_ms is not None and scheduled_ms >= 0 else 0
        is_near = scheduled_ms is not None and scheduled_ms >= -sql.number("ahead_ms")
        queues = self._table.queues() if is_near or survey["ready"] is not None else []
        self._held.observe(survey)
        loads = self._loads({queue["kind"] for queue in queues} | self._held.kinds())
        if time.monotonic() >= self._session.report_at:
            self._session.sync([])
        ownership.check(self._table, survey["cluster"], self._session.cluster)
        count, has_more = self._submit(survey, queues, loads)
        if survey["cancelling"] is not None:
            self._cancellations.forward()
        for state in ("sent", "cancelled"):
            if (survey[state] or 0) > KEEP_MS + sql.number("prune_ms") and time.monotonic() >= self._prune_at:
                self._prune(state)
        if promoted >= CHUNK_ROWS // 2 or (has_more and count):
            return 0
        return sql.seconds("busy_ms") if count or has_more or self._held.is_busy() else _IDLE_SECONDS

    def _loads(self, kinds: set[str]) -> dict[str, Load]:
        """Returns the loads of the kinds that may be submitted now."""
        now = time.monotonic()
        turns = sorted(kind for kind in kinds if kind not in self._paused or self._paused[kind][1] <= now)
        loads = self._session.loads(turns)
        self._paused = {kind: self._paused[kind] for kind in kinds.difference(turns)}
        for kind in turns:
            if kind not in loads:
                self._pause(kind, _NO_GRANT)
        return {kind: loads[kind] for kind in turns if kind in loads}

    def _submit(self, survey: Row, queues: list[Row], loads: dict[str, Load]) -> tuple[int, bool]:
        """Returns the number of rows that were tried, and whether more have room."""
        is_final = True
        try:
            ids, has_more, backlogged = self._selector.choose(queues, loads)
            count, rejections = self._delivery.deliver(ids, admit=self._held.admit)
            for kind, rejection in rejections.items():
                self._pause(kind, rejection)
            rooms = {kind: self._selector.room(load) for kind, load in loads.items()}
            count += self._held.advance(rooms, backlogged)
            is_final = self._is_denied()
            return count, has_more
        finally:
            due = {queue["kind"] for queue in queues if queue["is_due"]} | self._held.kinds()
            full = [kind for kind, load in loads.items() if not self._selector.room(load)]
            reasons = {kind: f"the window of kind {kind} is full" for kind in full} | self._rejections()
            self._progress.record(survey, due, self._delivery.take_completed(), reasons, is_final)

    def _prune(self, state: str) -> None:
        rows = self._table.expired(state)
        # The handle of a merged row needs the row to find its task.
        merged = {row["id"]: row["task_id"] for row in rows if row["task_id"] not in (None, row["id"])}
        finished, is_complete = self._delivery.outcomes(merged.values())
        self._table.prune((row["id"] for row in rows), (id for id in merged if merged[id] not in finished))
        if not is_complete:
            self._prune_at = time.monotonic() + sql.seconds("archive_ms")

    def _pause(self, kind: str, rejection: Rejection) -> None:
        seconds = sql.seconds("denied_ms") if rejection.is_denied else _REPORT_SECONDS
        self._paused[kind] = rejection, time.monotonic() + seconds
        self._log(_describe(kind, rejection))

    def _is_denied(self) -> bool:
        return any(rejection.is_denied for rejection, _ in self._paused.values())

    def _rejections(self) -> dict[str, str]:
        paused = {kind: _describe(kind, rejection) for kind, (rejection, _) in self._paused.items()}
        return dict(sorted((self._held.problems() | paused).items()))

    def _report(self) -> tuple[dict[str, Any], list[str]]:
        return self._progress.report(), self._problems()

    def _problems(self) -> list[str]:
        problems = [self._error, *list(self._rejections().values())[:7]]
        return [_json.shortened(problem, 512) for problem in problems if problem]

    def _problem(self) -> str | None:
        return next(iter(self._problems()), None)

    def _log(self, message: str, level: str = "warning") -> None:
        """Logs a message, unless a similar one was logged recently."""
        now, key = time.monotonic(), "".join(filter(str.isalpha, message))
        self._logged = {other: until for other, until in self._logged.items() if until > now}
        if key not in self._logged:
            self._logged[key] = now + sql.seconds("log_ms")
            getattr(logger(), level)("%s", message)


def without_credentials(text: str) -> str:
    """Prepares an error, which may quote a connection string, for the cluster's status."""
    return re.sub(r"(?i)(password\s*=\s*)('(\\.|[^'\\])*'|\S+)", r"\1***", re.sub(r"://\S*@", "://", text))


def _describe(kind: str, rejection: Rejection) -> str:
    return f"the outbox cannot submit {kind}: {rejection.message}"
