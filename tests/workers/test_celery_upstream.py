"""Celery's own integration tests for tasks and canvas, on Redis and on taskd, with several releases.

The option `-k 5.4.0` selects one release.
"""

import contextlib
import os
from pathlib import Path
from xml.etree import ElementTree

import pytest
from harness.cluster import single_node
from harness.installation import source_package, start_redis, virtual_env
from harness.processes import Process
from harness.sdks import CLIENTS

pytestmark = [pytest.mark.long, pytest.mark.parametrize("version", ["5.4.0", "5.6.3", "5.7.0"])]

SUITES = Path(__file__).parent
FILES = ["t/integration/test_tasks.py", "t/integration/test_canvas.py"]
PYTEST = ["pytest==9.1.1", "pytest-rerunfailures==16.7", "pytest-timeout==2.4.0"]
PACKAGES = ["django", "pydantic", "redis", *PYTEST]
# The tests mostly wait, so the parts run concurrently, each with its own servers.
SHARDS = 4
RUN_S = 3000
PASSED_SHARE_MIN = 0.95


def python_with(version: str) -> Path:
    return virtual_env(f"celery-{version}", f"celery=={version}", *PACKAGES)


def start_servers(
    stack: contextlib.ExitStack, directory: Path, shard: int, taskd: Path | None
) -> dict[str, str]:
    """Returns the environment for one part of the tests, which run on Redis unless `taskd` is given."""
    directory.mkdir()
    port = start_redis(stack, directory)
    env = {
        "PYTHONPATH": os.pathsep.join([str(SUITES / "frameworks"), str(CLIENTS / "python/src")]),
        "REDIS_HOST": "127.0.0.1",
        "REDIS_PORT": str(port),
        "SUITE_DIRECTORY": str(directory),
        "SUITE_SHARD": f"{shard}/{SHARDS}",
        "TEST_BROKER": f"redis://127.0.0.1:{port}",
        "TEST_BACKEND": f"redis://127.0.0.1:{port}",
    }
    if taskd:
        node = single_node(taskd, directory, {"coordination.session_timeout": "20s", "archive.url": ""})
        stack.callback(node.close)
        env["TASKD_URL"] = node.url
    return env


def start_tests(stack: contextlib.ExitStack, version: str, env: dict[str, str]) -> Process:
    python, directory = python_with(version), Path(env["SUITE_DIRECTORY"])
    options = [
        "-v",
        "--tb=short",
        "--assert=plain",
        "-p",
        "celery_suite",
        "-p",
        "no:cacheprovider",
        "--force-reruns=1",
        "--timeout=120",
    ]
    command = [str(python), "-m", "pytest", *options, f"--junit-xml={directory / 'report.xml'}", *FILES]
    source = source_package(python, "celery", version)
    process = Process(command, directory / "pytest.log", cwd=source, env=env, group=True)
    stack.callback(process.close)
    return process


def passed(processes: list[Process]) -> set[str]:
    outcomes = {}
    for process in processes:
        assert process.child.wait(RUN_S) in (0, 1), process.output()[-4000:]
        # The last entry of a test that ran twice has its outcome.
        for case in ElementTree.parse(process.log.with_name("report.xml")).iter("testcase"):
            name = f"{case.get('classname')}::{case.get('name')}"
            outcomes[name] = not any(child.tag in ("failure", "error", "skipped") for child in case)
    return {name for name, has_passed in outcomes.items() if has_passed}


def test_celerys_tests_pass_on_taskd_as_on_redis(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, version: str
) -> None:
    environments = [
        start_servers(stack, tmp_path / f"{name}-{shard}", shard, binary)
        for name, binary in (("redis", None), ("taskd", taskd))
        for shard in range(SHARDS)
    ]
    processes = [start_tests(stack, version, env) for env in environments]
    on_redis, on_taskd = passed(processes[:SHARDS]), passed(processes[SHARDS:])
    on_both = on_redis & on_taskd
    print(f"\nCelery {version}: {len(on_both)} of the {len(on_redis)} tests that pass on Redis pass on taskd")
    print(*sorted(on_redis - on_taskd), f"logs in {tmp_path}", sep="\n")
    assert len(on_redis) > (150 if version == "5.4.0" else 200)
    assert len(on_both) >= PASSED_SHARE_MIN * len(on_redis)


def test_the_short_suite_passes(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, version: str
) -> None:
    command = [str(python_with(version)), "-m", "pytest", "-q", "-m", "", "test_celery.py"]
    process = Process(command, tmp_path / "pytest.log", cwd=SUITES, env={"TASKD_BIN": str(taskd)}, group=True)
    stack.callback(process.close)
    process.finish(RUN_S)
