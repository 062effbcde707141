"""One suite for both SDKs, Python's process pool and the Rust worker, against a real node.

The cases are in `conformance`, and `conformance/exemptions.py` lists those that do not apply to Rust.

The cases mostly wait, so those of one module run concurrently, and each test only reports the outcome of one.
An assignment that never starts also uses an attempt number, so the cases count the calls of a handler.
Each case has its own app name. It either starts its own workers, or uses the shared worker of its runtime.
The app of a Rust worker is always `rust`, so the tasks of a case require a label of its workers instead.
"""

import contextlib
import functools
import os
import pwd
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from conformance import calls, features, isolation, languages, stopping, threads, tolerance
from conformance.exemptions import NOT_FOR_RUST
from conformance.site import CASES, Case, Site
from harness.cluster import Settings, short_fence, single_node
from harness.sdks import (
    SDKS,
    Project,
)

# The node's settings for each module.
SETTINGS: dict[str, Settings] = {
    calls.__name__: {"exec.allow": True, "exec.user": pwd.getpwuid(os.getuid()).pw_name},
    features.__name__: {},
    isolation.__name__: {},
    stopping.__name__: short_fence(stopping.LEASE_S),
    tolerance.__name__: short_fence(tolerance.LEASE_S),
}
# The modules whose cases run together with those of another module, on its node.
HOSTS = {languages.__name__: calls.__name__, threads.__name__: stopping.__name__}

Outcomes = dict[tuple[Case, str], Future[None]]


def module_of(function: Case) -> str:
    return HOSTS.get(function.__module__, function.__module__)


def run_cases(
    taskd: Path, rust_worker: Path, directory: Path, module: str, selected: list[tuple[Case, str]]
) -> Outcomes:
    with ThreadPoolExecutor(len(selected)) as pool, contextlib.ExitStack() as stack:
        node = single_node(taskd, directory, {**SETTINGS[module], "coordination.session_timeout": "20s"})
        stack.callback(node.close)
        project = Project(stack, directory, rust_worker=rust_worker)
        clients = {sdk: project.client(sdk, node.url) for sdk in SDKS}
        if module == calls.__name__:
            calls.prepare(node, project)

        def run(function: Case, runtime: str) -> None:
            site = Site(runtime, f"case{CASES.index((function, runtime))}", node, project, clients)
            with site.stack:
                function(site)

        futures = {each: pool.submit(run, *each) for each in selected}
        pool.shutdown()
        return futures


@pytest.fixture(scope="module")
def outcomes(
    request: pytest.FixtureRequest,
    tmp_path_factory: pytest.TempPathFactory,
    taskd: Path,
    npm_package: Path,
    rust_worker: Path,
) -> Callable[[str], Outcomes]:
    selected: list[tuple[Any, Any]] = [
        (item.callspec.params["function"], item.callspec.params["runtime"])
        for item in request.session.items
        if isinstance(item, pytest.Function) and item.function is test_conformance
    ]

    @functools.cache
    def of_module(module: str) -> Outcomes:
        cases = [each for each in selected if module_of(each[0]) == module]
        return run_cases(taskd, rust_worker, tmp_path_factory.mktemp(module), module, cases)

    return of_module


@pytest.mark.parametrize(("function", "runtime"), CASES)
def test_conformance(outcomes: Callable[[str], Outcomes], function: Case, runtime: str) -> None:
    outcomes(module_of(function))[function, runtime].result()


def test_exemptions_name_existing_cases() -> None:
    assert set(NOT_FOR_RUST) <= {function.__name__ for function, _ in CASES}
