"""Fields for the columns whose types depend on the database. A migration refers to this module."""

from __future__ import annotations

from datetime import datetime, timezone
from typing import Any

from django.conf import settings
from django.db import models
from django.utils import timezone as django_timezone


class NameField(models.TextField):  # type: ignore[misc]
    """Text that sorts by its bytes, which is SQLite's default."""

    def db_type(self, connection: Any) -> str:
        return 'text COLLATE "C"' if connection.vendor == "postgresql" else "text"


class InstantField(models.DateTimeField):  # type: ignore[misc]
    """A time, which SQLite stores in milliseconds since 1970."""

    def get_internal_type(self) -> str:
        # Django would parse the value of a `DateTimeField` as text.
        return "InstantField"

    def db_type(self, connection: Any) -> str:
        return "timestamptz" if connection.vendor == "postgresql" else "real"

    def from_db_value(self, value: Any, *_: object) -> Any:
        return from_ms(value) if isinstance(value, int | float) else value

    def get_db_prep_value(self, value: Any, connection: Any, prepared: bool = False) -> Any:
        if connection.vendor == "postgresql" or value is None:
            return super().get_db_prep_value(value, connection, prepared)
        return (value if prepared else self.get_prep_value(value)).timestamp() * 1000


def from_ms(time_ms: float | None) -> datetime | None:
    if time_ms is None:
        return None
    moment = datetime.fromtimestamp(time_ms / 1000, timezone.utc)
    return moment if settings.USE_TZ else django_timezone.make_naive(moment)
