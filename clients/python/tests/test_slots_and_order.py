"""The options `slots` and `fifo`."""

import json
from pathlib import Path
from typing import Any

import pytest
from processes import WORKER, Dev, Worker, environment, until
from sites import both_pools
from studio import app, cut, film, mix, render
from taskd_worker import App, Handle


@pytest.fixture
def connected(dev: Dev, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(app, "_client", App("studio", url=dev.url)._client)
    monkeypatch.setattr(app, "_transport", app._client)


def worker(dev: Dev, directory: Path, *flags: str) -> Worker:
    command = [*WORKER, "run", "studio:app", "--shutdown-timeout=1s", *flags]
    return Worker(directory, command, environment(TASKD_URL=dev.url))


@both_pools
@pytest.mark.usefixtures("connected")
def test_a_task_occupies_its_slots(dev: Dev, tmp_path: Path, pool: str) -> None:
    def wait_for(handle: Handle[Any], reason: str) -> None:
        until(lambda: reason in json.dumps(dev.get(f"/v1/tasks/{handle.id}/why")), reason)

    single = render.using(slots=None)
    with worker(dev, tmp_path, "--pool", pool, "--concurrency=4"):
        oversized = render.using(slots=5).submit("never")
        large, small = render.submit("large"), single.submit("small")
        until(lambda: large.status().state == small.status().state == "running", "both tasks")
        second = render.submit("end")
        later = single.submit("end")
        wait_for(later, "all 4 slots")
        wait_for(oversized, "needs 5 slots on one worker, but the largest eligible worker")

        (tmp_path / "small").touch()
        wait_for(second, "needs 3 slots on one worker, but no eligible worker has more than 1 free")
        wait_for(later, "reserved for a task that needs several")
        for gate in ("large", "end"):
            (tmp_path / gate).touch()
        app.results([second, later, film.submit("end")], 60)
        oversized.cancel()
    steps = dev.get("/v1/tasks?kind=studio.render")["tasks"]
    rules = [task["spec"]["rules"] for task in steps if task["spec"]["rules"].get("step")]
    assert {(each["placing"]["slots"], each["fifo"]) for each in rules} == {(4, True)}


@pytest.mark.usefixtures("connected")
@pytest.mark.parametrize(("fifo", "expected"), [(True, "a b c d e f"), (False, "a d b e c f")])
def test_fifo_tasks_of_different_kinds_start_in_order(
    dev: Dev, tmp_path: Path, fifo: bool, expected: str
) -> None:
    handles = [(cut if name < "d" else mix).using(fifo=fifo).submit(name) for name in "abcdef"]
    with worker(dev, tmp_path, "--concurrency=1"):
        app.results(handles, 60)
    assert (tmp_path / "order").read_text().split() == expected.split()


def test_test_mode_requeues_a_fifo_task_at_the_end(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    with app.testing(eager=False) as tasks:
        cut.submit("flaky")
        mix.using(slots=100).submit("next")
        tasks.run()
    assert Path("order").read_text().split() == ["flaky", "next", "flaky"]


def test_a_false_fifo_is_not_sent_to_nodes_that_lack_it() -> None:
    assert "fifo" not in cut.using(fifo=False)._spec.fields({})
