"""Connects the outbox to a database of Django."""

from __future__ import annotations

import json
import time
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from .._outbox import insertion, routing, rows, sql


def connect(alias: str) -> Any:
    """Returns a driver's connection that is independent of Django's connections and of its pool."""
    wrapper = connections.create_connection(alias)
    options = {name: value for name, value in wrapper.settings_dict["OPTIONS"].items() if name != "pool"}
    wrapper.settings_dict = {**wrapper.settings_dict, "OPTIONS": options}
    wrapper.connect()
    connection, wrapper.connection = wrapper.connection, None
    return connection


def check(alias: object) -> None:
    """Raises `ImproperlyConfigured` or `ValueError`."""
    if not isinstance(alias, str) or alias not in settings.DATABASES:
        raise ImproperlyConfigured(f"OUTBOX must be a key of DATABASES, but is {alias!r}")
    insertion.dialect_of(connections[alias].vendor)
    if not apps.is_installed("taskd_worker.django"):
        raise ImproperlyConfigured('OUTBOX requires "taskd_worker.django" in INSTALLED_APPS')


def unsent(alias: str, id: str) -> dict[str, Any] | None:
    """Describes a row that has no task. Django's own connection also finds a row of the open transaction."""
    connection = connections[alias]
    statement = sql.Statements().text("find_document", insertion.dialect_of(connection.vendor))
    with connection.cursor() as cursor:
        cursor.execute(sql.pyformat(statement), {"id": id})
        names = [column[0] for column in cursor.description]
        row = dict(zip(names, cursor.fetchone() or (), strict=False))
    if row.get("state", "sent") == "sent":
        return None
    spec, due_ms = json.loads(row["document"]), round(time.time() * 1000 - row["late_ms"])
    if "at" in spec:
        spec["rules"] = {"start_at_ms": round(rows.time_ms(spec["at"]))}
    view = routing.view_of(row)
    # A row that is being cancelled has not started.
    state = "queued" if view["state"] == "cancelling" else view["state"]
    return {**view, "state": state, "spec": spec, "attempts": [], "submitted_ms": due_ms}
