"""The default pool on macOS, which is emulated by the name of the platform."""

import os
import signal
from collections.abc import Iterator

import hazards
import pytest
from processes import WORKER, Worker, environment, until
from sites import Site, failure

# These modules choose their code by the name of the platform.
SITECUSTOMIZE = "import asyncio, ctypes, ssl, sys, sysconfig, urllib.request, uuid\nsys.platform = 'darwin'"

APP = """
import os
import hazards
from hazards import app

app._defaults = app._defaults._replace(process_pool=True)
hazards.note("imports", os.getpid())
"""


@pytest.fixture
def worker(site: Site) -> Iterator[Worker]:
    (site.directory / "sitecustomize.py").write_text(SITECUSTOMIZE)
    (site.directory / "mac.py").write_text(APP)
    # Only Linux can connect to a socket with a long path.
    (site.directory / "node").symlink_to(site.dev.directory / ".taskd")
    env = environment(TASKD_URL="unix:node/taskd.sock")
    env["PYTHONPATH"] += f"{os.pathsep}{site.directory}"
    command = [*WORKER, "run", "mac:app", "--concurrency=2", "--kill-grace=60s"]
    with Worker(site.directory, command, env) as started:
        yield started


def test_the_default_process_pool_does_not_fork(site: Site, worker: Worker) -> None:
    held = [hazards.hold.submit("go") for _ in range(2)]
    pids = {site.started(handle) for handle in held}
    assert pids == set(map(int, site.notes("imports")))
    assert len(pids) == 2
    site.open("go")
    hazards.app.results(held, 60)

    # The handler runs on the main thread, so a cancellation raises an exception in it.
    stuck = hazards.hang.submit("sleep")
    until(lambda: stuck.status().state == "running" and hazards.pid.submit().result(60), "the handler")
    stuck.cancel()
    assert failure(stuck).state == "cancelled"
    assert "SIGSEGV" in str(failure(hazards.crash.submit()))

    before = set(site.notes("imports"))
    worker.process.send_signal(signal.SIGHUP)
    until(lambda: str(hazards.pid.submit().result(60)) not in before, "the reload")
    assert str(hazards.pid.using(on_lost="fail").submit().result(60)) in site.notes("imports")
