"""Applications, SDKs and stored tasks of earlier releases keep working. See tests/released/README.md."""

import contextlib
import json
import re
import shutil
import sys
from pathlib import Path

import pytest
from harness.cluster import single_node
from harness.processes import poll, run
from harness.sdks import CLIENTS, RELEASES, SDKS, Project, unpack

pytestmark = [
    pytest.mark.usefixtures("npm_package"),
    pytest.mark.parametrize("release", RELEASES, ids=lambda release: release.name),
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


def test_public_names_remain(tmp_path: Path, release: Path, sdk: str) -> None:
    released = public_names(sdk, unpack(release / "sdks.tar.gz", tmp_path))
    assert {"App.task", "Handle.id", "Context.attempt", "--concurrency"} <= released
    assert released - public_names(sdk, CLIENTS) == set()


@pytest.mark.parametrize("worker", ["released", "current"])
def test_application_works_with_either_sdk(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, release: Path, sdk: str, worker: str
) -> None:
    """The current daemon starts on the release's data, in which a task and a run wait for a worker."""
    data = unpack(release / "data.tar.gz", tmp_path) / "data"
    settings = {"node.data_dir": str(data), "access.open": True, "coordination.session_timeout": "20s"}
    node = single_node(taskd, tmp_path, settings)
    stack.callback(node.close)
    versions = {"released": unpack(release / "sdks.tar.gz", tmp_path / "sdks"), "current": CLIENTS}
    projects = {name: Project(stack, tmp_path / name, clients) for name, clients in versions.items()}
    for project in projects.values():
        shutil.copy(release / APPLICATIONS[sdk], project.directory)
    projects[worker].worker(sdk, "shop", node.url, "--processes", "1", module="shop")

    def result(name: str) -> object:
        request = {"ids": [node.get(f"/v1/tasks?name={name}")["tasks"][0]["id"]], "wait_ms": 1000}
        (outcome,) = poll(name, lambda: node.post("/v1/tasks/wait", request)["tasks"])
        assert outcome["state"] == "succeeded", outcome
        return json.loads(outcome["result"])

    assert result("for-worker") == "kept"
    assert result("unfinished-run") == {"charge": 7}
    node.cli("cluster", "finish-upgrade")
    for project in projects.values():
        assert project.script(APPLICATIONS[sdk], node.url) == "all as it was\n"
