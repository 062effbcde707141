from taskiq import AsyncTaskiqTask
from taskiq_redis import ListQueueBroker, RedisAsyncResultBackend, RedisStreamBroker

from . import TIMEOUT_S, VARIANT, redis_urls

stored = redis_urls.stored

# The list broker has no acknowledgments, so it loses the tasks of a worker that dies.
broker = RedisStreamBroker(redis_urls.BROKER, consumer_id="0")
if VARIANT == "list":
    broker = ListQueueBroker(redis_urls.BROKER)
broker = broker.with_result_backend(RedisAsyncResultBackend(redis_urls.RESULTS))


@broker.task(task_name="increment")
async def increment(number: int) -> int:
    return number + 1


send = increment.kiq


async def submit(number: int) -> AsyncTaskiqTask[int]:
    return await increment.kiq(number)


async def result(handle: AsyncTaskiqTask[int]) -> int:
    # taskiq polls for results, by default every 200 ms.
    return (await handle.wait_result(check_interval=0.001, timeout=TIMEOUT_S)).return_value
