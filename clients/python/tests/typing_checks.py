"""Checked by mypy, and never executed. An ignore comment that is not needed is an error."""

from collections.abc import Iterator
from datetime import datetime
from functools import partial

from sqlalchemy import make_url
from taskd_worker import App, AsyncFlow, Context, Flow, Handle, Outbox, chain, group
from typing_extensions import assert_type

app = App("shop")


@app.task
def add(a: int, b: int) -> int:
    return a + b


@app.task(retries=3, timeout="2m")
async def describe(values: list[int], unit: str) -> str:
    return f"{values} {unit}"


@app.around_task
def hook(context: Context) -> Iterator[None]:
    yield


@app.workflow(version=2, timeout="30d")
def total(flow: Flow, count: int) -> int:
    assert_type(flow.run("describe", describe.step([1], "kg")), str)
    assert_type(flow.value("unit", lambda: "kg"), str)
    sums = [flow.start(f"add-{number}", add.step(number, 1)) for number in range(count)]
    assert_type(flow.first(sums).result(), int)
    flow.first([flow.start_sleep("limit", "1d"), *sums])
    flow.cleanup("undo", add.step(0, 0), on="never")  # type: ignore[arg-type]
    assert_type(flow.now(), datetime)
    return sum(flow.all(sums))


@app.workflow
def endless(flow: Flow) -> int:
    assert_type(flow.run("child", total.step(3)), int)
    flow.restart()


@app.workflow(timeout="1d")
async def concurrent(flow: AsyncFlow, count: int) -> str:
    assert_type(await flow.start("child", total.step(count)), int)
    assert_type(await flow.all([flow.start("add", add.step(1, 2))]), list[int])
    assert_type(await flow.value("unit", partial(describe, [1], "kg")), str)
    await flow.sleep("pause", flow.now())
    return await flow.run("describe", describe.step([1], "kg"))


async def main() -> None:
    assert_type(add(1, 2), int)
    assert_type(await describe([1], "kg"), str)
    assert_type(add.using(delay=5).submit(1, b=2), Handle[int])
    assert_type(await (await describe.asubmit([1], "kg")).aresult(), str)
    assert_type(add.handle("id"), Handle[int])
    assert_type(app.results(add.submit_many([(1, 2)])), list[int])
    assert_type(chain(group([add.step(1, 2)]), describe.pipe("kg")).submit(), Handle[str])

    outbox = Outbox(app, make_url("sqlite:///shop.db"), schema="taskd")
    assert_type(outbox.add_many(None, [add.step(1, 2)]), list[Handle[int]])
    assert_type(await outbox.aadd(None, add.step(1, 2)), Handle[int])

    assert_type(total.using(key="7").submit(count=3), Handle[int])

    assert_type(concurrent.submit(3), Handle[str])

    total.submit("3")  # type: ignore[arg-type]
    add.submit("1", 2)  # type: ignore[arg-type]
    add.on_failure(hook)  # type: ignore[type-var]
    add.step(1)  # type: ignore[call-arg]
    add.pipe("1")  # type: ignore[arg-type]
    add.using(retry=1)  # type: ignore[call-arg]
