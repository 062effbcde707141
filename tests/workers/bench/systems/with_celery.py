from celery import Celery
from celery.result import AsyncResult

from . import TIMEOUT_S, VARIANT, redis_urls

stored = redis_urls.stored

app = Celery("bench", broker=redis_urls.BROKER, backend=redis_urls.RESULTS)
app.conf.update(
    # Without this, a task is lost with the worker that runs it.
    task_acks_late=True,
    # Celery recommends a large prefetch count for short tasks. The default is 4.
    worker_prefetch_multiplier=4 if VARIANT == "prefork" else 128,
    worker_disable_rate_limits=True,
    worker_enable_remote_control=False,
    # Each concurrent submitter gets a connection. The default is 10.
    broker_pool_limit=32,
    broker_connection_retry_on_startup=True,
)


@app.task(name="increment")
def increment(number: int) -> int:
    return number + 1


send = increment.delay


async def submit(number: int) -> AsyncResult:
    return increment.delay(number)


async def result(handle: AsyncResult) -> int:
    return handle.get(timeout=TIMEOUT_S)
