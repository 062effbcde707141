"""Declares the models for the tables that the first migration has created. Executes no SQL."""

from django.db import migrations, models
from django.db.models.functions import Coalesce

from taskd_worker.django._fields import InstantField, NameField

_ROW = migrations.CreateModel(
    name="OutboxRow",
    fields=[
        ("id", NameField(primary_key=True, serialize=False)),
        ("kind", NameField()),
        ("priority", models.IntegerField()),
        ("lane", NameField()),
        ("state", NameField()),
        ("due_at", InstantField()),
        ("attempted_at", InstantField(null=True)),
        ("done_at", InstantField(null=True)),
        ("task_id", models.TextField(null=True)),
        ("error", models.TextField(null=True)),
        ("document", models.TextField()),
    ],
    options={
        "db_table": "taskd_outbox",
        "default_permissions": (),
        "required_db_features": ("supports_partial_indexes",),
        "indexes": [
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
        ],
    },
    managers=[("_omitted", models.Manager())],
)

_LEASE = migrations.CreateModel(
    name="OutboxLease",
    fields=[
        ("id", models.IntegerField(primary_key=True, serialize=False)),
        ("holder", models.TextField()),
        ("expires_at", models.DateTimeField()),
        ("checks", models.BigIntegerField()),
        ("problem", models.TextField(null=True)),
    ],
    options={
        "db_table": "taskd_outbox_lease",
        "default_permissions": (),
        "required_db_vendor": "postgresql",
        "base_manager_name": "_omitted",
    },
    managers=[("_omitted", models.Manager())],
)


class Migration(migrations.Migration):  # type: ignore[misc]
    dependencies = (("taskd", "0001_outbox"),)
    operations = (migrations.SeparateDatabaseAndState(state_operations=[_ROW, _LEASE]),)
