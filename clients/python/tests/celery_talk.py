"""A Celery app whose task logs, prints and writes to its stream."""

from celery import Celery, Task
from celery.utils.log import get_task_logger
from taskd_worker import context

app = Celery("celery_talk")
app.conf.update(
    broker_transport="taskd_worker.celery:Transport",
    broker_transport_options={"name": "celerytalk", "edition": "0.7"},
)


@app.task(bind=True)
def fail(self: Task) -> None:
    get_task_logger(__name__).warning("logged by %s", self.request.id)
    print("printed")
    context().write("written")
    raise ValueError("stumbled")
