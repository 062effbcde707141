"""The problems that a worker reports for the process of its relay."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from processes import environment, until
from taskd_worker._worker.guard import clock
from taskd_worker._worker.relay_process import RelayProcess

APP = """
import os, time
from taskd_worker import App, Outbox

if not os.path.exists("configured"):
    raise OSError("postgresql://shop:secret@db?password=secret or password='a secret'")
while not os.path.exists("go"):
    time.sleep(0.02)
app = App("shop")
Outbox(app, "sqlite:///shop.db")
"""


@pytest.fixture
def relay(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RelayProcess]:
    (tmp_path / "relayed.py").write_text(APP)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", environment()["PYTHONPATH"])
    config = {"target": "relayed:app", "log_level": "INFO", **dict.fromkeys(["celery", "django", "dev_url"])}
    relay = RelayProcess(config, "relay")
    relay.is_wanted = True
    yield relay
    relay.close()


def problems_at(relay: RelayProcess, time: float) -> list[str]:
    relay.advance(time)
    return relay.problems


def test_failures_are_reported_from_the_second_until_a_relay_is_stable(relay: RelayProcess) -> None:
    for count in (0, 1):
        relay.advance(clock() + 60)
        pid, status = os.waitpid(relay._process.pid, 0)
        relay.reaped(pid, os.waitstatus_to_exitcode(status))
        assert len(relay.problems) == count
    cause = "OSError: postgresql://db?password=*** or password=***"
    assert relay.problems == [f"the outbox relay keeps failing: it failed: {cause}"]

    Path("configured").touch()
    started_at = clock() + 60
    relay.advance(started_at)
    assert "keeps failing" in problems_at(relay, started_at + 20)[0]
    stuck = ["the outbox relay is stuck loading the app"]
    until(lambda: problems_at(relay, started_at + 40) == stuck, "the report")
    Path("go").touch()
    until(lambda: not problems_at(relay, started_at + 40), "the end of the report")
