"""The Django application, which only the option `OUTBOX` needs."""

from django.apps import AppConfig


class TaskdConfig(AppConfig):  # type: ignore[misc]
    name = "taskd_worker.django"
    label = "taskd"
