"""Generated workflows have the results of a model, in test mode and on a node.

*Programs* test the order of events, with and without the cache and parked functions. *Lifecycles* test
restarts, children, cleanups and cancellations, with one and with two versions of workers. The second version
parks its functions. `clients/python/tests/test_parking_properties.py` covers concurrent branches.
"""

import contextlib
import json
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest
from harness.cluster import Node
from harness.lifecycles import Expected, Generator, names
from harness.marks import read_marks
from harness.processes import DEADLINE_S
from harness.programs import generate
from harness.proxy import Proxy
from harness.sdks import SDKS, Client, ClientError, Project

# The environment of each worker, by variant. The small cache evicts functions.
WORKER_ENVIRONMENTS: dict[str, list[dict[str, str]]] = {
    "cached": [{}],
    "uncached": [{"TASKD_WORKFLOW_CACHE_BYTES": "0"}],
    "parked": [
        {"SUITE_REJECTED": "0.03"},
        {"SUITE_REJECTED": "0.03", "TASKD_WORKFLOW_CACHE_BYTES": "120000"},
    ],
}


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

    for variant, environments in WORKER_ENVIRONMENTS.items():
        proxy = project.stack.enter_context(contextlib.closing(Proxy(node.port)))
        proxy.rewrite = counter(variant)
        for env in environments:
            app = f"{sdk}.{variant}"
            project.worker(sdk, app, proxy.url, "--concurrency", "3", module="interpreter", env=env)
    modes = {"eager": "eager", "lazy": "lazy", "never-parked": "lazy"}
    modes |= dict.fromkeys(WORKER_ENVIRONMENTS, "node")
    players = {
        variant: project.program(sdk, "player", node.url, f"{sdk}.{variant}", mode)
        for variant, mode in modes.items()
    }
    for variant, player in players.items():
        player.finish(2 * DEADLINE_S + 2 * count)
        results = json.loads((project.directory / f"{sdk}.{variant}.json").read_text())
        for program, result in zip(programs, results, strict=True):
            assert result == program["expected"], f"{variant}: {json.dumps(program)}"
    assert min(partial["cached"], partial["parked"]) > 0 == partial["uncached"]
    operations = sum(len(program["operations"]) for program in programs)
    print(f"{sdk}: {count} programs with {operations:,} operations agreed in {len(modes)} variants")


class Lifecycle:
    """A submitted program of `harness/lifecycles.py`."""

    def __init__(self, client: Client, seed: int, is_plain: bool, restarts: bool = True) -> None:
        program = Generator(seed, is_plain).program()
        variant = "disturbed" if not is_plain else "restarts" if restarts else "loop"
        self.tag = f"{client.app}-{variant}-{seed}"
        self.expected = Expected(program, restarts)
        self.id = client.submit("versioned", {"tag": self.tag, "version": 1, "restarts": restarts}, program)
        self._client = client

    def outcome(self) -> tuple[str, str]:
        try:
            self._client.result(self.id, 3 * DEADLINE_S)
        except ClientError as error:
            return error.state or error.name, error.message or ""
        return "succeeded", ""


def check_lifecycles(project: Project, node: Node, sdk: str, seed: int, count: int) -> None:
    """As in `check`, `--seed` with the number in a violation's tag repeats that program first."""
    process = project.client(sdk, node.url)
    local, remote = (Client(process, f"{sdk}.{mode}", "lifecycle") for mode in ("testing", "node"))
    seeds = range(seed, seed + count)

    def deploy(version: int):
        env = {"SUITE_VERSION": str(version)}
        return project.worker(sdk, remote.app, node.url, "--concurrency=2", module="lifecycle", env=env)

    deploy(1)
    pairs = [
        [Lifecycle(client, each, is_plain=True, restarts=restarts) for restarts in (True, False)]
        for client in (local, remote)
        for each in seeds[: count // 4 + 1]
    ]
    outcomes = {run: run.outcome() for pair in pairs for run in pair}
    worker = deploy(2)
    simulated = [Lifecycle(local, each, is_plain=False) for each in seeds]
    worker.wait_until(node, "ready")
    mixed = [Lifecycle(remote, each, is_plain=False) for each in seeds]
    outcomes |= {run: run.outcome() for run in simulated + mixed}

    marks = read_marks(project.directory)
    problems = [
        f"{problem} in {run.tag} ({run.id})"
        for run, outcome in outcomes.items()
        for problem in run.expected.violations(*outcome, marks[run.tag])
    ]
    for restarted, loop in pairs:
        if names(marks[restarted.tag], "step") != names(marks[loop.tag], "step"):
            problems.append(f"loop: {restarted.tag} and {loop.tag} ran different steps")
    kinds = Counter(problem.partition(":")[0] for problem in problems)
    assert not problems, "\n".join([str(dict(kinds)), *problems[:20]])

    unclean = [run for run in mixed if run.expected.failed_cleanups]
    check_retries(project, node, unclean)
    calls = [mark for run in outcomes for mark in marks[run.tag]]
    versions = Counter(mark.seen["worker"] for run in mixed for mark in marks[run.tag])
    print(
        f"{sdk}: {len(outcomes)} trees {dict(Counter(state for state, _ in outcomes.values()))} ran "
        f"{len(names(calls, 'step')):,} steps and {len(names(calls, 'cleanup')):,} cleanups once; "
        f"{len(pairs)} loops were the same with restarts; {len(unclean)} retries; versions {dict(versions)}"
    )


def check_retries(project: Project, node: Node, runs: list[Lifecycle]) -> None:
    """Checks that one retry of each root repeats its tree's failed cleanups, and nothing else."""
    for run in runs:
        (project.directory / f"release-{run.tag}").touch()
        node.cli("task", "retry", run.id)
    for run in runs:
        _, message = run.outcome()
        calls = Counter(mark.name for mark in read_marks(project.directory)[run.tag])
        assert calls - Counter(calls.keys()) == Counter(run.expected.failed_cleanups), run.tag
        assert not message.startswith(("child", "cleanup")), run.tag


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


@pytest.mark.parametrize("sdk", SDKS)
def test_a_few_lifecycles(project: Project, workflow_node: Node, sdk: str, seed: int) -> None:
    check_lifecycles(project, workflow_node, sdk, seed, 7)


@pytest.mark.long
@pytest.mark.parametrize("sdk", SDKS)
def test_many_lifecycles(
    request: pytest.FixtureRequest, project: Project, workflow_node: Node, sdk: str, seed: int
) -> None:
    check_lifecycles(project, workflow_node, sdk, seed, request.config.getoption("--programs"))
