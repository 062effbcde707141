"""`taskd-worker check` with prepared responses. tests/workers runs it against a node."""

import logging
import subprocess
import sys
from collections.abc import Callable
from typing import Any

import pytest
from taskd_worker import App, Flow, RequestError
from taskd_worker._client.transport import Request
from taskd_worker._worker.cli import main

app = App("checked", typed=True)
effects: list[object] = []
app.on_submit(lambda kind, _: effects.append(kind))
app.on_startup(lambda: effects.append("startup"))

Check = Callable[..., tuple[int, str]]


@app.task
def act() -> None:
    effects.append("task")


@app.workflow(version=2)
def order(flow: Flow, number: int, count: int = 1) -> None:
    print("noise")
    logging.getLogger("checked").error("noise")
    if 1 / number < 0:
        act()
    flow.run("a", act.step())
    flow.value("v", lambda: effects.append("value"))


def start(argument: str = "1", version: int | None = None, **steps: bool) -> dict[str, Any]:
    recorded = [
        {"name": name, "kind": act.kind, **({"state": "succeeded"} if is_finished else {})}
        for name, is_finished in steps.items()
    ]
    return {
        "attempt": {"task": "id", "number": 0},
        "kind": order.kind,
        "payload": f'{{"args":[{argument}]}}',
        "token": "",
        "retries_left": 0,
        "workflow": {"run": "id", "level": 6, "version": version, "steps": recorded},
    }


def blocked(payload: str) -> dict[str, Any]:
    return {**start(), "payload": payload, "inputs": [{"id": "input", "state": "queued"}]}


def rejection(status: int, detail: str) -> RequestError:
    return RequestError(f"the node responded with status {status}: {detail}", status)


@pytest.fixture
def check(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], caplog: pytest.LogCaptureFixture
) -> Check:
    def run(replay: Any, kind: str = order.kind, **first_page: object) -> tuple[int, str]:
        def respond(request: Request) -> Any:
            assert request.method == "GET"
            if request.path.endswith("&cursor=a%26b"):
                return {"tasks": [{"id": "id", "state": "running", "spec": {"kind": kind}}], "next": None}
            if request.path.startswith("/v1/tasks?"):
                return {"tasks": [], "next": "a&b", **first_page}
            response = replay if "/id/" in request.path else rejection(404, "task 0 not found")
            if isinstance(response, RequestError):
                raise response
            return response

        monkeypatch.setattr(app._client, "_request", respond)
        monkeypatch.setattr("taskd_worker._worker.loading._configure_logging", lambda _: None)
        code = main(["check", f"{__name__}:app"])
        output = "".join(capsys.readouterr())
        assert not effects
        assert "noise" not in output + caplog.text
        return code, output

    return run


@pytest.mark.parametrize(
    ("replay", "code", "text"),
    [
        (start(), 0, "1 compatible, 0 incompatible, 0 skipped, 0 unreadable\n"),
        (start(a=False), 0, "1 compatible"),
        (start(a=True), 0, "1 compatible"),
        (start(old=True), 1, "the replay starts the step 'a', but has not reached the recorded step 'old'"),
        (start(a=False, old=True), 1, "the replay waits, but"),
        (start(a=True, old=True), 1, "the replay computes the value 'v', but"),
        (start("0"), 1, f"id checked.order: ZeroDivisionError: division by zero ({__file__}:"),
        (start("-1"), 1, "is called as a function"),
        (start('"x"'), 1, "argument 'number'"),
        (start("1,2,3"), 1, "invalid arguments"),
        (start(version=3), 1, "needs version 3, but this worker has 2"),
        ({**start(), "step": {"versions": {order.kind: 3}}}, 1, "needs version 3"),
        ({**start(), "payload": '{"version":3,"args":[1]}'}, 1, "needs version 3"),
        (blocked('{"version":2,"args":[1],"pass":"result"}'), 0, "1 compatible"),
        (blocked('{"version":3,"args":[1],"pass":"result"}'), 1, "needs version 3"),
        (blocked('{"args":["x"],"pass":"result"}'), 1, "argument 'count'"),
        (blocked('{"args":[1,2],"pass":"result"}'), 1, "invalid arguments"),
        (blocked('{"args":["x"]}'), 1, "argument 'number'"),
        (rejection(404, "task id was purged"), 0, "1 skipped"),
        (rejection(404, "<h1>Not Found</h1>"), 2, "Not Found"),
        (rejection(409, "workflow id is finishing"), 0, "1 skipped"),
        (rejection(409, "upgrade the leader"), 2, "upgrade the leader"),
        (rejection(404, "path not found"), 2, "requires taskd 0.6"),
        (rejection(403, "denied"), 2, "1 unreadable"),
    ],
)
def test_verdicts(check: Check, replay: object, code: int, text: str) -> None:
    actual, output = check(replay)
    assert text in output
    assert actual == code


@pytest.mark.parametrize(("kind", "code"), [("checked.removed", 1), (act.kind, 1), ("checked2.order", 0)])
def test_undefined_workflows_count_only_in_the_namespace(check: Check, kind: str, code: int) -> None:
    assert check(None, kind)[0] == code


def test_an_incomplete_check_has_no_verdict(check: Check) -> None:
    assert check(start(), warnings=["some tasks are missing"])[0] == 2
    assert main(["check", "absent_module:app"]) == 2


def test_an_app_without_open_workflows_is_reported(check: Check) -> None:
    code, output = check(None, "shop.orders.place")
    assert code == 0
    assert "no open workflow with the kind prefix 'checked.'; other open workflows have 'shop.'\n" in output
    assert check(None, next=None)[1].endswith("prefix 'checked.'\n")
    assert "no open workflow" not in check(start())[1]


def test_only_the_first_denial_is_explained(check: Check) -> None:
    task = {"id": "id", "state": "running", "spec": {"kind": order.kind}}
    _, output = check(rejection(403, "denied"), tasks=[task])
    assert (output.count("cannot read id"), output.count("denied")) == (2, 1)


def test_an_endless_replay_ends_the_check() -> None:
    program = f"""
import sys
sys.path = {sys.path}
from taskd_worker import App
from taskd_worker._worker import check
app = App("checked")
@app.workflow
def order(flow, number):
    while True: pass
check._REPLAY_SECONDS = 0.1
check._Check._start_of = lambda *_: {start()}
check._Check(app)._check("id", order.kind, "running")
"""
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert result.stderr == "taskd-worker: the replay of id checked.order did not finish within one minute\n"
    assert result.returncode == 2
