"""The Python SDK on Windows, with unusual databases, and with relays that fail.

Windows is emulated. To use a real interpreter instead, set `TASKD_WINDOWS_PYTHON` to a command such as
`wine python.exe`. It needs pydantic, psycopg, Celery, Django and django-tasks.
"""

import contextlib
import os
import shlex
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import psycopg
import psycopg2
import pytest
from conftest import provided
from harness.cluster import Node, single_node
from harness.postgres import Postgres
from harness.processes import DEADLINE_S, Process, poll
from harness.sdks import CLIENTS
from taskd_worker import App, Outbox
from taskd_worker._outbox import database

TEXT = "Žemaitė \U0001f600"
WORKER = [sys.executable, "-m", "taskd_worker"]
WINDOWS = (
    [*shlex.split(os.environ["TASKD_WINDOWS_PYTHON"]), "portable.py"]
    if "TASKD_WINDOWS_PYTHON" in os.environ
    else [sys.executable, "portable.py", "--emulate-windows"]
)

# Each applies to the relay's process and has the expected report.
FAULTS = {
    "driver": ("sys.modules.update(psycopg=None, psycopg2=None)", "pip install 'psycopg[binary]'"),
    "url": ("os.environ['SUITE_DATABASE'] += '?colour=red'", "'colour' is unknown to libpq"),
    "round": ("Relay._round = lambda *_: 1 / 0", "the outbox relay has failed: ZeroDivisionError"),
    "import": ("raise ValueError('db://me:secret@host')", "keeps failing: it failed: ValueError: db://host"),
    "crash": ("os.kill(os.getpid(), 9)", "keeps failing: it was killed by SIGKILL"),
}
FAULTY_APP = """
import os, sys
from taskd_worker._outbox.relay import Relay

if sys.argv[0].endswith("relaying.py"):
    {}
from portable import app
"""
IMPATIENT_WORKER = """
import runpy
from taskd_worker._worker import relay_process

relay_process._RESTART_SECONDS_MIN = 0.1
runpy.run_module("taskd_worker", run_name="__main__")
"""


@pytest.fixture(scope="module")
def postgres(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Postgres]:
    with contextlib.ExitStack() as opened:
        yield Postgres(opened, provided("TASKD_POSTGRES"), tmp_path_factory.mktemp("postgres") / "log")


class Site:
    """The app `portable`, with a node and a database of its own."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path, node: Node, server: Postgres) -> None:
        self.node = node
        self.directory = directory
        self._stack = stack
        self._server = server
        self._name = f"portable{os.urandom(4).hex()}"
        self.database = server.url(self._name)
        shutil.copy(Path(__file__).parent / "apps/portable.py", directory)
        (directory / "taskd_worker").symlink_to(CLIENTS / "python/src/taskd_worker")

    def create_database(self, encoding: str = "UTF8") -> None:
        with psycopg.connect(self._server.url("postgres"), autocommit=True) as connection:
            connection.execute(f"CREATE DATABASE {self._name} ENCODING '{encoding}' TEMPLATE template0")
        Outbox(App("portable"), self.database).create_table()

    def start(self, *command: str) -> Process:
        env = {"TASKD_URL": self.node.url, "SUITE_DATABASE": self.database}
        process = Process(command, self.directory / f"{os.urandom(4).hex()}.log", env=env)
        self._stack.callback(process.close)
        return process

    def status(self) -> str:
        return " ".join(self.node.cli("cluster", "status", check=False).split())


@pytest.fixture
def site(stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, postgres: Postgres) -> Site:
    node = single_node(taskd, tmp_path, {"coordination.session_timeout": "20s"})
    return Site(stack, tmp_path, stack.enter_context(contextlib.closing(node)), postgres)


def test_windows_can_submit_but_rejects_a_worker(site: Site) -> None:
    site.create_database()
    site.start(*WORKER, "run", "portable:app", "--pool=thread")
    client = site.start(*WINDOWS)
    assert client.wait() == 0, client.output()
    kinds = {view["kind"] for view in site.node.get("/v1/workers")["kinds"] if view["queued"]}
    assert {kind.partition(".")[0] for kind in kinds} == {"celery", "portable-dj"}
    for arguments, code, text in [
        (["outbox", "status"], 0, "portable.echo"),
        (["check"], 0, "0 incompatible"),
        (["run"], 1, "taskd-worker: a worker cannot run on this platform"),
        (["dev"], 1, "taskd-worker: a worker cannot run on this platform"),
    ]:
        command = site.start(*WINDOWS, *arguments, "portable:app")
        assert (command.wait(), text in command.output()) == (code, True), command.output()


@pytest.mark.parametrize("encoding", ["SQL_ASCII", "LATIN1"])
def test_the_outbox_works_in_any_encoding(site: Site, encoding: str) -> None:
    site.create_database(encoding)
    site.start(*WORKER, "run", "portable:app", "--pool=thread")
    for driver in (psycopg, psycopg2):
        app = App("portable", url=site.node.url, token="", request_timeout=DEADLINE_S)
        outbox = Outbox(app, lambda driver=driver: driver.connect(site.database))
        echo = app.task(name="echo")(lambda text: text)
        with contextlib.closing(driver.connect(site.database)) as connection:
            now = outbox.add(connection, echo.using(fair=TEXT).step(TEXT))
            later = outbox.add(connection, echo.using(delay="1h").step(TEXT))
            connection.commit()
        assert later.status().state == "scheduled"
        assert now.result(DEADLINE_S) == TEXT


def test_a_handle_does_not_reuse_a_database_connection_after_a_pause(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.create_database()
    opened: list[psycopg.Connection] = []
    outbox = Outbox(App("portable"), lambda: opened.append(psycopg.connect(site.database)) or opened[-1])
    for seconds, closed in [(DEADLINE_S, [False]), (DEADLINE_S, [False]), (0, [True, False])]:
        monkeypatch.setattr(database, "_IDLE_SECONDS_MAX", seconds)
        outbox._table.owner()
        assert [connection.closed for connection in opened] == closed
    outbox._table.database.disconnect()


@pytest.mark.parametrize("fault", FAULTS)
def test_a_failing_relay_degrades_the_cluster(site: Site, fault: str) -> None:
    statement, report = FAULTS[fault]
    site.create_database()
    (site.directory / "faulty.py").write_text(FAULTY_APP.format(statement))
    site.start(sys.executable, "-c", IMPATIENT_WORKER, "run", "faulty:app", "--pool=thread")
    assert "DEGRADED" in poll(report, lambda: report in (status := site.status()) and status)
