"""Options and required programs of the worker suites."""

import contextlib
import os
import platform
import random
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import NoReturn

import pytest
from harness import sampling
from harness.cluster import ZOOKEEPER_JAR, Node, single_node
from harness.processes import find_program
from harness.sdks import NPM_PACKAGE, SDKS
from harness.workflows import Site, open_sites

pytest.register_assert_rewrite("conformance")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--sample", action="store_true", help="run most scenarios with only one SDK")
    parser.addoption("--tasks", type=int, default=10_000, help="number of tasks in the long fault test")
    parser.addoption("--workflows", type=int, default=1_000, help="size of the long workflow test")
    parser.addoption("--items", type=int, default=5_000, help="size of a batch in the long workflow test")
    parser.addoption("--burst", type=int, default=450, help="number of workflows in the burst test")
    parser.addoption("--pages", type=int, default=200, help="size of a document in the pipeline test")
    parser.addoption("--programs", type=int, default=200, help="size of the long property test")
    parser.addoption("--seed", type=int, help="seed of the randomized tests (default: random)")
    parser.addoption("--sessions", type=int, default=1_000, help="number of workers in the scale test")
    parser.addoption("--backlog", type=int, default=100_000, help="number of tasks in the fairness test")
    parser.addoption("--log-mib", type=int, help="log budget under overload (default: the node's)")
    parser.addoption("--transactions", type=int, default=20_000, help="size of the outbox's fault test")
    parser.addoption("--rounds", type=int, default=20, help="size of the outbox's differential test")
    parser.addoption("--future-rows", type=int, default=10_000_000, help="size of the outbox's latency test")
    parser.addoption("--due-rows", type=int, default=1_000_000, help="size of the outbox's backlog test")
    parser.addoption("--outage", type=int, default=600, help="seconds of failures in the overload test")


def pytest_configure() -> None:
    # Fixtures then stop their processes.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


# The sample must not depend on the tests that `-k` selects.
@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.getoption("--sample"):
        omitted = sampling.omitted(items)
        config.hook.pytest_deselected(items=list(omitted))
        items[:] = [item for item in items if item not in omitted]


def missing(reason: str) -> NoReturn:
    if os.environ.get("TASKD_REQUIRE_ALL") == "1":
        pytest.fail(reason)
    pytest.skip(reason)


def provided(variable: str) -> Path:
    """Returns a path that `cargo xtask test` passes if it has found or installed the tool."""
    tool = variable.removeprefix("TASKD_").lower()
    reason = f"{'taskd' if tool == 'bin' else tool} is not installed ({variable} is not set)"
    return Path(os.environ.get(variable) or missing(reason)).absolute()


def released_binary(release: int) -> Path:
    """Returns the daemon of an earlier release, which `cargo xtask test` passes if it is available."""
    if platform.machine() != "x86_64":
        pytest.skip("the released binaries are for x86-64")
    reason = f"the binary of release {release} is missing; `cargo xtask released` reports why"
    return Path(os.environ.get(f"TASKD_RELEASE_{release}") or missing(reason))


@pytest.fixture(scope="session")
def taskd() -> Path:
    return provided("TASKD_BIN")


@pytest.fixture(scope="session")
def rust_worker() -> Path:
    return provided("TASKD_SUITE_WORKER")


@pytest.fixture(scope="session")
def xtask() -> Path:
    return provided("TASKD_XTASK")


@pytest.fixture(scope="session")
def haproxy() -> Path:
    return find_program("TASKD_HAPROXY", "haproxy") or missing("HAProxy is not installed")


@pytest.fixture(scope="session")
def zookeeper() -> Path:
    return ZOOKEEPER_JAR if ZOOKEEPER_JAR.exists() else missing("ZooKeeper is not installed")


@pytest.fixture(scope="session")
def npm_package() -> Path:
    if not shutil.which("node") or not (NPM_PACKAGE / "dist/cli.js").exists():
        missing("Node.js is not installed, or clients/typescript is not built")
    return NPM_PACKAGE


@pytest.fixture
def stack() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as opened:
        yield opened


@pytest.fixture
def seed(request: pytest.FixtureRequest, tmp_path: Path) -> int:
    chosen: int = request.config.getoption("--seed") or random.randrange(1, 10**6)
    print(f"seed {chosen}; logs and records in {tmp_path}")
    return chosen


@pytest.fixture(scope="session")
def workflow_node(tmp_path_factory: pytest.TempPathFactory, taskd: Path, npm_package: Path) -> Iterator[Node]:
    """A single node without access rules, which tests of workflows share."""
    settings = {"coordination.session_timeout": "20s"}
    with contextlib.closing(single_node(taskd, tmp_path_factory.mktemp("node"), settings)) as node:
        yield node
        # The tests would report only refused connections, and later runs delete the log.
        code = node.process.child.poll()
        assert code is None, f"the shared node has exited with {code}:\n{node.process.output()[-8000:]}"


@pytest.fixture(scope="session")
def conversations(
    tmp_path_factory: pytest.TempPathFactory, taskd: Path, npm_package: Path
) -> Iterator[dict[str, Site]]:
    """The sites of `apps/conversations.py` and its counterpart, by SDK."""
    with contextlib.ExitStack() as stack:
        yield open_sites(stack, taskd, tmp_path_factory.mktemp("conversations"), "conversations", SDKS)
