"""Runs `beat_schedule` as schedules of the cluster.

Each tick is an internal task that publishes the entry as `celery beat` would, so the entry's arguments,
options and routes come from the code that the workers run. Ticks do not overlap, because they run ahead of
other tasks, and a backlog of them would occupy the workers.
"""

from __future__ import annotations

import copy
import hashlib
import re
import uuid
from collections.abc import Collection
from datetime import datetime, timedelta
from typing import Any

from celery import beat, schedules
from celery.exceptions import ImproperlyConfigured, OperationalError

from .._context import Context
from .._errors import Fail, RequestError
from .._handler import Declined
from .._log import logger
from . import _codec, _delivery, _options
from ._cluster import INTERNAL_PRIORITY, Cluster, display_name, now_ms
from ._delivery import Delivery

# An entry that workers have declined this often, which takes about seven minutes, has been removed from the
# application, unless a connected worker declares it. The delay covers the restart of such a worker.
_DECLINES_MAX = 60

_RETRIES = 10
_INTERVAL_SECONDS_MAX = 366 * 86_400


class _Scheduler(beat.Scheduler):  # type: ignore[misc]
    """Retains the error that `apply_entry`, which monitoring integrations wrap, only logs."""

    error: Exception | None = None

    def apply_async(self, *args: Any, **kwargs: Any) -> Any:
        try:
            return super().apply_async(*args, **kwargs)
        except Exception as error:
            self.error = error
            raise


class Beat:
    def __init__(self, cluster: Cluster, app: Any) -> None:
        """Declares the schedules. Raises `ImproperlyConfigured` for an entry that the cluster cannot run."""
        self._cluster = cluster
        self._app = app
        self._entries: dict[str, Any] = {}
        if not cluster.runs_beat:
            return
        if custom := _options.custom_scheduler(app):
            logger().warning("beat_scheduler is %s, so `celery beat` has to run", custom)
            return
        if not app.conf.beat_schedule:
            return
        scheduler = beat.Scheduler(app, lazy=True)
        for name, fields in app.conf.beat_schedule.items():
            try:
                scheduler.add(**{**fields, "name": name})
            except (AttributeError, TypeError) as error:
                raise ImproperlyConfigured(f"invalid entry {name!r} of beat_schedule: {error}") from None
        if app.conf.result_backend:
            scheduler.install_default_entries(scheduler.schedule)
        for entry in scheduler.schedule.values():
            self._declare(entry)

    def run(self, context: Context) -> None:
        if context.origin is None:
            raise Fail(f"only a schedule can create tasks of the kind {context.kind}")
        if (entry := self._entries.get(context.origin.schedule)) is None:
            self._remove(context, context.origin.schedule)
            return
        tick, options = context.origin.tick, dict(entry.options)
        # In cron, either the day of the month or the day of the week has to match. Celery requires both.
        if isinstance(entry.schedule, schedules.crontab) and not context.origin.triggered:
            weekday = tick.astimezone(self._app.timezone).isoweekday() % 7
            if len(entry.schedule.day_of_month) < 31 and weekday not in entry.schedule.day_of_week:
                return
        # The task of a tick that has waited must expire as if it had been sent on time.
        if isinstance(options.get("expires"), int | float):
            options["expires"] -= _lateness(entry.schedule, tick, options["expires"])
            if options["expires"] <= 0:
                return
        # An attempt that runs again after a crash publishes the same message.
        digest = hashlib.sha256(context.id.encode()).digest()
        options.setdefault("task_id", str(uuid.UUID(bytes=digest[:16], version=4)))
        # Integrations add the headers of a single tick in place.
        options["headers"] = copy.deepcopy(options.get("headers") or {})
        due = beat.ScheduleEntry(**{**dict(entry), "options": options, "app": self._app})
        scheduler = _Scheduler(self._app, lazy=True)
        with _delivery.running(Delivery(context)):
            scheduler.apply_entry(due)
        if error := scheduler.error:
            if isinstance(error.__context__, OperationalError | RequestError):
                raise error
            raise Fail(str(error)) from error

    def _declare(self, entry: Any) -> None:
        if entry.task not in self._app.tasks:
            logger().warning("the entry %r of beat_schedule has the unknown task %s", entry.name, entry.task)
        text = f"{self._cluster.name}-{entry.name}"
        words = re.sub(r"[^a-z0-9]+", "-", text.lower())[:54].strip("-")
        name = f"{words}-{hashlib.sha256(text.encode()).hexdigest()[:8]}"
        task = {
            "kind": self._cluster.beat_kind,
            "worker": True,
            "name": display_name(f"beat {entry.name}"),
            "priority": INTERNAL_PRIORITY,
            "retries": _RETRIES,
        }
        zone = getattr(self._app.timezone, "key", "UTC")
        if not hasattr(self._app.timezone, "key") and not self._app.uses_utc_timezone():
            raise _unsupported(entry, "the machine's local time zone, so set timezone")
        body = _codec.dumps({"cron": _cron(entry), "zone": zone, "overlap": "forbid", "task": task}).encode()
        self._entries[name] = entry
        self._cluster.app._scheduled[name] = lambda: body

    def _remove(self, context: Context, name: str) -> None:
        """Declines a tick without an entry, and eventually removes its schedule."""
        path = f"/v1/schedules/{name}"
        try:
            if context.attempt <= _DECLINES_MAX:
                self._cluster.request("GET", path)
                raise Declined(f"this version of beat_schedule has no entry for the schedule {name}")
            self._cluster.request("DELETE", path)
            logger().info("removed the schedule %s, which is no longer in beat_schedule", name)
        except RequestError as error:
            if error.status == 409:
                raise Declined(f"only other workers declare the schedule {name}") from None
            if error.status != 404:
                raise


def _lateness(schedule: Any, tick: datetime, expires: float) -> float:
    """Returns the seconds since the tick, or since a later one that was skipped while it waited."""
    age = max(now_ms() / 1000 - tick.timestamp(), 0)
    if not isinstance(schedule, schedules.crontab):
        return float(age % schedule.seconds)
    unexpired = schedule.remaining_estimate(schedule.now() - timedelta(seconds=expires)).total_seconds()
    return min(age, -float(unexpired)) if unexpired <= 0 else age


def _cron(entry: Any) -> str:
    schedule = entry.schedule
    if type(schedule) is schedules.schedule:
        if schedule.seconds % 1 or not 1 <= schedule.seconds <= _INTERVAL_SECONDS_MAX:
            raise _unsupported(entry, f"an interval of {schedule.seconds:g} s instead of whole seconds")
        return f"@every {schedule.seconds:.0f}s"
    if type(schedule) is not schedules.crontab:
        raise _unsupported(entry, f"a schedule of the type {type(schedule).__name__}")
    if schedule.nowfun:
        raise _unsupported(entry, "nowfun")
    days = _field(schedule.day_of_month, 31)
    weekdays = _field(schedule.day_of_week, 7) if days == "*" else "*"
    months = _field(schedule.month_of_year, 12)
    return f"{_field(schedule.minute, 60)} {_field(schedule.hour, 24)} {days} {months} {weekdays}"


def _field(values: Collection[int], count: int) -> str:
    return "*" if len(values) == count else ",".join(map(str, sorted(values)))


def _unsupported(entry: Any, feature: str) -> ImproperlyConfigured:
    return ImproperlyConfigured(
        f"the entry {entry.name!r} of beat_schedule uses {feature}; the cluster cannot run it. "
        'To keep it, set broker_transport_options["beat"] to False and run `celery beat`'
    )
