"""Pastes the hints of `taskd task why` into a shell, for steps of chains, jobs and workflows.

The dispatcher's table of hints covers every hint, but without the CLI.
"""

import contextlib
import itertools
import json
import os
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from harness.cluster import single_node
from harness.marks import read_marks
from harness.processes import poll, run
from harness.sdks import Project

SETTINGS = ["chain", "job", "workflow"]
BACKOFF = ["--retries", "1", "--retry-backoff", "1h", "--retry-backoff-max", "1h"]

JOB = """
[job.NAME]
params.tag = {}
step.prepare = { command = ["true"] }
step.first = { kind = "hints.mark", payload = { args = ["{tag}", "first"] }, after = ["prepare"] }
step.last = { kind = "hints.mark", payload = { args = ["{tag}", "last"] }, after = ["ship"] }
step.ship.kind = "hints.ship"
step.ship.payload = { args = ["{tag}"] }
step.ship.retries = 1
step.ship.retry_backoff = "1h"
step.ship.retry_backoff_max = "1h"
"""
ROLLBACK = """
step.undo = { kind = "hints.mark", payload = { args = ["{tag}", "undo"] }, undoes = "first", on = "failure" }
"""
# The variants of the workflow in `apps/hints.py` have the same names.
JOBS = {
    "plain": JOB + ROLLBACK + 'step.ship.after = ["first"]\n',
    "irreversible": JOB + 'step.ship.after = ["first"]\n',
    "approved": JOB + ROLLBACK + 'step.ship.after = ["go"]\nstep.go = { signal = "go", after = ["first"] }\n',
}


class Shop:
    """A node with a worker. Its work consists of the steps `first`, `ship` and `last`."""

    def __init__(self, stack: contextlib.ExitStack, taskd: Path, directory: Path) -> None:
        self.node = single_node(taskd, directory, {"coordination.session_timeout": "20s", "exec.allow": True})
        stack.callback(self.node.close)
        self.project = Project(stack, directory)
        worker = self.project.worker(
            "python", "hints", self.node.url, "--pool", "thread", "--concurrency", "4", module="hints"
        )
        config = directory / "cluster.toml"
        config.write_text("".join(job.replace("NAME", name) for name, job in JOBS.items()))
        self.node.cli("config", "apply", str(config))
        (directory / "bin").mkdir()
        (directory / "bin/taskd").symlink_to(taskd)
        self._env = {"TASKD_ADDR": self.node.address, "PATH": f"{directory / 'bin'}:{os.environ['PATH']}"}
        self._tags = (f"tag{number}" for number in itertools.count())
        worker.wait_until(self.node, "ready")

    def tag(self, *, released: bool) -> str:
        tag = next(self._tags)
        if released:
            self.release(tag)
        return tag

    def release(self, tag: str) -> None:
        (self.project.directory / f"release-{tag}").touch()

    def submit(self, function: str, args: list[object], *flags: str) -> str:
        task = ["--worker", "--kind", f"hints.{function}", "--payload", json.dumps({"args": args})]
        return self.node.cli("task", "submit", *task, *flags).strip()

    def start(self, setting: str, tag: str, variant: str = "plain") -> str:
        """Returns the end of the chain, the run or the workflow."""
        if setting == "workflow":
            return self.submit("order", [tag, variant], "--workflow")
        if setting == "job":
            return self.node.cli("job", "run", variant, "--param", f"tag={tag}").strip()
        prepare = self.node.cli("task", "submit", "--", "true").strip()
        first = self.submit("mark", [tag, "first"], "--after", prepare)
        ship = self.submit("ship", [tag], "--after", first, *BACKOFF)
        return self.submit("mark", [tag, "last"], "--after", ship)

    def shell(self, command: str) -> str:
        return run(["sh", "-c", command], env=self._env)

    def last_hint(self, command: str) -> str:
        """Runs `task why`, and follows the hints that point to another task."""
        hint = "".join(re.findall(r"^hint: (.*)$", self.shell(command), re.MULTILINE))
        if hint.startswith("taskd job status "):
            steps = json.loads(self.shell(f"{hint} -o json"))["steps"]
            running = [step["tasks"][-1]["id"] for step in steps if step["running"]]
            hint = f"taskd task why {running[0]}" if running else ""
        return self.last_hint(hint) if hint.startswith("taskd task why ") else hint

    def command(self, id: str, start: str) -> str:
        """Waits until the hints lead from a task to a command with this start, and returns that."""
        pattern = rf"(?:^|run )({start}[^;]*)"
        return poll(start, lambda: re.search(pattern, self.last_hint(f"taskd task why {id}"))).group(1)

    def check_success(self, id: str, tag: str) -> None:
        self.node.cli("task", "wait", id)
        assert [mark.name for mark in read_marks(self.project.directory)[tag]] == ["first", "ship", "last"]


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory, taskd: Path) -> Iterator[Shop]:
    with contextlib.ExitStack() as stack:
        yield Shop(stack, taskd, tmp_path_factory.mktemp("hints"))


@pytest.mark.parametrize("setting", SETTINGS)
def test_a_backoff_ends_without_a_rollback(shop: Shop, setting: str) -> None:
    tag = shop.tag(released=False)
    id = shop.start(setting, tag)
    command = shop.command(id, "taskd task run-now")
    shop.release(tag)
    shop.shell(command)
    shop.check_success(id, tag)


@pytest.mark.parametrize("setting", SETTINGS)
def test_a_retry_repeats_only_the_failed_step(shop: Shop, setting: str) -> None:
    tag = shop.tag(released=False)
    id = shop.start(setting, tag, "irreversible")
    shop.shell(shop.command(id, "taskd task run-now"))
    command = shop.command(id, "taskd task retry")
    shop.release(tag)
    shop.shell(command)
    shop.check_success(id, tag)


@pytest.mark.parametrize("setting", ["job", "workflow"])
def test_a_signal_continues_the_run(shop: Shop, setting: str) -> None:
    tag = shop.tag(released=True)
    id = shop.start(setting, tag, "approved")
    command = shop.command(id, "taskd task signal")
    if setting == "workflow":
        # A signal cannot be corrected, so the placeholder must not be accepted as its value.
        with pytest.raises(RuntimeError, match="JSON"):
            shop.shell(command)
    shop.shell(command.replace("JSON", "true"))
    shop.check_success(id, tag)


@pytest.mark.parametrize(
    ("setting", "order", "start"),
    [
        *((setting, "cluster pause", "taskd cluster resume") for setting in SETTINGS),
        *((setting, "kind pause hints.ship", "taskd kind resume") for setting in SETTINGS),
        # The steps of a workflow need no node.
        *((setting, "node drain n1", "taskd node undrain") for setting in ("chain", "job")),
    ],
)
def test_a_pause_or_a_drain_ends(shop: Shop, setting: str, order: str, start: str) -> None:
    shop.node.cli(*order.split())
    tag = shop.tag(released=True)
    id = shop.start(setting, tag)
    shop.shell(shop.command(id, start))
    shop.check_success(id, tag)


@pytest.mark.parametrize("setting", SETTINGS)
def test_a_quota_is_raised_and_keeps_its_other_limits(shop: Shop, setting: str) -> None:
    shop.node.cli("quota", "set", "hints.ship", "--running", "1", "--queued", "50")
    blocker, tag = shop.tag(released=False), shop.tag(released=True)
    shop.submit("ship", [blocker, True])
    poll("the blocker", lambda: read_marks(shop.project.directory)[blocker])
    id = shop.start(setting, tag)
    shop.shell(re.sub(r"\bN$", "2", shop.command(id, "taskd quota set")))
    shop.check_success(id, tag)
    shop.release(blocker)
    [view] = json.loads(shop.node.cli("quota", "list", "-o", "json"))["quotas"]
    assert (view["quota"]["running"], view["quota"]["queued"]) == (2, 50)
