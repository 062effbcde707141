"""Workflows with the features for operators: snapshots, the archive and failure hooks."""

import contextlib
import gzip
import json
import secrets
import signal
from pathlib import Path

import pytest
from harness.cluster import Node, Settings, single_node
from harness.marks import read_marks
from harness.processes import poll, run
from harness.sdks import SDKS, Client, ClientError, Project, Worker

APP = "flows"


class Machine:
    """A single node with a client."""

    def __init__(self, stack: contextlib.ExitStack, taskd: Path, directory: Path, settings: Settings) -> None:
        self.node: Node = single_node(taskd, directory, {"coordination.session_timeout": "20s", **settings})
        stack.callback(self.node.close)
        self.project = Project(stack, directory)
        self.client = Client(self.project.client("python", self.node.url), APP, "workflows")

    def worker(self) -> Worker:
        return self.project.worker("python", APP, self.node.url, module="workflows")

    def marks(self, tag: str) -> list[str]:
        return sorted(mark.name for mark in read_marks(self.project.directory)[tag])


def test_a_restored_snapshot_continues_workflows_with_their_signals(
    stack: contextlib.ExitStack, taskd: Path, tmp_path: Path
) -> None:
    machine = Machine(stack, taskd, tmp_path, {})
    node, client, worker = machine.node, machine.client, machine.worker()
    waiting = client.submit("order", "waiting")
    poll("the wait", lambda: "delivered" in json.dumps(node.get(f"/v1/tasks/{waiting}/why")))
    worker.process.signal(signal.SIGTERM)
    assert worker.process.wait() == 0
    early = client.submit("order", "early")
    client.signal(early, "delivered", "before")

    snapshot, config = tmp_path / "snapshot", tmp_path / "n1.toml"
    assert node.stop(signal.SIGINT) == 0
    run([taskd, "snapshot", "save", snapshot, "--config", config])
    (tmp_path / "n1").rename(tmp_path / "lost")
    run([taskd, "snapshot", "restore", snapshot, "--config", config])
    node.start()
    node.wait_until_ready()

    machine.worker()
    client.signal(waiting, "delivered", "after")
    results = client.results([waiting, early])
    assert [result["delivery"] for result in results] == ["after", "before"]
    charge = read_marks(machine.project.directory)["waiting"][0]
    assert results[0]["token"] == charge.seen
    for tag in ("waiting", "early"):
        assert machine.marks(tag) == ["charge", "close", "pack-0", "pack-1", "ship"]


def test_a_purged_workflow_keeps_its_result_and_steps_in_the_archive(
    stack: contextlib.ExitStack, taskd: Path, tmp_path: Path
) -> None:
    machine = Machine(
        stack, taskd, tmp_path, {"tasks.retention_age": "1s", "archive.flush_interval": "100ms"}
    )
    node, client = machine.node, machine.client
    machine.worker()
    id = client.submit("order", "tag", "1ms")
    poll("the last step", lambda: "close" in machine.marks("tag"))
    poll("the purge", lambda: not node.get(f"/v1/tasks?kind={APP}.order")["tasks"])

    assert client.result(id)["id"] == id
    steps = {step["step"]["name"]: step["state"] for step in node.get(f"/v1/runs/{id}")["steps"]}
    assert steps.items() >= {"charge": "succeeded", "refund": "succeeded", "close": "succeeded"}.items()
    history = node.get(f"/v1/tasks?history=true&kind={APP}.order")["tasks"]
    assert [task["id"] for task in history] == [id]


@pytest.mark.parametrize("sdk", SDKS)
def test_an_idle_chat_stores_little_more_than_its_messages_and_results(
    stack: contextlib.ExitStack, taskd: Path, npm_package: Path, tmp_path: Path, sdk: str
) -> None:
    machine = Machine(stack, taskd, tmp_path, {"archive.flush_interval": "500ms"})
    node, project = machine.node, machine.project
    client = Client(machine.client.process, APP, "conversations")
    project.worker(sdk, APP, node.url, "--concurrency=1", module=client.module, env={"SUITE_EDITION": "0.6"})

    def log_bytes() -> int:
        return node.get("/v1/status")["log"]["live_bytes"]

    empty = log_bytes()
    document = secrets.token_hex(20_000)
    questions = [secrets.token_hex(250) for _ in range(30)]
    content = len(questions) * (500 + 1500)
    id = client.submit("chat", "tag", document, len(questions))
    for question in questions:
        client.send(id, "questions", question)
    client.get(id, "idle")
    with contextlib.suppress(TimeoutError):
        poll("the log to shrink", lambda: log_bytes() - empty <= 3 * content)
    occupied = log_bytes() - empty
    print(f"{sdk}: {content:,} bytes of messages and results occupy {occupied:,} bytes")
    assert content < occupied <= 3 * content
    *_, first = node.get(f"/v1/tasks?kind={APP}.answer")["tasks"]
    assert first["preview"].startswith(f"tag, [{document[:100]}")

    client.signal(id, "close")
    with pytest.raises(ClientError, match="step export failed"):
        client.result(id)
    (project.directory / "release-tag").touch()
    node.cli("task", "retry", "--force", "--from", "answer-28", id)
    assert client.result(id) is None
    sizes = [mark.seen for mark in read_marks(project.directory)["tag"] if mark.name == "answer"]
    assert sizes == [len(document) + 500 + 2000 * turn for turn in (*range(30), 28, 29)]

    files = tmp_path.glob("n1/archive/*/tasks/*/*.jsonl.gz")
    records = [line for file in files for line in gzip.decompress(file.read_bytes()).decode().splitlines()]
    archived = [line for line in records if json.loads(line)["id"] == first["id"]]
    assert archived and all(document in line and questions[0] in line for line in archived)


def test_the_default_hook_runs_once_for_a_failed_workflow_and_not_for_its_steps(
    stack: contextlib.ExitStack, taskd: Path, tmp_path: Path
) -> None:
    hooks = tmp_path / "hooks"
    hook = f'echo "$FAILED_TASK_ID $FAILED_TASK_REASON" >> {hooks}'
    settings = {"tasks.on_failure": hook, "exec.allow": True}
    machine = Machine(stack, taskd, tmp_path, settings)
    machine.worker()
    assert machine.client.run("guarded", "handled") == "no funds"
    id = machine.client.submit("unlucky", "tag")
    with pytest.raises(ClientError, match="no funds"):
        machine.client.result(id)

    poll("the hook", lambda: hooks.exists() and hooks.read_text().endswith("\n"))
    assert hooks.read_text().startswith(f"{id} ") and "no funds" in hooks.read_text()
    assert len(machine.node.get("/v1/tasks?kind=exec")["tasks"]) == 1
