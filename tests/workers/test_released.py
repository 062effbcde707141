"""Applications, SDKs and stored tasks of earlier releases keep working. See tests/released/README.md."""

import contextlib
import functools
import json
import os
import re
import shutil
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from harness.cluster import Node, single_node
from harness.processes import Process, poll, run
from harness.sdks import CLIENTS, SDKS, Project, previous_release, releases_with, unpack

pytestmark = pytest.mark.usefixtures("npm_package")

APPLICATIONS = {"python": "shop.py", "typescript": "shop.mjs"}
CARTS = {"python": "carts.py", "typescript": "carts.mjs"}
CHATS = {"python": "chats.py", "typescript": "chats.mjs"}
LOADER = "taskd_worker.celery:Loader"

Clients = Callable[[str, Path], Path]

# Celery's results and records are finished tasks, which would have expired since the release.
LONG_RETENTION = {
    f"tasks.{key}": "100years"
    for key in ("retention_age", "failed_retention_age", "state_retention_age", "idempotency_retention")
}


def is_changed(file: str, release: Path, offset: int) -> bool:
    """Returns true unless the release at `offset` from this one has the same file."""
    other = release.with_name(str(int(release.name) + offset)) / file
    return not other.exists() or other.read_bytes() != (release / file).read_bytes()


def cases(file: str, runs_in_ci: Callable[[str, Path, str], bool]) -> list[object]:
    """Returns each release that has the file with both versions of the SDK. Cases outside CI are long."""
    return [
        pytest.param(
            release,
            version,
            id=f"{version}-{release.name}",
            marks=() if runs_in_ci(file, release, version) else pytest.mark.long,
        )
        for version in ("released", "current")
        for release in releases_with(file)
    ]


def is_distinct_application(file: str, release: Path, version: str) -> bool:
    """Selects the first SDK that ran an application, the previous SDK, and the current SDK once."""
    if version == "current":
        return is_changed(file, release, +1)
    return is_changed(file, release, -1) or int(release.name) == previous_release()


def is_distinct_data(file: str, release: Path, version: str) -> bool:
    """Selects the first SDK that ran an application, and the current SDK on the data of every release."""
    return version == "current" or is_changed(file, release, -1)


@functools.cache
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


def start_on_data(
    stack: contextlib.ExitStack, taskd: Path, release: Path, directory: Path, **overrides: str
) -> Node:
    data = unpack(release / "data.tar.gz", directory) / "data"
    settings = {"node.data_dir": str(data), "access.open": True, "coordination.session_timeout": "20s"}
    return stack.enter_context(contextlib.closing(single_node(taskd, directory, settings | overrides)))


def install(stack: contextlib.ExitStack, release: Path, directory: Path, clients: Path) -> Project:
    """Returns a project with the release's applications and their SQLite outbox."""
    project = Project(stack, directory, clients)
    for pattern in ("shop.*", "carts.*", "chats.*", "answered", "counted", "proj.py", "feed.py"):
        for file in release.glob(pattern):
            shutil.copy(file, project.directory)
    return project


@pytest.fixture(scope="module")
def clients_of(tmp_path_factory: pytest.TempPathFactory) -> Clients:
    """Returns the SDKs of a version. Each release is unpacked once, so that Python compiles it once."""

    @functools.cache
    def find(version: str, release: Path) -> Path:
        if version == "current":
            return CLIENTS
        return unpack(release / "sdks.tar.gz", tmp_path_factory.mktemp("sdks"))

    return find


def result(node: Node, task: str) -> object:
    request = {"ids": [task], "wait_ms": 1000}
    (outcome,) = poll(f"the result of {task}", lambda: node.post("/v1/tasks/wait", request)["tasks"])
    assert outcome["state"] == "succeeded", outcome
    return json.loads(outcome["result"])


def check_queued_tasks(node: Node) -> None:
    """Waits for the task and the run that the release's data has queued for a worker of `shop`."""
    for name, expected in {"for-worker": "kept", "unfinished-run": {"charge": 7}}.items():
        assert result(node, node.get(f"/v1/tasks?name={name}")["tasks"][0]["id"]) == expected


@pytest.mark.parametrize("release", releases_with("sdks.tar.gz"), ids=os.path.basename)
@pytest.mark.parametrize("sdk", SDKS)
def test_public_names_remain(clients_of: Clients, release: Path, sdk: str) -> None:
    released = public_names(sdk, clients_of("released", release))
    assert {"App.task", "Handle.id", "Context.attempt", "--concurrency"} <= released
    assert released - public_names(sdk, CLIENTS) == set()


@pytest.mark.parametrize(("release", "worker"), cases("shop.py", is_distinct_application))
@pytest.mark.parametrize("sdk", SDKS)
def test_application_works_with_either_sdk(
    stack: contextlib.ExitStack,
    tmp_path: Path,
    taskd: Path,
    clients_of: Clients,
    release: Path,
    sdk: str,
    worker: str,
) -> None:
    """The current daemon starts on the release's data, in which a task and a run wait for a worker."""
    node = start_on_data(stack, taskd, release, tmp_path)
    versions = {version: clients_of(version, release) for version in ("released", "current")}
    projects = {name: install(stack, release, tmp_path / name, clients) for name, clients in versions.items()}
    projects[worker].worker(sdk, "shop", node.url, "--processes", "1", module="shop")

    check_queued_tasks(node)
    node.cli("cluster", "finish-upgrade")
    for project in projects.values():
        # The worker relays the outbox in its own directory.
        assert project.script(APPLICATIONS[sdk], node.url, projects[worker].directory) == "all as it was\n"


@pytest.mark.parametrize("release", releases_with("waiting.json"), ids=os.path.basename)
@pytest.mark.parametrize("sdk", SDKS)
def test_waiting_work_finishes_with_the_current_sdk(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, release: Path, sdk: str
) -> None:
    """The release's SDK began a workflow, and its Python SDK added a row to an SQLite outbox."""
    waiting = json.loads((release / "waiting.json").read_text())
    node = start_on_data(stack, taskd, release, tmp_path)
    project = install(stack, release, tmp_path, CLIENTS)
    project.worker(sdk, "shop", node.url, "--processes", "1", module="shop")

    check_queued_tasks(node)
    node.cli("task", "signal", waiting[sdk], "delivered", "--value", '"post"')
    assert result(node, waiting[sdk]) == "charged 700, tea 7, cup 7, post 7"
    # The replay repeated no step, and the cleanup that the release had registered ran.
    assert (project.directory / "actions").read_text() == "post 7\nreleased 7\n"
    if sdk == "python":
        assert result(node, waiting["outbox"]) == "relayed"


@pytest.mark.parametrize(("release", "version"), cases("carts.py", is_distinct_data))
@pytest.mark.parametrize("sdk", SDKS)
def test_restarted_workflow_receives_its_stored_messages(
    stack: contextlib.ExitStack,
    tmp_path: Path,
    taskd: Path,
    clients_of: Clients,
    release: Path,
    sdk: str,
    version: str,
) -> None:
    cart = json.loads((release / "waiting.json").read_text())["carts"][sdk]
    node = start_on_data(stack, taskd, release, tmp_path)
    project = install(stack, release, tmp_path, clients_of(version, release))
    project.worker(sdk, "carts", node.url, "--processes", "1", module="carts")

    assert project.script(CARTS[sdk], node.url, CART=cart) == "all as it was\n"
    # The replay repeated no child workflow.
    assert (project.directory / "reserved").read_text() == "jug\n"

    node.cli("cluster", "finish-upgrade")
    cart = project.script(CARTS[sdk], node.url).strip()
    assert project.script(CARTS[sdk], node.url, CART=cart) == "all as it was\n"


@pytest.mark.parametrize(("release", "version"), cases("proj.py", is_distinct_data))
def test_celery_reads_its_records_and_finishes_its_canvases(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, clients_of: Clients, release: Path, version: str
) -> None:
    waiting = json.loads((release / "waiting.json").read_text())
    node = start_on_data(stack, taskd, release, tmp_path, **LONG_RETENTION)
    clients = clients_of(version, release)
    project = install(stack, release, tmp_path, clients)
    # This tick uses the stored schedule, which a worker could replace.
    node.cli("schedule", "trigger", waiting["beat"])
    flags = ["--celery", "proj", "--concurrency", "1", "--queue", "celery", "--queue", "later"]
    worker = Process(
        [sys.executable, "-m", "taskd_worker", "run", *flags],
        project.directory / "worker.log",
        env={"TASKD_URL": node.url, "PYTHONPATH": str(clients / "python/src")},
    )
    stack.callback(worker.close)

    assert project.script("proj.py", node.url, IDS=json.dumps(waiting["celery"])) == "all as it was\n"
    doubled = project.directory / "doubled"
    worker.until("the tick has run", lambda: "50" in doubled.read_text().split())
    # Neither a finished task nor the revoked one ran.
    assert sorted(map(int, doubled.read_text().split())) == [6, 10, 14, 28, 50]


@pytest.mark.parametrize(("release", "version"), cases("chats.py", is_distinct_data))
@pytest.mark.parametrize("sdk", SDKS)
def test_chat_keeps_its_business_key_and_starts_its_successor(
    stack: contextlib.ExitStack,
    tmp_path: Path,
    taskd: Path,
    clients_of: Clients,
    release: Path,
    sdk: str,
    version: str,
) -> None:
    """The program also verifies that the replay repeats no step whose argument was discarded."""
    chat = json.loads((release / "waiting.json").read_text())["chats"][sdk]
    node = start_on_data(stack, taskd, release, tmp_path)
    project = install(stack, release, tmp_path, clients_of(version, release))
    project.worker(sdk, "chats", node.url, "--processes", "1", module="chats")

    assert project.script(CHATS[sdk], node.url, args=[chat]) == "all as it was\n"


@pytest.mark.parametrize(("release", "version"), cases("feed.py", is_distinct_data))
def test_celery_queue_keeps_its_order(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, clients_of: Clients, release: Path, version: str
) -> None:
    last = json.loads((release / "waiting.json").read_text())["feed"]
    node = start_on_data(stack, taskd, release, tmp_path)
    clients = clients_of(version, release)
    project = install(stack, release, tmp_path, clients)
    flags = ["--celery", "feed", "--queue", "later", "--concurrency", "1"]
    worker = Process(
        [sys.executable, "-m", "taskd_worker", "run", *flags],
        project.directory / "worker.log",
        env={"TASKD_URL": node.url, "PYTHONPATH": str(clients / "python/src"), "CELERY_LOADER": LOADER},
    )
    stack.callback(worker.close)

    assert project.script("feed.py", node.url, args=[last], CELERY_LOADER=LOADER) == "all as it was\n"
