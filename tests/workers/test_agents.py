"""The agent frameworks of `examples/agents`, with real nodes and workers and a mock model."""

import contextlib
import signal
from collections import Counter
from pathlib import Path

import pytest
from conftest import provided
from harness.agents import MOCK_MODEL, Example, Mock, environment, link_typescript
from harness.cluster import QUICK_FAILOVER, Cluster, short_fence
from harness.costs import cpu_seconds
from harness.processes import DEADLINE_S, poll, run
from harness.sdks import NPM_PACKAGE
from taskd_worker import App, TaskFailed

PYTHON = ["with_pydantic_ai", "with_openai_agents"]
TYPESCRIPT = "with-ai-sdk"
REQUESTS = ["model 1", "orders A-1", "orders A-2", "model 2", "refunds A-1", "model 3"]
APPROVAL = "call-2-1"
# A lease outlasts a leader change, because restarting the handlers would import the framework again.
SETTINGS = {**QUICK_FAILOVER, **short_fence(8)}


class Support:
    """An example on a cluster, with its mock and one worker."""

    def __init__(self, cluster: Cluster, example: Example, mock: Mock, flags: list[str]) -> None:
        self.cluster, self.mock = cluster, mock
        url, token = ",".join(node.url for node in cluster.nodes), cluster.workflow_token
        self._start_worker = lambda: example.worker(url, token, flags)
        self.agent = App("support", url=url, token=token).workflow(name="agent")(lambda flow, question: None)
        self.workers = [self._start_worker()]
        self.handles = []

    def ask(self):
        self.handles.append(self.agent.submit("Where are my orders?"))
        return self.handles[-1]

    def decide(self, handle, is_approved: bool) -> str:
        assert handle.get("awaiting", timeout=DEADLINE_S) == APPROVAL
        assert "refunds A-1" not in self.mock.requests
        handle.signal(f"approve-{APPROVAL}", is_approved)
        return handle.result(timeout=DEADLINE_S)

    def wait_until_recorded(self, handle, name: str) -> None:
        def is_recorded() -> bool:
            steps = self.cluster.leader().get(f"/v1/runs/{handle.id}")["steps"]
            return any(step["step"]["name"] == name and step["state"] == "succeeded" for step in steps)

        poll(f"the result of {name}", is_recorded)

    def replace_worker(self) -> None:
        self.workers[-1].process.close()
        self.workers.append(self._start_worker())

    def kill_leader(self) -> None:
        node = self.cluster.leader()
        node.stop(signal.SIGKILL)
        assert self.cluster.leader() is not node
        node.start()
        node.wait_until_ready()

    def close(self) -> None:
        """Leaves neither a workflow nor a session to the next test."""
        for handle in self.handles:
            handle.cancel()
        self.workers[-1].process.signal(signal.SIGTERM)
        self.workers[-1].process.wait()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, taskd: Path):
    with contextlib.ExitStack() as stack:
        yield Cluster(stack, taskd, tmp_path_factory.mktemp("agents"), "support", SETTINGS)


@pytest.fixture(params=[*PYTHON, TYPESCRIPT])
def support(request: pytest.FixtureRequest, cluster: Cluster, stack: contextlib.ExitStack, tmp_path: Path):
    module, *flags = request.param.split()
    if module == TYPESCRIPT:
        request.getfixturevalue("npm_package")
        directory = link_typescript(provided("TASKD_AGENTS_TYPESCRIPT"), tmp_path)
        command = ["node", NPM_PACKAGE / "dist/cli.js", "run", directory / f"{module}.mjs"]
    else:
        command = [provided("TASKD_AGENTS_PYTHON"), "-m", "taskd_worker", "run", f"{module}:app"]
    mock = Mock(stack)
    support = Support(cluster, Example(stack, tmp_path, command, mock), mock, ["--concurrency", "2", *flags])
    with contextlib.closing(support):
        yield support
    # A suspension that a later decision overcomes, or a replay with other arguments, appears only here.
    for worker in support.workers:
        assert "workflow support.agent" not in worker.process.output()


def test_parallel_tools_survive_a_killed_worker_and_a_leader_change(support: Support) -> None:
    mock = support.mock
    mock.require_overlap("orders A-1", "orders A-2")
    with mock.holding("orders A-2"):
        handle = support.ask()
        support.wait_until_recorded(handle, "find-call-1-1")
        support.replace_worker()
        mock.wait_for("orders A-2", 2)
        support.kill_leader()
    assert "refunded" in support.decide(handle, True)
    assert {*mock.requests} == {*REQUESTS}
    assert (Counter(mock.requests) - Counter(REQUESTS)).keys() == {"orders A-2"}

    mock.requests.clear()
    assert "denied" in support.decide(support.ask(), False)
    assert Counter(mock.requests) == Counter(REQUESTS) - Counter(["refunds A-1"])


@pytest.mark.long
@pytest.mark.parametrize(
    "support", [*PYTHON, *(f"{module} --pool process" for module in PYTHON), TYPESCRIPT], indirect=True
)
def test_a_model_call_and_an_approval_survive_the_same_faults(support: Support) -> None:
    mock = support.mock
    with mock.holding("model 2"):
        handle = support.ask()
        mock.wait_for("model 2")
        support.kill_leader()
        support.replace_worker()
        mock.wait_for("model 2", 2)
    handle.get("awaiting", timeout=DEADLINE_S)
    support.replace_worker()
    support.kill_leader()
    assert "refunded" in support.decide(handle, True)
    assert (Counter(mock.requests) - Counter(REQUESTS)).keys() == {"model 2"}


@pytest.mark.long
@pytest.mark.parametrize("module", PYTHON)
def test_approval_after_days_and_failures_in_test_mode(module: str, stack: contextlib.ExitStack) -> None:
    script = Path(__file__).with_name("frameworks") / "agents_in_test_mode.py"
    run([provided("TASKD_AGENTS_PYTHON"), script, module], env=environment(Mock(stack)))


@pytest.mark.long
@pytest.mark.parametrize("support", PYTHON, indirect=True)
def test_a_retry_resumes_at_the_failed_tool(support: Support) -> None:
    support.mock.failing.add("orders A-2")
    handle = support.ask()
    with pytest.raises(TaskFailed, match="step find-call-1-2 failed"):
        handle.result(timeout=DEADLINE_S)
    support.mock.failing.clear()
    support.cluster.leader().post(f"/v1/tasks/{handle.id}/retry", {})
    assert "refunded" in support.decide(support.agent.handle(handle.id), True)
    assert (Counter(support.mock.requests) - Counter(REQUESTS)).keys() == {"orders A-2"}


@pytest.mark.long
def test_ninety_turns_call_the_model_and_each_tool_once(support: Support) -> None:
    worker, turns = support.workers[0], 90
    support.mock.script = [[MOCK_MODEL["ToolCall"]("find_order", f"B-{turn}")] for turn in range(turns)]
    worker.wait_until(support.cluster.leader(), "ready")
    before = cpu_seconds(worker.process.child.pid)
    assert f"B-{turns - 1}" in support.ask().result(timeout=5 * DEADLINE_S)
    print(f"{2 * turns + 1} steps: {cpu_seconds(worker.process.child.pid) - before:.1f} s of worker CPU time")
    assert len(support.mock.requests) == len({*support.mock.requests}) == 2 * turns + 1
    assert "WARNING" not in worker.process.output()
