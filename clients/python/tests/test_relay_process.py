"""The problems that a worker reports for the process of its relay."""

import os

import pytest
from processes import environment
from taskd_worker._worker.guard import clock
from taskd_worker._worker.relay_process import RelayProcess


def test_repeated_failures_are_reported_until_a_relay_is_stable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", environment()["PYTHONPATH"])
    relay = RelayProcess({"celery": None, "django": None, "target": "absent:app"}, "relay")
    relay.is_wanted = True
    reports = []
    for _ in range(2):
        relay.advance(clock() + 60)
        pid, status = os.waitpid(relay._process.pid, 0)
        relay.reaped(pid, os.waitstatus_to_exitcode(status))
        reports.append(relay.problems)
    assert reports[0] == []
    assert reports[1][0].startswith("the outbox relay keeps failing: it cannot start: no module named")

    started_at = clock() + 60
    try:
        for seconds, problems in [(0, reports[1]), (20, reports[1]), (40, [])]:
            relay.advance(started_at + seconds)
            assert relay.problems == problems
    finally:
        relay.close()
