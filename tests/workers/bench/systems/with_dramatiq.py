import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

from . import TIMEOUT_S, redis_urls

stored = redis_urls.stored

broker = RedisBroker(url=redis_urls.BROKER)
broker.add_middleware(Results(backend=RedisBackend(url=redis_urls.RESULTS)))
dramatiq.set_broker(broker)


@dramatiq.actor(store_results=True)
def increment(number: int) -> int:
    return number + 1


send = increment.send


async def submit(number: int) -> dramatiq.Message:
    return increment.send(number)


async def result(handle: dramatiq.Message) -> int:
    return handle.get_result(block=True, timeout=TIMEOUT_S * 1000)
