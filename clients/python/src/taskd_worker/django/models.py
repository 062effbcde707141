"""The tables of the outbox, so that Django creates them in tests without migrations, and flushes them.

The migrations create the tables with the outbox's own SQL, which adds checks and storage parameters.
"""

from typing import Any

from django.db import models
from django.db.models.functions import Coalesce

from ._fields import InstantField, NameField

__all__ = ["OutboxRow"]


class _Omitted(models.Manager):  # type: ignore[misc]
    """Keeps rows out of `dumpdata`. Loading them into another database would repeat their tasks."""

    def get_queryset(self) -> Any:
        return super().get_queryset().none()


class OutboxRow(models.Model):  # type: ignore[misc]
    """A row of the outbox. Query it through `objects`, and change it only through the SDK."""

    id = NameField(primary_key=True)
    kind = NameField()
    priority = models.IntegerField()
    lane = NameField()
    state = NameField()
    due_at = InstantField()
    attempted_at = InstantField(null=True)
    done_at = InstantField(null=True)
    task_id = models.TextField(null=True)
    error = models.TextField(null=True)
    document = models.TextField()

    _omitted = _Omitted()
    objects = models.Manager()

    class Meta:
        db_table = "taskd_outbox"
        default_permissions = ()
        # Of Django's databases, only PostgreSQL and SQLite have this feature.
        required_db_features = ("supports_partial_indexes",)
        indexes = (
            models.Index(
                name="taskd_outbox_lanes",
                fields=["kind", "priority", "lane", "due_at"],
                condition=models.Q(state="ready"),
            ),
            models.Index("state", Coalesce("done_at", "due_at"), name="taskd_outbox_states"),
            models.Index(
                name="taskd_outbox_due",
                fields=["kind", "priority", "due_at"],
                condition=models.Q(state="scheduled"),
            ),
        )


class OutboxLease(models.Model):  # type: ignore[misc]
    """The lease of the relays. SQLite has none."""

    id = models.IntegerField(primary_key=True)
    holder = models.TextField()
    expires_at = models.DateTimeField()
    checks = models.BigIntegerField()
    problem = models.TextField(null=True)

    _omitted = _Omitted()

    class Meta:
        db_table = "taskd_outbox_lease"
        default_permissions = ()
        required_db_vendor = "postgresql"
        base_manager_name = "_omitted"
