from taskd_worker import App, AsyncFlow, Flow

from ..workflows.transcript import Message, checksum, next_message
from . import PORT, TIMEOUT_S, VARIANT

app = App("bench", edition="0.7", url=f"http://127.0.0.1:{PORT}")


@app.task
def increment(number: int) -> int:
    return number + 1


@app.task
async def aincrement(number: int) -> int:
    return number + 1


@app.task
def reply(messages: list[Message]) -> Message:
    return next_message(messages)


@app.task
async def areply(messages: list[Message]) -> Message:
    return next_message(messages)


@app.workflow
def three_steps(flow: Flow, number: int) -> int:
    for name in ("first", "second", "third"):
        number = flow.run(name, increment.step(number))
    return number


@app.workflow
async def athree_steps(flow: AsyncFlow, number: int) -> int:
    for name in ("first", "second", "third"):
        number = await flow.run(name, aincrement.step(number))
    return number


@app.workflow
def conversation(flow: Flow, steps: int) -> int:
    messages: list[Message] = []
    for number in range(steps):
        messages.append(flow.run(f"reply-{number}", reply.step(messages)))
    return checksum(messages)


@app.workflow
async def aconversation(flow: AsyncFlow, steps: int) -> int:
    messages: list[Message] = []
    for number in range(steps):
        messages.append(await flow.run(f"reply-{number}", areply.step(messages)))
    return checksum(messages)


def _run(number: int) -> int:
    return three_steps.submit(number).result(TIMEOUT_S)


async def _arun(number: int) -> int:
    return await (await athree_steps.asubmit(number)).aresult(TIMEOUT_S)


def _converse(steps: int) -> int:
    return conversation.submit(steps).result(4 * TIMEOUT_S)


async def _aconverse(steps: int) -> int:
    return await (await aconversation.asubmit(steps)).aresult(4 * TIMEOUT_S)


run = _arun if VARIANT == "async" else _run
converse = _aconverse if VARIANT == "async" else _converse
