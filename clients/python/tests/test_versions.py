"""The version with which the payload of a workflow begins."""

import json

import pytest
from taskd_worker import App, Context, Flow, chain, context, group
from taskd_worker._handler import Declined

app = App("versions")
payloads: list[str] = []


@app.workflow(version=2)
def new(flow: Flow, items: list[int]) -> None:
    payloads.append(context()._start["payload"])
    if items:
        flow.restart([])


@app.workflow
def parent(flow: Flow) -> None:
    assert context()._start["payload"] == '{"args":[]}'
    flow.run("child", new.step([]))


def test_each_submission_has_the_version() -> None:
    app.schedule("daily", "0 0 * * *", new.step([]))
    payloads[:] = [json.loads(app._scheduled["versions-daily"]())["task"]["payload"]]
    with app.testing():
        new.submit([])
        new.using(unique="key").step([]).send_or_start("topic")
        chain(group([]), new.pipe()).submit()
        parent.submit()
        assert payloads == ['{"version":2,"args":[[]]}'] * 5
        new.submit([1])
        assert payloads[-1] == '{"version":2,"args":[[]]}'


def test_a_newer_payload_is_declined() -> None:
    start = {
        "attempt": {"task": "id", "number": 1},
        "kind": new.kind,
        "payload": '{"version":3,"args":[[]]}',
        "token": "",
        "retries_left": 0,
        "workflow": {"run": "id"},
    }
    with pytest.raises(Declined, match="needs version 3, but this worker has 2"):
        new._prepare(Context(start, lambda *_: None))
