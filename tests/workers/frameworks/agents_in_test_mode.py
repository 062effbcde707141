"""Runs a Python module of `examples/agents` in test mode, against the mock at `OPENAI_BASE_URL`."""

import importlib
import sys

import shop
from taskd_worker import Fail, TaskFailed

example = importlib.import_module(sys.argv[1])


def fail(*_):
    raise Fail("planted failure")


def failure():
    """Returns the error of a workflow. Test mode raises any other exception for a suspension."""
    try:
        example.agent.submit("Where are my orders?").result()
    except TaskFailed as error:
        return error.message
    raise AssertionError("the workflow has succeeded")


for days, decision, status in [(6, True, "refunded"), (6, False, "denied"), (8, None, "denied")]:
    with shop.app.testing() as tasks:
        handle = example.agent.submit("Where are my orders?")
        tasks.run(advance=f"{days}d")
        if decision is not None:
            handle.signal(f"approve-{handle.get('awaiting')}", decision)
        assert status in handle.result()
        refunds = [task for task in tasks.submitted if task.kind == shop.post_refund.kind]
        assert len(refunds) == (status == "refunded")

for task, step in [(shop.get_order, "find-call-1-1"), (example.model.request, "model-1")]:
    with shop.app.testing() as tasks:
        tasks.stub(task, fail)
        assert failure() == f"step {step} failed: planted failure"

with shop.app.testing():
    example.TURNS_MAX = 1
    assert "exceed" in failure()
