import os

from dbos import DBOS

from ..workflows.transcript import Message, checksum, next_message
from . import PORT, VARIANT

DBOS(
    config={
        "name": "bench",
        "system_database_url": f"postgresql://postgres@127.0.0.1:{PORT}/bench",
        # No workflow waits for a connection. The remainder serves background threads.
        "sys_db_pool_size": int(os.environ["BENCH_CONCURRENCY"]) + 4,
        # Otherwise, the second process would recover the workflows of the first.
        "executor_id": os.environ["BENCH_CLIENT"],
        "log_level": "WARNING",
    }
)


@DBOS.step()
def increment(number: int) -> int:
    return number + 1


@DBOS.step()
async def aincrement(number: int) -> int:
    return number + 1


@DBOS.step()
def reply(messages: list[Message]) -> Message:
    return next_message(messages)


@DBOS.step()
async def areply(messages: list[Message]) -> Message:
    return next_message(messages)


@DBOS.workflow()
def three_steps(number: int) -> int:
    return increment(increment(increment(number)))


@DBOS.workflow()
async def athree_steps(number: int) -> int:
    return await aincrement(await aincrement(await aincrement(number)))


@DBOS.workflow()
def conversation(steps: int) -> int:
    messages: list[Message] = []
    for _ in range(steps):
        messages.append(reply(messages))
    return checksum(messages)


@DBOS.workflow()
async def aconversation(steps: int) -> int:
    messages: list[Message] = []
    for _ in range(steps):
        messages.append(await areply(messages))
    return checksum(messages)


DBOS.launch()

run = athree_steps if VARIANT == "async" else three_steps
converse = aconversation if VARIANT == "async" else conversation
