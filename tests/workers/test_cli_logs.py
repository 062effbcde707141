"""The logs of handlers in the CLI. Most tests act as the worker, so that they control every piece."""

import contextlib
import itertools
import json
import os
import pty
import signal
import subprocess
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
from conftest import released_binary
from harness.cluster import QUICK_FAILOVER, Cluster, Node, short_fence, single_node
from harness.processes import DEADLINE_S, Process, environment, poll
from harness.sdks import Project

ESCAPES = "\x1b]0;title\x07\x1b]52;c;ZXZpbA==\x1b\\\x1b[2J\x1b[31mred\x08\x9b\n"
ERROR = {"type": "OSError", "message": "disk full", "traceback": "Traceback\nOSError: disk full"}


class Attempt:
    """An attempt whose worker is the test. Each has a session of its own."""

    def __init__(self, node: Node, kind: str) -> None:
        self._node = node
        self._kind = kind
        self._path = f"/v1/workers/{uuid.uuid4().hex}"
        self._seq = itertools.count(1)
        [start] = poll("a start", lambda: self._sync(wait_ms=2_000)["starts"])
        self._id = start["attempt"]
        self.task = self._id["task"]
        self.size = 0

    def write(self, text: str, after_gap: int = 0) -> None:
        offset = self.size + after_gap
        piece = {"attempt": self._id, "channel": "log", "offset": offset, "text": text, "oldest": True}
        self.size = offset + len(text.encode())
        response = self._node.post(f"{self._path}/output", {"name": "test", "pieces": [piece]})
        assert response["next"] == [self.size]

    def end(self, outcome: str, unsent: int = 0, **fields: object) -> None:
        size = self.size + unsent
        end = {"attempt": self._id, "outcome": outcome, "output": {"log_bytes": size} if size else None}
        self._sync(ends=[{k: v for k, v in (end | fields).items() if v is not None}], slots=0)

    def _sync(self, **fields: object):
        body = {"seq": next(self._seq), "name": "test", "kinds": [self._kind], "slots": 1, **fields}
        return self._node.post(f"{self._path}/sync", body)


class Site:
    """A node, and the CLI of this release."""

    def __init__(self, stack: contextlib.ExitStack, taskd: Path, node: Node) -> None:
        self.node = node
        self._stack = stack
        self._taskd = taskd
        self._env = {"TASKD_ADDR": node.address}

    def submit(self, **options: object) -> str:
        """Submits a worker task, and returns its kind, which no other task has."""
        kind = f"k{uuid.uuid4().hex}"
        self.node.post("/v1/tasks", {"kind": kind, "worker": True, "retries": 0, **options})
        return kind

    def start(self, *args: str, **pipes: int) -> subprocess.Popen[str]:
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE} | pipes
        child = subprocess.Popen([self._taskd, *args], env=environment(self._env), text=True, **pipes)
        self._stack.enter_context(child)
        self._stack.callback(child.kill)
        return child

    def follow(self, task: str, log: Path, *flags: str) -> Process:
        process = Process([self._taskd, "task", "logs", "--follow", task, *flags], log, env=self._env)
        self._stack.callback(process.close)
        return process

    def run(self, *args: str) -> tuple[str, str]:
        return finish(self.start(*args))

    def run_in_terminal(self, *args: str) -> bytes:
        terminal, device = pty.openpty()
        self._stack.callback(os.close, terminal)
        child = self.start(*args, stdout=device)
        os.close(device)
        finish(child)
        return os.read(terminal, 4096).replace(b"\r\n", b"\n")


def finish(child: subprocess.Popen[str]) -> tuple[str, str]:
    stdout, stderr = child.communicate(timeout=DEADLINE_S)
    assert child.returncode == 0, stderr
    return stdout, stderr


def shows(process: Process, text: str) -> None:
    process.until(repr(text), lambda: text in process.output())


@pytest.fixture(scope="module")
def site(taskd, tmp_path_factory) -> Iterator[Site]:
    with contextlib.ExitStack() as stack:
        settings = {"coordination.session_timeout": "20s", "exec.allow": True}
        node = single_node(taskd, tmp_path_factory.mktemp("logs"), settings)
        stack.callback(node.close)
        yield Site(stack, taskd, node)


def test_following_announces_gaps_and_retries(site, tmp_path):
    kind = site.submit(retries=1, retry_backoff="10ms")
    first = Attempt(site.node, kind)
    first.write("old\none\ntw")
    follower = site.follow(first.task, tmp_path / "log", "--tail", "2")
    shows(follower, "one\ntw")
    first.write("three\n", after_gap=100)
    shows(follower, "three\n")
    first.end("failed", error=ERROR, log="three")
    second = Attempt(site.node, kind)
    second.end("succeeded", unsent=4, result='"ok"')
    shows(follower, "following attempt 2")
    second.write("late")
    assert follower.finish().splitlines() == [
        "one",
        "tw",
        "taskd: 100 B of the log was discarded",
        "three",
        "taskd: attempt 1 has ended (failed: OSError: disk full); following attempt 2",
        "late",
        '"ok"',
    ]
    assert site.run("task", "logs", first.task) == ('late\n"ok"\n', "")
    assert site.run("task", "logs", first.task, "--attempt", "1", "--tail", "1")[0] == "three\n"


def test_a_log_replaces_the_stored_records_and_the_traceback(site):
    attempt = Attempt(site.node, site.submit())
    attempt.write(f"connecting\n{ERROR['traceback']}\n")
    attempt.end("failed", error=ERROR, log="connecting")
    expected = (f"connecting\n{ERROR['traceback']}\n", "OSError: disk full\n")
    assert site.run("task", "logs", attempt.task) == expected


@pytest.mark.parametrize("is_logged", [True, False])
def test_the_traceback_of_a_timeout_is_printed_once(site, is_logged):
    attempt = Attempt(site.node, site.submit())
    attempt.write(f"{ERROR['traceback']}\n" if is_logged else "connecting\n")
    attempt.end("timed_out", error=ERROR)
    assert "".join(site.run("task", "logs", attempt.task)).count(ERROR["traceback"]) == 1


def test_an_attempt_is_not_given_the_result_of_another(site):
    kind = site.submit(retries=1, retry_backoff="10ms")
    Attempt(site.node, kind).end("failed", error=ERROR)
    second = Attempt(site.node, kind)
    second.end("succeeded", result="7")
    assert site.run("task", "logs", second.task, "--attempt", "1")[0] == ""
    child = site.start("task", "logs", second.task, "--attempt", "3")
    stdout, stderr = child.communicate(timeout=DEADLINE_S)
    assert (stdout, "has no attempt 3" in stderr, child.returncode != 0) == ("", True, True)


@pytest.mark.parametrize("release", ["current", 6])
def test_a_task_without_a_log_prints_its_result_or_error(site, stack, taskd, tmp_path, release):
    if release != "current":
        site = Site(stack, taskd, single_node(released_binary(release), tmp_path, {}))
        stack.callback(site.node.close)
    good, bad = (Attempt(site.node, site.submit()) for _ in range(2))
    stdout, stderr = site.run("task", "logs", good.task)
    assert (stdout, "no log yet" in stderr) == ("", True)
    good.end("succeeded", result="7")
    bad.end("failed", error=ERROR, log="connecting")
    for flags in ([], ["--follow"]):
        assert site.run("task", "logs", good.task, *flags)[0] == "7\n"
        stdout, stderr = site.run("task", "logs", bad.task, *flags)
        assert stdout == "connecting\n"
        assert "edition 0.7" in stderr
        assert stderr.endswith(f"{ERROR['traceback']}\n")


def test_a_log_that_never_arrives_falls_back_to_the_stored_records(site):
    attempt = Attempt(site.node, site.submit())
    attempt.end("failed", unsent=11, error=ERROR, log="connecting")
    stdout, stderr = site.run("task", "logs", attempt.task)
    assert stdout == "connecting\n"
    assert stderr.startswith("taskd: cannot read the log of attempt 1")


def test_the_log_of_a_purged_task_is_read_from_the_archive(stack, taskd, tmp_path):
    (tmp_path / "archive").mkdir()
    archive = {"archive.url": str(tmp_path / "archive"), "archive.flush_interval": "1s"}
    site = Site(stack, taskd, single_node(taskd, tmp_path, {**archive, "tasks.retention_age": "1s"}))
    stack.callback(site.node.close)
    attempt = Attempt(site.node, site.submit())
    attempt.write("one\ntwo\n")
    attempt.end("succeeded", result="7")
    poll("the purge", lambda: site.node.get(f"/v1/tasks/{attempt.task}").get("archived"))
    site.node.stop(signal.SIGTERM)
    site.node.start()
    site.node.wait_until_ready()
    for flags in ([], ["--follow"]):
        assert site.run("task", "logs", attempt.task, *flags) == ("one\ntwo\n7\n", "")


def test_waiting_keeps_stdout_for_the_result(site):
    child = site.start("task", "submit", "--wait", "--worker", "--kind", "waited")
    attempt = Attempt(site.node, "waited")
    attempt.write("working\n")
    attempt.end("succeeded", result="7")
    assert finish(child) == ("7\n", "working\n")


def test_the_steps_of_a_job_are_labeled(site, tmp_path):
    (tmp_path / "jobs.toml").write_text('[job.report]\nstep.render = { kind = "render" }\n')
    site.run("config", "apply", str(tmp_path / "jobs.toml"))
    site.run("job", "run", "report")
    child = site.start("job", "logs", "report", "--follow")
    attempt = Attempt(site.node, "render")
    attempt.write("page 1\rpage 2")
    attempt.end("succeeded", result="2")
    assert finish(child)[0] == "render: page 1\nrender: page 2\nrender: 2\n"
    assert site.run("job", "logs", "report", "render", "--tail", "1")[0] == "page 2\n2\n"


def test_the_steps_before_restarts_are_included(site, stack, tmp_path):
    run = site.node.post("/v1/tasks", {"kind": "logs.turns", "worker": True, "workflow": True})["id"]
    child = site.start("task", "logs", run, "--follow")
    Project(stack, tmp_path).worker("python", "logs", site.node.url, module="logs")
    expected = [f"say: turn {turn}" for turn in range(4)]
    assert sorted(line for line in finish(child)[0].splitlines() if "turn" in line) == expected
    assert [line for line in site.run("task", "logs", run)[0].splitlines() if "turn" in line] == expected


def test_output_cannot_control_a_terminal(site):
    attempt = Attempt(site.node, site.submit())
    attempt.write(ESCAPES)
    attempt.end("succeeded", result="\x1b[2Jdone")
    assert site.run_in_terminal("task", "logs", attempt.task) == b"red\ndone\n"
    assert site.run_in_terminal("task", "result", attempt.task) == b"done"
    assert site.run("task", "logs", attempt.task)[0] == "red\n\x1b[2Jdone\n"

    command = ["task", "submit", "--wait", "--", "printf", "%s", ESCAPES]
    assert site.run_in_terminal(*command) == b"\x1b[31mred\n\x1b[0m"
    assert site.run(*command)[0] == ESCAPES


@pytest.mark.long
def test_following_survives_the_loss_of_the_leader(stack, taskd, tmp_path):
    cluster = Cluster(stack, taskd, tmp_path, "logs", {**QUICK_FAILOVER, **short_fence(60)})
    leader, node = cluster.leader(), cluster.followers()[0]
    Project(stack, tmp_path).worker("python", "logs", node.url, token=cluster.work_token, module="logs")
    gate = tmp_path / "gate"
    payload = json.dumps({"args": [str(gate)]})
    task = node.post("/v1/tasks", {"kind": "logs.count", "worker": True, "payload": payload})["id"]
    follower = Site(stack, taskd, node).follow(task, tmp_path / "log")
    shows(follower, "line 5\n")
    leader.stop(signal.SIGKILL)
    cluster.leader()
    gate.touch()
    *lines, result = (line for line in follower.finish().splitlines() if "the cluster" not in line)
    assert lines == [f"line {number}" for number in range(int(result))]
