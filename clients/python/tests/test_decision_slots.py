"""The decisions of a worker with edition 0.7, against a node."""

import subprocess
from collections.abc import Iterator
from datetime import datetime, timedelta, timezone
from pathlib import Path

import assistant
import pytest
from processes import WORKER, Dev, Worker, binary, environment, until
from sites import both_pools
from taskd_worker import App


@pytest.fixture(autouse=True)
def connected(dev: Dev, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(assistant.app, "_client", App("assistant", url=dev.url)._client)
    monkeypatch.setattr(assistant.app, "_transport", assistant.app._client)
    yield


def worker(dev: Dev, directory: Path, *flags: str, app: str = "assistant", **variables: str) -> Worker:
    command = [*WORKER, "run", f"{app}:app", "--shutdown-timeout=1s", *flags]
    return Worker(directory, command, environment(TASKD_URL=dev.url, **variables))


@both_pools
def test_decisions_and_tasks_do_not_wait_for_each_other(dev: Dev, tmp_path: Path, pool: str) -> None:
    task, value = tmp_path / "task", tmp_path / "value"
    with worker(dev, tmp_path, "--pool", pool, "--concurrency=1"):
        blocked = assistant.block.submit(str(task))
        until(Path(f"{task}.started").exists, "the task")
        slow = assistant.look_up.submit(str(value))
        until(Path(f"{value}.started").exists, "the value")

        approval = assistant.approve.submit()
        approval.get("waiting", timeout=60)
        approval.signal("approval")
        approval.result(60)
        queued = assistant.pad.submit(1)
        assert [each.status().state for each in (blocked, slow, queued)] == ["running", "running", "queued"]

        task.touch()
        assert (queued.result(60), slow.status().state) == ("x", "running")
        value.touch()
        slow.result(60)


@pytest.mark.parametrize("flags", ["--pool=thread --processes=3", "--pool=process --concurrency=3"])
def test_decisions_return_to_the_parked_function(dev: Dev, tmp_path: Path, flags: str) -> None:
    with worker(dev, tmp_path, *flags.split()):
        # The first run also covers the start of the processes.
        assistant.loop.submit(40).result(60)
        assert assistant.loop.submit(40).result(60) == len([0, 2, 4, 8, 16, 32])


def test_decisions_share_the_slots_if_their_process_cannot_start(dev: Dev, tmp_path: Path) -> None:
    with worker(dev, tmp_path, "--pool=process", "--concurrency=1", ONE_DEVICE="1") as running:
        until(lambda: "share the slots of tasks" in running.log(), "the warning")
        assert assistant.loop.submit(1).result(60) == 1


def test_a_sleep_ends_at_a_point_in_time(dev: Dev, tmp_path: Path) -> None:
    with worker(dev, tmp_path):
        at = datetime.now(timezone.utc) + timedelta(seconds=1)
        assert at <= assistant.wake.submit(at).result(60)


STRANDED = """
from pathlib import Path
from taskd_worker import App

app = App("stranded", edition="0.6")

@app.task
def ask() -> str:
    return "an answer" if Path("repaired").exists() else None

@app.workflow
def run(flow) -> str:
    flow.cleanup("undo", ask.step(), on="failure")
    return flow.run("ask", ask.step())
"""


def test_the_hint_for_a_result_that_does_not_decode_repairs_the_workflow(dev: Dev, tmp_path: Path) -> None:
    (tmp_path / "stranded.py").write_text(STRANDED)
    app = App("stranded", url=dev.url)
    with worker(dev, tmp_path, "--concurrency=1", app="stranded") as running:
        handle = app.workflow(name="run")(lambda flow: None).submit()
        until(lambda: "`taskd task retry" in running.log(), "the suspension")
        (tmp_path / "repaired").touch()
        _, *command = running.log().split("`")[1].split()
        env = environment(TASKD_ADDR="unix:.taskd/taskd.sock")
        subprocess.run([binary(), *command], cwd=dev.directory, env=env, check=True, timeout=60)
        assert handle.result(60) == "an answer"
