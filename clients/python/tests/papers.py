"""An app with large arguments and results."""

from taskd_worker import App, AsyncFlow, Flow, context

app = App("papers")


@app.task
def repeat(text: str, count: int = 1) -> str:
    return text * count


@app.task
async def arepeat(text: str, count: int = 1) -> str:
    return text * count


@app.task
def count_inputs() -> list[int]:
    return [len(each.result) for each in context().inputs]


@app.workflow
def measure(flow: Flow) -> int:
    try:
        return len(flow.run("text", repeat.step("x", 300_000)))
    except Exception:  # noqa: BLE001 - a failed download must not reach this
        return -1


@app.workflow
async def ameasure(flow: AsyncFlow) -> int:
    try:
        return len(await flow.run("text", repeat.step("x", 300_000)))
    except Exception:  # noqa: BLE001 - a failed download must not reach this
        return -1


@app.workflow
def fan_out(flow: Flow, sizes: list[int]) -> list[int]:
    flow.cleanup("undo", repeat.step("u" * 1000))
    steps = [flow.start(str(index), repeat.step("x" * size)) for index, size in enumerate(sizes)]
    return [len(text) for text in flow.all(steps)]
