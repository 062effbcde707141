"""The task of `bench.values` in the Celery application that runs on both servers."""

from . import TIMEOUT_S
from .celery_unchanged import app


@app.task(name="length")
def length(text):
    return len(text)


def submit(name, argument):
    return app.tasks[name].delay(argument)


def result(handle):
    return handle.get(timeout=TIMEOUT_S)
