"""Flask, SQLAlchemy, Django and Sentry in both pools."""

from pathlib import Path

import pytest
from processes import WORKER, Dev, Worker, environment, until
from taskd_worker import App


@pytest.mark.parametrize("pool", ["thread", "process"])
def test_tasks_share_no_state_and_crashes_reach_sentry(dev: Dev, tmp_path: Path, pool: str) -> None:
    client = App("storefront", url=dev.url, request_timeout=60)
    visit, crash, hang = (client.task(name=name)(lambda *_: None) for name in ("visit", "crash", "hang"))
    command = [*WORKER, "run", "storefront:app", "--pool", pool, "--concurrency", "2"]
    events = tmp_path / "events"
    events.touch()
    with Worker(tmp_path, command, environment(TASKD_URL=dev.url)) as worker:
        for count, (a, b) in enumerate(["ab", "cd"], 1):
            results = client.results(visit.submit_many([(a, b), (b, a)]), 60)
            assert [result["session"] for result in results] == [[a], [b]]
            assert all(result["cache"] == result["cache"][:1] * count for result in results)
        until(lambda: sorted((tmp_path / "queued").read_text().split()) == list("abcd"), "the log records")
        assert "on import" not in worker.log()
        crash.using(on_lost="fail").submit()
        until(lambda: "storefront.crash: the handler process exited" in events.read_text(), "the crash")
        hang.using(timeout="1s").submit()
        until(lambda: "storefront.hang" in events.read_text(), "the timeout")
