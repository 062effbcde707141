from taskd_worker import App, Flow

from . import PORT, TIMEOUT_S, VARIANT

app = App("bench", url=f"http://127.0.0.1:{PORT}")


@app.task
def increment(number: int) -> int:
    return number + 1


@app.task
async def aincrement(number: int) -> int:
    return number + 1


_step = aincrement if VARIANT == "async" else increment


@app.workflow
def three_steps(flow: Flow, number: int) -> int:
    for name in ("first", "second", "third"):
        number = flow.run(name, _step.step(number))
    return number


def _run(number: int) -> int:
    return three_steps.submit(number).result(TIMEOUT_S)


async def _arun(number: int) -> int:
    return await (await three_steps.asubmit(number)).aresult(TIMEOUT_S)


run = _arun if VARIANT == "async" else _run
