"""A Django project with an outbox. Run as a script, it checks transactions and prints task IDs."""

import asyncio
import contextlib
import json
import os
from importlib import import_module
from typing import Any

# Django has no type annotations.
django: Any = import_module("django")
PACKAGE = "django_tasks" if django.VERSION < (6,) else "django.tasks"

SECRET_KEY = "test"
USE_TZ = True
INSTALLED_APPS = ["taskd_worker.django", *([PACKAGE] if django.VERSION < (6,) else [])]
DATABASES = {"default": json.loads(os.environ["SUITE_DJANGO"])}
OPTIONS = {"NAME": os.environ["SUITE_APP"], "OUTBOX": "default", "MODULES": ["ledger_django_tasks"]}
TASKS = {"default": {"BACKEND": "taskd_worker.django.TaskdBackend", "OPTIONS": OPTIONS}}


def main() -> None:
    os.environ["DJANGO_SETTINGS_MODULE"] = "ledger_django"
    django.setup()
    import_module("django.core.management").call_command("migrate", verbosity=0)
    connection = import_module("django.db").connections["default"]
    if connection.vendor == "postgresql":
        backend = import_module(PACKAGE).task_backends["default"]
        assert not list(backend.check())
    atomic, double = (
        import_module("django.db.transaction").atomic,
        import_module("ledger_django_tasks").double,
    )
    with atomic():
        kept = double.enqueue(1)
        kept.refresh()
        assert (kept.status, kept.args) == ("READY", [1])
        with contextlib.suppress(KeyError), atomic():
            inner = double.enqueue(2)
            raise KeyError
    with contextlib.suppress(KeyError), atomic():
        outer = double.enqueue(3)
        raise KeyError
    other = asyncio.run(double.aenqueue(4))
    assert asyncio.run(double.aget_result(other.id)).status == "READY"
    with import_module("taskd_worker.django").get_app().testing():
        assert double.get_result(double.enqueue(5).id).return_value == 10
    with atomic():
        large = double.enqueue("x" * 300_000)
        assert double.get_result(large.id).args == ["x" * 300_000]
    print(json.dumps([kept.id, other.id, large.id, inner.id, outer.id]))


if __name__ == "__main__":
    main()
