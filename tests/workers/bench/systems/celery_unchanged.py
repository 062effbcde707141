"""One Celery application for both servers. Only the settings of the broker and the backend differ."""

import importlib
import os

from celery import Celery
from celery.result import AsyncResult

from . import PORT, TIMEOUT_S, VARIANT

app = Celery("bench")
app.conf.task_acks_late = VARIANT.startswith("acks_late")

if os.environ["BENCH_SERVER"] == "taskd":
    stored = importlib.import_module(f"{__package__}.with_taskd").stored
    app.conf.update(
        broker_transport="taskd_worker.celery:Transport",
        result_backend="taskd_worker.celery:Backend",
        broker_transport_options={"url": f"http://127.0.0.1:{PORT}"},
    )
else:
    redis_urls = importlib.import_module(f"{__package__}.redis_urls")
    stored = redis_urls.stored
    app.conf.update(
        broker_url=redis_urls.BROKER,
        result_backend=redis_urls.RESULTS,
        # Celery recommends a large prefetch count for short tasks. The default is 4.
        worker_prefetch_multiplier=128 if VARIANT.endswith("tuned") else 4,
    )


@app.task(name="increment")
def increment(number: int) -> int:
    return number + 1


async def submit(number: int) -> AsyncResult:
    return increment.delay(number)


async def result(handle: AsyncResult) -> int:
    return handle.get(timeout=TIMEOUT_S)
