"""A task of `celery_shop` that logs, prints and writes to its stream."""

from celery.utils.log import get_task_logger
from taskd_worker import context

from .celery_shop import app, wait_for


@app.task(name="shop.recite")
def recite(word):
    get_task_logger(__name__).warning("logged %s", word)
    context().write(word)
    wait_for("recite")
    print(f"printed {word}")
    context().write("!")
