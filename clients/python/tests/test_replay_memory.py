"""The memory that a finished decision retains until the next garbage collection."""

import gc
import tracemalloc
from collections.abc import Iterator
from typing import Any

import pytest
from decisions import Leader
from taskd_worker import App, AsyncFlow, Flow

app = App("memory", edition="0.7")
TEXT_BYTES = 200_000


@app.task
def act(text: str) -> None: ...


@app.workflow
def blocking(flow: Flow, text: str) -> str:
    flow.run("act", act.step(text))
    return text + "!"


@app.workflow
async def awaiting(flow: AsyncFlow, text: str) -> str:
    await flow.run("act", act.step(text))
    return text + "!"


@pytest.fixture(autouse=True)
def traced_without_collections() -> Iterator[None]:
    gc.disable()
    tracemalloc.start()
    yield
    tracemalloc.stop()
    gc.enable()


@pytest.mark.parametrize("workflow", [blocking, awaiting])
@pytest.mark.parametrize("end", ["waits", "returns", "fails"])
def test_a_discarded_replay_retains_no_payload_or_result(workflow: Any, end: str) -> None:
    leader = Leader(workflow, "x" * TEXT_BYTES)
    if end != "waits":
        leader.decide()
        leader.finish("act", fails=end == "fails")
    leader.propose()
    before, _ = tracemalloc.get_traced_memory()
    for _ in range(10):
        assert ("wait" in leader.propose()) == (end == "waits")
    assert tracemalloc.get_traced_memory()[0] - before < 10 * TEXT_BYTES // 2
