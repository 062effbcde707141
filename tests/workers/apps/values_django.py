"""The settings of a Django project with large values. `values_celery.py` has the same commands.

Usage: python values_django.py submit LENGTH FACTOR | result ID
"""

import os
import sys
import time
from importlib import import_module
from typing import Any

django: Any = import_module("django")
PACKAGE = "django_tasks" if django.VERSION < (6,) else "django.tasks"

SECRET_KEY = "test"
USE_TZ = True
INSTALLED_APPS = [PACKAGE] if django.VERSION < (6,) else []
OPTIONS = {"NAME": "documents", "MODULES": ["values_django_tasks"]}
TASKS = {"default": {"BACKEND": "taskd_worker.django.TaskdBackend", "OPTIONS": OPTIONS}}


def main(command: str, *arguments: str) -> None:
    os.environ["DJANGO_SETTINGS_MODULE"] = "values_django"
    django.setup()
    task = import_module("values_django_tasks").repeat
    if command == "submit":
        print(task.enqueue("x" * int(arguments[0]), int(arguments[1])).id)
        return
    deadline = time.monotonic() + 30
    while not (result := task.get_result(arguments[0])).is_finished:
        if time.monotonic() > deadline:
            raise TimeoutError(result.status)
        time.sleep(0.05)
    print(result.return_value.count("x"), len(result.return_value))


if __name__ == "__main__":
    main(*sys.argv[1:])
