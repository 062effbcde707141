"""Applications, SDKs and stored tasks of earlier releases keep working. See tests/released/README.md."""

import contextlib
import json
import os
import re
import shutil
import sys
from pathlib import Path

import pytest
from harness.cluster import Node, single_node
from harness.processes import poll, run
from harness.sdks import CLIENTS, SDKS, Project, releases_with, unpack

pytestmark = [
    pytest.mark.usefixtures("npm_package"),
    pytest.mark.parametrize("sdk", SDKS),
]

APPLICATIONS = {"python": "shop.py", "typescript": "shop.mjs"}


def public_names(sdk: str, clients: Path) -> set[str]:
    """Returns the names of an SDK's API and the flags of its worker."""
    scripts, dist = Path(__file__).with_name("names"), clients / "typescript/dist"
    if sdk == "python":
        env = {"PYTHONPATH": str(clients / "python/src")}
        names = run([sys.executable, scripts / "list.py"], env=env)
        usage = run([sys.executable, "-m", "taskd_worker", "run", "--help"], env=env)
    else:
        names = run(["node", scripts / "list.mjs", dist / "index.d.ts"])
        usage = run(["node", dist / "cli.js", "--help"])
    return {*names.splitlines(), *re.findall(r"--[a-z-]+", usage)}


def start_on_data(stack: contextlib.ExitStack, taskd: Path, release: Path, directory: Path) -> Node:
    data = unpack(release / "data.tar.gz", directory) / "data"
    settings = {"node.data_dir": str(data), "access.open": True, "coordination.session_timeout": "20s"}
    return stack.enter_context(contextlib.closing(single_node(taskd, directory, settings)))


def install(stack: contextlib.ExitStack, release: Path, directory: Path, clients: Path) -> Project:
    """Returns a project with the release's applications and their SQLite outbox."""
    project = Project(stack, directory, clients)
    for file in release.glob("shop.*"):
        shutil.copy(file, project.directory)
    return project


def result(node: Node, task: str) -> object:
    request = {"ids": [task], "wait_ms": 1000}
    (outcome,) = poll(f"the result of {task}", lambda: node.post("/v1/tasks/wait", request)["tasks"])
    assert outcome["state"] == "succeeded", outcome
    return json.loads(outcome["result"])


@pytest.mark.parametrize("release", releases_with("sdks.tar.gz"), ids=os.path.basename)
def test_public_names_remain(tmp_path: Path, release: Path, sdk: str) -> None:
    released = public_names(sdk, unpack(release / "sdks.tar.gz", tmp_path))
    assert {"App.task", "Handle.id", "Context.attempt", "--concurrency"} <= released
    assert released - public_names(sdk, CLIENTS) == set()


@pytest.mark.parametrize("release", releases_with("sdks.tar.gz"), ids=os.path.basename)
@pytest.mark.parametrize("worker", ["released", "current"])
def test_application_works_with_either_sdk(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, release: Path, sdk: str, worker: str
) -> None:
    """The current daemon starts on the release's data, in which a task and a run wait for a worker."""
    node = start_on_data(stack, taskd, release, tmp_path)
    versions = {"released": unpack(release / "sdks.tar.gz", tmp_path / "sdks"), "current": CLIENTS}
    projects = {name: install(stack, release, tmp_path / name, clients) for name, clients in versions.items()}
    projects[worker].worker(sdk, "shop", node.url, "--processes", "1", module="shop")

    for name, expected in {"for-worker": "kept", "unfinished-run": {"charge": 7}}.items():
        assert result(node, node.get(f"/v1/tasks?name={name}")["tasks"][0]["id"]) == expected
    node.cli("cluster", "finish-upgrade")
    for project in projects.values():
        # The worker relays the outbox in its own directory.
        assert project.script(APPLICATIONS[sdk], node.url, projects[worker].directory) == "all as it was\n"


@pytest.mark.parametrize("release", releases_with("waiting.json"), ids=os.path.basename)
def test_waiting_work_finishes_with_the_current_sdk(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, release: Path, sdk: str
) -> None:
    """The release's SDK began a workflow, and its Python SDK added a row to an SQLite outbox."""
    waiting = json.loads((release / "waiting.json").read_text())
    node = start_on_data(stack, taskd, release, tmp_path)
    project = install(stack, release, tmp_path, CLIENTS)
    project.worker(sdk, "shop", node.url, "--processes", "1", module="shop")

    node.cli("task", "signal", waiting[sdk], "delivered", "--value", '"post"')
    assert result(node, waiting[sdk]) == "charged 700, tea 7, cup 7, post 7"
    # The replay repeated no step, and the cleanup that the release had registered ran.
    assert (project.directory / "actions").read_text() == "post 7\nreleased 7\n"
    if sdk == "python":
        assert result(node, waiting["outbox"]) == "relayed"
