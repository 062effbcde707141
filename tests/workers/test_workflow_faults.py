"""Workflows under faults and with a retention of ten tasks, checked against the records of their steps.

Workers of both SDKs serve the same kinds, so each workflow passes between the languages. Version 2 is
deployed halfway. A finished workflow is purged quickly, so a dependent task records its result.

The programs in `examples/workflows` run through the same faults, each on a worker of its SDK.
"""

import contextlib
import functools
import random
import signal
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from harness.cluster import QUICK_FAILOVER, Cluster, Node
from harness.examples import Examples, Send, Sizes, message_violations
from harness.marks import Mark, read_marks
from harness.processes import poll
from harness.sdks import SDKS, Client, ClientError, Project, Worker, chain, pipe, step

APP = "flows"
SETTINGS = {
    **QUICK_FAILOVER,
    "tasks.retention_count": 10,
    # The count does not apply to worker tasks.
    "tasks.retention_age": "1s",
}
# The steps that must be recorded before each step starts.
PREDECESSORS = {
    "charge": [],
    "pack-0": ["charge"],
    "pack-1": ["charge"],
    "ship": ["pack-0", "pack-1"],
    "refund": ["ship"],
    "survey": ["ship", "refund"],
    "close": ["ship", "refund", "survey"],
    "report": ["close"],
}


def is_signalled(number: int) -> bool:
    return number % 10 != 0


def violations(number: int, id: str, marks: list[Mark], has_partitions: bool = False) -> Iterator[str]:
    """Checks one `order`. A step can be repeated only if its worker was lost before it was recorded.

    A partitioned worker can report a success after the next call has started, and that result counts.
    """
    calls: dict[str, list[Mark]] = defaultdict(list)
    for position, mark in enumerate(marks):
        calls[mark.name].append(mark)
        if again := {later.name for later in marks[position:]} & {*PREDECESSORS.get(mark.name, ())}:
            yield f"{sorted(again)} ran after {mark.name} had started"
    for name, repeated in calls.items():
        if len({(mark.call.partition(".")[0], repr(mark.seen)) for mark in repeated}) > 1:
            yield f"{name} has several tasks or arguments"
    if not calls.keys() >= {"charge", "report"}:
        yield "it did not finish"
        return
    last = {name: repeated[-1] for name, repeated in calls.items()}
    token, result = last["charge"].seen, last["report"].seen or {}
    expected = {*PREDECESSORS} - {"refund" if is_signalled(number) else "", "survey" if token[1] == 1 else ""}
    if last.keys() != expected:
        yield f"its steps are {sorted(last)}"
        return

    def recorded(name: str, seen: object) -> object:
        """Returns `seen` if that can be the step's result, and otherwise the result of its last call."""
        return seen if has_partitions and seen in [mark.call for mark in calls[name]] else last[name].call

    winner, parcels = last["ship"].seen
    shipped = recorded("ship", result.get("shipped"))
    delivery = number if is_signalled(number) else recorded("refund", result.get("delivery"))
    if result != {"token": token, "winner": winner, "shipped": shipped, "delivery": delivery, "id": id}:
        yield f"its result is {result}"
    paid = recorded("charge", last["close"].seen)
    inputs = {"pack-0": paid, "pack-1": paid, "close": paid, "refund": shipped, "survey": shipped}
    packed = [recorded(f"pack-{index}", parcels[index]) for index in (0, 1)]
    if parcels != packed or any(last[name].seen != inputs[name] for name in inputs.keys() & last.keys()):
        yield "a step received a result that is not the recorded one"


class Run:
    """A cluster with two workers and one client of each SDK, and a third worker for its examples."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path, taskd: Path, seed: int) -> None:
        self.random = random.Random(seed)
        self.cluster = Cluster(stack, taskd, directory, APP, SETTINGS, other_apps=["examples"])
        self.project = Project(stack, directory)
        self.url = ",".join(node.url for node in self.cluster.nodes)
        self.version = 1
        self.ids: dict[int, str] = {}
        token = self.cluster.submit_token
        self.clients = [Client(self.project.client(sdk, self.url, token), APP, "workflows") for sdk in SDKS]
        self.workers = [self.deploy(sdk) for sdk in SDKS * 2]
        self.examples = {
            sdk: Examples(sdk, self.cluster, self.project, client.process)
            for sdk, client in zip(SDKS, self.clients, strict=True)
        }
        self.wait_for_workers()

    def deploy(self, sdk: str) -> Worker:
        token, env = self.cluster.workflow_token, {"SUITE_VERSION": str(self.version)}
        return self.project.worker(sdk, APP, self.url, token=token, module="workflows", env=env)

    def wait_for_workers(self) -> None:
        for worker in self.workers:
            worker.wait_until(self.cluster.leader(), "ready")

    def submit(self, number: int) -> None:
        client, tag = self.clients[number % 2], str(number)
        timeout = None if is_signalled(number) else "300ms"
        client.submit_plan(chain(step("order", tag, timeout, key=tag), pipe("report", tag)))
        self.ids[number] = client.submit("order", tag, timeout, key=tag)
        if number % 3 == 0:
            self.send_signal(number)

    def send_signal(self, number: int) -> None:
        try:
            if is_signalled(number):
                self.clients[number // 2 % 2].signal(self.ids[number], "delivered", number)
        except ClientError as error:
            # After a lost response, the workflow can be purged before the retry. Its result is the evidence.
            if error.name != "ResultExpired":
                raise

    def replace_worker(self, index: int) -> None:
        self.workers[index].process.close()
        self.workers[index] = self.deploy(SDKS[index % 2])

    def kill_worker(self, index: int) -> None:
        """Kills a worker, and also the one that runs the examples of its SDK."""
        self.replace_worker(index)
        self.examples[SDKS[index % 2]].replace_worker()

    def stop_leader(self, number: signal.Signals) -> None:
        node = self.cluster.leader()
        node.stop(number)
        self.cluster.leader()
        node.start()
        node.wait_until_ready()

    def faults(self) -> list[tuple[str, Callable[[], None]]]:
        """Returns each fault once, in random order."""
        found: list[tuple[str, Callable[[], None]]] = [
            ("leader restarts", lambda: self.stop_leader(signal.SIGTERM)),
            ("leader kills", lambda: self.stop_leader(signal.SIGKILL)),
            ("Python worker kills", lambda: self.kill_worker(self.random.choice((0, 2)))),
            ("TypeScript worker kills", lambda: self.kill_worker(self.random.choice((1, 3)))),
        ]
        self.random.shuffle(found)
        return found

    def upgrade(self, indexes: range) -> None:
        self.version = 2
        for index in indexes:
            self.replace_worker(index)
        self.wait_for_workers()


@pytest.fixture
def run(stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, npm_package: Path, seed: int) -> Run:
    return Run(stack, tmp_path, taskd, seed)


def is_purged(node: Node, id: str) -> bool:
    with node.open(f"/v1/tasks/{id}") as response:
        return response.status == 404


def check(run: Run, workflows: int, rounds: int, sizes: Sizes) -> None:
    start, faults = time.monotonic(), [fault for _ in range(rounds) for fault in run.faults()]
    # Both versions run during the fault in the middle.
    faults.insert(len(faults) // 2, ("deployments", lambda: run.upgrade(range(2))))
    faults.insert(len(faults) // 2 + 2, ("deployments", lambda: run.upgrade(range(2, 4))))
    # A new leader retains the tasks of its predecessor for 30 s, so the last batch has no leader change.
    faults.append(("Python worker kills", lambda: run.kill_worker(0)))
    batches = [range(workflows)[index :: len(faults)] for index in range(len(faults))]
    unsignalled: list[int] = []

    def marks() -> dict[str, list[Mark]]:
        return read_marks(run.project.directory)

    def has_started(batch: range) -> bool:
        return not marks().keys().isdisjoint(map(str, batch))

    with ThreadPoolExecutor(8) as pool, ThreadPoolExecutor(16) as users:
        for index, ((name, inject), batch) in enumerate(zip(faults, batches, strict=True)):
            print(f"{time.monotonic() - start:6.1f} s: {name}")
            # Half of the waiting workflows wait through another fault.
            run.random.shuffle(unsignalled)
            due, unsignalled = unsignalled[::2], unsignalled[1::2]
            requests = [pool.submit(run.submit, number) for number in batch]
            requests += [pool.submit(run.send_signal, number) for number in due]
            poll("a step of the batch", functools.partial(has_started, batch))
            for examples in run.examples.values():
                requests += map(users.submit, examples.actions(sizes, index, len(faults)))
            time.sleep(run.random.uniform(0, 0.2))
            inject()
            for request in requests:
                request.result()
            unsignalled += [number for number in batch if number % 3]
        list(pool.map(run.send_signal, unsignalled))

    def unfinished() -> list[int]:
        found = marks()
        return [number for number in run.ids if "report" not in [mark.name for mark in found[str(number)]]]

    with contextlib.suppress(TimeoutError):
        poll("all results", lambda: not unfinished(), 120 + workflows / 5)
    leader, found = run.cluster.leader(), marks()
    problems = [
        f"workflow {number} ({id}): {problem}"
        for number, id in run.ids.items()
        for problem in violations(number, id, found[str(number)])
    ]
    for sdk, examples in run.examples.items():
        problems += [f"examples of {sdk}: {problem}" for problem in examples.finish(120 + workflows / 5)]
    assert not problems, "\n".join([f"{len(problems)} violations", *problems[:20]])

    # The faults, the deployment and the retention must have had an effect.
    origins = Counter((marks[0].seen[0], marks[0].seen[1]) for marks in found.values())
    epoch = leader.get("/v1/status")["leader"]["epoch"]
    assert {version for _, version in origins} == {1, 2}
    assert {sdk for sdk, _ in origins} == {*SDKS}
    assert epoch > 2 * rounds
    poll("a workflow to be purged", lambda: any(is_purged(leader, run.ids[number]) for number in batches[-1]))
    for sdk, examples in run.examples.items():
        print(f"examples of {sdk}: {examples.summary()}")
    repeated = sum(len(marks) - len({mark.name for mark in marks}) for marks in found.values())
    injected = ", ".join(f"{count} {name}" for name, count in sorted(Counter(n for n, _ in faults).items()))
    print(
        f"{len(run.ids):,} workflows finished with 0 violations in {time.monotonic() - start:.0f} s: "
        f"{sum(map(len, found.values())):,} calls of steps, {repeated} of them repetitions of an unrecorded "
        f"step, {injected}, {epoch} epochs, first decisions by {dict(sorted(origins.items()))}"
    )


def test_checker_detects_repeated_steps_and_lost_signals() -> None:
    token = ["python", 1, "a"]
    result = {"token": token, "winner": "pack-0", "shipped": "s.1", "delivery": 1, "id": "w"}
    marks = [Mark("charge", "c.1", token), Mark("pack-0", "p.1", "c.1"), Mark("pack-1", "q.1", "c.1")]
    marks += [Mark("ship", "s.1", ["pack-0", ["p.1", "q.1"]]), Mark("close", "x.1", "c.1")]
    report = Mark("report", "r.1", result)
    assert not list(violations(1, "w", [*marks, report]))
    assert "ran after" in next(violations(1, "w", [*marks, Mark("charge", "c.2", token), report]))
    assert "several tasks" in next(violations(1, "w", [Mark("charge", "d.1", token), *marks, report]))
    assert "result" in next(violations(1, "w", [*marks, report._replace(seen={**result, "delivery": None})]))
    repeated = [marks[0], Mark("charge", "c.2", token), *marks[1:4]]
    assert "recorded one" in next(violations(1, "w", [*repeated, marks[4], report]))
    assert not list(violations(1, "w", [*repeated, marks[4], report], True))
    assert "recorded one" in next(violations(1, "w", [*repeated, Mark("close", "x.1", "c.2"), report], True))
    for wrong in (None, {**result, "shipped": "s.2"}):
        assert "result" in next(violations(1, "w", [*marks, report._replace(seen=wrong)], True))
    assert "not finish" in next(violations(1, "w", marks))


def test_checker_detects_lost_repeated_and_reordered_messages() -> None:
    # The first two sends overlap, and the third follows both.
    sends = [Send("a", 0, 2, 7), Send("b", 1, 3, 8), Send("c", 4, 5, None)]
    assert not list(message_violations(sends, ["a", "b", "c"]))
    assert "lost" in next(message_violations(sends, ["a", "c"]))
    assert "not sent, or repeated" in next(message_violations(sends, ["a", "b", "b", "c"]))
    assert "sequence" in next(message_violations(sends, ["b", "a", "c"]))
    assert "acknowledged before" in next(message_violations(sends, ["a", "c", "b"]))


def test_each_fault_once(run: Run) -> None:
    sizes = Sizes(turns=52, question_bytes=20, changes=7, items=20, chunk=10)
    check(run, workflows=60, rounds=1, sizes=sizes)


@pytest.mark.long
def test_many_faults(run: Run, request: pytest.FixtureRequest) -> None:
    workflows = request.config.getoption("--workflows")
    items = request.config.getoption("--items")
    sizes = Sizes(turns=200, question_bytes=2000, changes=workflows // 4, items=items, chunk=100)
    check(run, workflows, rounds=max(1, workflows // 200), sizes=sizes)
