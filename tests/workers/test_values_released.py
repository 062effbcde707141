"""Workers and clients of release 0.6 beside current ones. They keep working, and return no wrong result."""

import contextlib
import json
import shutil
import signal
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest
from conftest import released_binary
from harness.cluster import Node, single_node
from harness.marks import read_marks
from harness.processes import ROOT, Process, is_running, poll, run
from harness.sdks import (
    CLIENTS,
    PROCESS_POOL,
    Client,
    ClientError,
    Project,
    chain,
    pipe,
    sdk_of,
    step,
    unpack,
)
from harness.values import LARGE_KB, SMALL_KB, digest, render

pytestmark = pytest.mark.usefixtures("npm_package")

RELEASE = 6
APP = "documents"
TOO_LARGE = "too large|exceeds the limit"
LARGE = render("large", LARGE_KB)
SMALL = render("small", SMALL_KB)
# The files that a package manager replaces when it installs another version.
INSTALLED = ("python/src", "typescript/dist", "typescript/package.json")


def long(value: str) -> object:
    return pytest.param(value, marks=pytest.mark.long)


@dataclass
class Deployment:
    """The application with one version of the SDKs."""

    node: Node
    clients: Path
    project: Project

    def client(self, sdk: str) -> Client:
        return Client(self.project.client(sdk, self.node.url), APP, "values")

    def worker(self, runtime: str) -> Process:
        env = {"SUITE_EDITION": "0.6"}
        flags = ("--concurrency", "1", *(("--pool", "thread") if runtime == "python" else ()))
        return self.project.worker(runtime, APP, self.node.url, *flags, module="values", env=env).process

    def framework_worker(self, framework: str) -> Process:
        flags = [f"--{framework}", f"values_{framework}", "--concurrency", "1"]
        env = {"TASKD_URL": self.node.url, "PYTHONPATH": str(self.clients / "python/src")}
        log = self.project.directory / "worker.log"
        worker = Process([sys.executable, "-m", "taskd_worker", "run", *flags], log, env=env)
        self.project.stack.callback(worker.close)
        return worker

    def call(self, framework: str, *args: object) -> str:
        return self.project.script(f"values_{framework}.py", self.node.url, args=list(map(str, args))).strip()


@pytest.fixture
def node(stack: contextlib.ExitStack, tmp_path: Path, taskd: Path) -> Node:
    settings = {"coordination.session_timeout": "20s"}
    return stack.enter_context(contextlib.closing(single_node(taskd, tmp_path, settings)))


@pytest.fixture(scope="module")
def released_sdks(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpack(ROOT / f"tests/released/{RELEASE}/sdks.tar.gz", tmp_path_factory.mktemp("sdks"))


@pytest.fixture
def old(stack: contextlib.ExitStack, tmp_path: Path, node: Node, released_sdks: Path) -> Deployment:
    return Deployment(node, released_sdks, Project(stack, tmp_path / "old", released_sdks))


@pytest.fixture
def new(stack: contextlib.ExitStack, tmp_path: Path, node: Node) -> Deployment:
    return Deployment(node, CLIENTS, Project(stack, tmp_path / "new"))


def attempt_count(node: Node, task: str) -> int:
    return int(node.get(f"/v1/tasks/{task}")["attempt_count"])


@pytest.mark.parametrize("sdk", ["python", long("typescript")])
def test_released_sdk_runs_small_tasks_and_never_sees_a_large_value(
    node: Node, old: Deployment, new: Deployment, sdk: str
) -> None:
    old_client, new_client = old.client(sdk), new.client(sdk)

    # A current worker stores two large results, which a dependent and a waiting workflow need.
    worker = new.worker(sdk)
    workflow = new_client.submit("handover", "waiting", LARGE_KB)
    node.process.until(
        "the workflow waits", lambda: "continue" in json.dumps(node.get(f"/v1/tasks/{workflow}/why"))
    )
    rendered = new_client.submit("render", "", "large", LARGE_KB)
    assert digest(new_client.result(rendered)) == digest(LARGE)
    worker.signal(signal.SIGTERM)
    worker.finish()
    payload = json.dumps({"args": [], "pass": "result"})
    task = {"kind": f"{APP}.digest", "worker": True, "payload": payload, "after": [rendered]}
    waiting = [node.post("/v1/tasks", task)["id"], new_client.submit("digest", LARGE)]
    new_client.signal(workflow, "continue")

    # The released worker has one slot, and passes over the earlier tasks of the same kinds.
    old.worker(sdk)
    for client in (old_client, new_client):
        assert client.run("digest", SMALL) == digest(SMALL)
    small = old_client.submit("handover", "small", SMALL_KB)
    old_client.signal(small, "continue")
    assert old_client.result(small) == digest(SMALL)
    assert [attempt_count(node, task) for task in waiting] == [0, 0]
    assert new_client.status(workflow)["state"] == "running"
    assert "large value" in node.get(f"/v1/tasks/{waiting[1]}/why")["reason"]

    with pytest.raises(ClientError, match="ResultExpired"):
        old_client.result(rendered)
    with pytest.raises(ClientError, match="ResultExpired"):
        old_client.results([small, rendered])
    assert old_client.status(rendered)["state"] == "succeeded"
    with pytest.raises(ClientError, match=TOO_LARGE):
        old_client.submit("digest", LARGE)

    new.worker(sdk)
    assert old_client.results([*waiting, workflow]) == [digest(LARGE)] * 2 + [
        digest(render("waiting", LARGE_KB))
    ]


@pytest.mark.long
@pytest.mark.parametrize("framework", ["celery", "django"])
def test_released_integration_never_returns_a_wrong_result(
    node: Node, old: Deployment, new: Deployment, framework: str
) -> None:
    worker = new.framework_worker(framework)
    large_result = new.call(framework, "submit", 1000, 300)
    assert new.call(framework, "result", large_result) == "300000 300000"
    worker.signal(signal.SIGTERM)
    worker.finish()

    old.framework_worker(framework)
    large_argument = new.call(framework, "submit", 300_000, 1)
    for deployment in (old, new):
        assert (
            deployment.call(framework, "result", deployment.call(framework, "submit", 1000, 2)) == "2000 2000"
        )
    assert attempt_count(node, large_argument.replace("-", "")) == 0

    new.framework_worker(framework)
    assert new.call(framework, "result", large_argument) == "300000 300000"
    for task in (large_argument, large_result):
        with pytest.raises(RuntimeError, match=r"JSONDecodeError|TaskResultDoesNotExist"):
            old.call(framework, "result", task)


@pytest.mark.long
def test_released_cli_lists_large_values_and_prints_no_reference(node: Node, new: Deployment) -> None:
    def cli(*args: str) -> str:
        return run([released_binary(RELEASE), *args], env={"TASKD_ADDR": node.address})

    new.worker("python")
    client = new.client("python")
    task = client.submit("append", LARGE, "!")
    client.result(task)
    assert task[:8] in cli("task", "list")
    assert cli("task", "why", task).startswith("succeeded")
    assert "n1" in cli("cluster", "status")

    def submit_and_wait(name: str, *args: object) -> str:
        payload = json.dumps({"args": args})
        return cli("task", "submit", "--worker", "--kind", f"{APP}.{name}", "--payload", payload, "--wait")

    assert json.loads(submit_and_wait("digest", "small")) == digest("small")
    with pytest.raises(RuntimeError, match=r"requires a client of release 0\.7"):
        submit_and_wait("render", "", "large", LARGE_KB)


def install(source: Path, target: Path) -> None:
    shutil.rmtree(target, ignore_errors=True)
    for name in INSTALLED:
        (target / name).parent.mkdir(parents=True, exist_ok=True)
        (shutil.copytree if (source / name).is_dir() else shutil.copy)(source / name, target / name)


@pytest.mark.parametrize("runtime", ["python", long("typescript"), long(PROCESS_POOL)])
def test_reload_upgrades_the_sdk_and_rolls_it_back(
    stack: contextlib.ExitStack,
    tmp_path: Path,
    node: Node,
    released_sdks: Path,
    new: Deployment,
    runtime: str,
) -> None:
    """The supervisor remains that of the release, so the worker never accepts large values."""
    installed = tmp_path / "installed"
    install(released_sdks, installed)
    deployment = Deployment(node, installed, Project(stack, tmp_path / "reloaded", installed))
    worker = deployment.worker(runtime)
    client = new.client(sdk_of(runtime))
    stages = [released_sdks, CLIENTS, released_sdks]
    versions = [json.loads((source / "typescript/package.json").read_text())["version"] for source in stages]
    assert versions[0] != versions[1]
    workflow, large = client.submit("staged", "tag", len(stages)), client.submit("digest", LARGE)

    def finished_stages() -> list[str]:
        return [mark.name for mark in read_marks(deployment.project.directory)["tag"]]

    for number, source in enumerate(stages):
        if number > 0:
            _, pid = client.run("sdk")
            install(source, installed)
            worker.signal(signal.SIGHUP)
            worker.until("the old process exits", lambda pid=pid: not is_running(pid))
        with pytest.raises(ClientError, match=TOO_LARGE):
            client.run("render", "", "large", LARGE_KB)
        assert client.result(client.submit_plan(chain(step("append", SMALL, ""), pipe("digest")))) == digest(
            SMALL
        )
        client.signal(workflow, f"stage-{number}")
        poll(f"the end of stage {number}", lambda number=number: f"done-{number}" in finished_stages())

    assert client.result(workflow) == [[version, version] for version in versions]
    assert finished_stages() == ["done-0", "done-1", "done-2"]
    assert attempt_count(node, large) == 0
