"""Generated workflows have the model's results in test mode and on a node, with and without the cache."""

import contextlib
import json
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest
from harness.cluster import Node
from harness.processes import DEADLINE_S
from harness.programs import generate
from harness.proxy import Proxy
from harness.sdks import SDKS, Project

WORKER_ENVIRONMENTS = {"cached": {}, "uncached": {"TASKD_WORKFLOW_CACHE_BYTES": "0"}}


def check(project: Project, node: Node, sdk: str, seed: int, count: int) -> None:
    """Runs the programs with the seeds from `seed`, so `--seed` with a program's seed repeats it first."""
    programs = [generate(seed + number) for number in range(count)]
    (project.directory / "programs.json").write_text(json.dumps(programs))
    # The number of responses with a partial history, by variant.
    partial: Counter[str] = Counter()

    def counter(variant: str) -> Callable[[bytes], bytes]:
        def observe(body: bytes) -> bytes:
            partial[variant] += b'"base":' in body
            return body

        return observe

    for variant, env in WORKER_ENVIRONMENTS.items():
        proxy = project.stack.enter_context(contextlib.closing(Proxy(node.port)))
        proxy.rewrite = counter(variant)
        project.worker(
            sdk, f"{sdk}.{variant}", proxy.url, "--concurrency", "3", module="interpreter", env=env
        )
    modes = {"eager": "eager", "lazy": "lazy", **dict.fromkeys(WORKER_ENVIRONMENTS, "node")}
    players = {
        variant: project.program(sdk, "player", node.url, f"{sdk}.{variant}", mode)
        for variant, mode in modes.items()
    }
    for variant, player in players.items():
        player.finish(2 * DEADLINE_S + 2 * count)
        results = json.loads((project.directory / f"{sdk}.{variant}.json").read_text())
        for program, result in zip(programs, results, strict=True):
            assert result == program["expected"], f"{variant}: {json.dumps(program)}"
    assert partial["cached"] > 0 == partial["uncached"]
    operations = sum(len(program["operations"]) for program in programs)
    print(f"{sdk}: {count} programs with {operations:,} operations had the same results in 4 variants")


@pytest.fixture
def project(stack: contextlib.ExitStack, tmp_path: Path) -> Project:
    return Project(stack, tmp_path)


@pytest.mark.parametrize("sdk", SDKS)
def test_a_few_programs(project: Project, workflow_node: Node, sdk: str, seed: int) -> None:
    check(project, workflow_node, sdk, seed, 3)


@pytest.mark.long
@pytest.mark.parametrize("sdk", SDKS)
def test_many_programs(
    request: pytest.FixtureRequest, project: Project, workflow_node: Node, sdk: str, seed: int
) -> None:
    check(project, workflow_node, sdk, seed, request.config.getoption("--programs"))
