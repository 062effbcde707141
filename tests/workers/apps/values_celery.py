"""A Celery application with large values. `values_django.py` has the same commands.

Usage: python values_celery.py submit LENGTH FACTOR | result ID
"""

import os
import sys
from importlib import import_module
from typing import Any

app: Any = import_module("celery").Celery("documents")
app.conf.broker_transport = "taskd_worker.celery:Transport"
app.conf.result_backend = "taskd_worker.celery:Backend"
app.conf.broker_transport_options = {"name": "documents", "url": os.environ["TASKD_URL"]}


def repeat(text: str, factor: int) -> str:
    return text * factor


task = app.task(name="repeat")(repeat)

if __name__ == "__main__":
    command, *arguments = sys.argv[1:]
    if command == "submit":
        print(task.delay("x" * int(arguments[0]), int(arguments[1])).id)
    else:
        result = app.AsyncResult(arguments[0]).get(timeout=30)
        print(result.count("x"), len(result))
