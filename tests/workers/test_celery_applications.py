"""Public applications run their own tasks with their own dependencies, and without changes to their source.

Only `CELERY_LOADER` moves them to taskd. Their settings still name Redis as the broker.
"""

import contextlib
import json
import os
import signal
import socketserver
import threading
from itertools import takewhile
from pathlib import Path

import pytest
from conftest import provided
from harness.cluster import single_node
from harness.installation import start_redis, virtual_env
from harness.postgres import Postgres
from harness.processes import Process, free_port, run
from harness.sdks import CLIENTS

pytestmark = pytest.mark.long

FILES = Path(__file__).with_name("frameworks") / "celery_applications"


class Deployment:
    def __init__(self, stack: contextlib.ExitStack, directory: Path, taskd: Path, python: Path) -> None:
        self._stack = stack
        self._directory = directory
        self._python = python
        self._node = single_node(taskd, directory, {"coordination.session_timeout": "20s"})
        stack.callback(self._node.close)
        # The port is reserved, and nothing listens on it.
        self.former_broker = f"redis://127.0.0.1:{free_port()}"
        self.env = {
            "CELERY_LOADER": "taskd_worker.celery:Loader",
            "HOME": str(directory),
            "PYTHONPATH": os.pathsep.join([str(FILES), str(CLIENTS / "python/src")]),
            "TASKD_URL": self._node.url,
            "TMPDIR": str(directory),
        }

    def run(self, *arguments: str | Path) -> str:
        return run([self._python, *arguments], self._directory, self.env)

    def start_worker(self, app: str) -> Process:
        command = [str(self._python), "-m", "taskd_worker", "run", "--celery", app, "--concurrency=1"]
        worker = Process(command, self._directory / "worker.log", env=self.env)
        self._stack.callback(worker.close)
        worker.until("the worker connects", lambda: "is connected" in worker.output())
        return worker


def start_mail_server(stack: contextlib.ExitStack, mails: list[bytes]) -> int:
    """Starts an SMTP server that rejects its first connection with a temporary error. Returns its port."""
    greetings = iter([b"421 busy\r\n"])

    class Session(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            self.wfile.write(next(greetings, b"220 ready\r\n"))
            for command in self.rfile:
                if command.upper() == b"DATA\r\n":
                    self.wfile.write(b"354 continue\r\n")
                    mails.append(b"".join(takewhile(lambda line: line != b".\r\n", self.rfile)))
                self.wfile.write(b"250 ok\r\n")

    server = stack.enter_context(socketserver.TCPServer(("127.0.0.1", 0), Session))
    threading.Thread(target=server.serve_forever).start()
    stack.callback(server.shutdown)
    return server.server_address[1]


def test_pretalx_on_celery_5_4(stack: contextlib.ExitStack, tmp_path: Path, taskd: Path) -> None:
    site = Deployment(stack, tmp_path, taskd, virtual_env("pretalx", "pretalx==2024.3.1"))
    assert site.run("-c", "import celery; print(celery.__version__)") == "5.4.0\n"
    mails: list[bytes] = []
    site.env |= {
        "DJANGO_SETTINGS_MODULE": "pretalx.settings",
        "PRETALX_CELERY_BACKEND": site.former_broker,
        "PRETALX_CELERY_BROKER": site.former_broker,
        "PRETALX_CONFIG_FILE": os.devnull,
        "PRETALX_DATA_DIR": str(tmp_path / "pretalx"),
        "PRETALX_MAIL_HOST": "127.0.0.1",
        "PRETALX_MAIL_PORT": str(start_mail_server(stack, mails)),
    }
    site.run("-m", "pretalx_user")
    assert mails == []

    # The periodic task publishes a task for each mail, and the first of those retries.
    worker = site.start_worker("pretalx.celery_app")
    worker.until("the mails arrive", lambda: len(mails) >= 2)
    worker.signal(signal.SIGTERM)
    assert "Retry in 1s" in worker.finish()
    assert [b"To: chair@queues.test" in mail for mail in mails] == [True, True]


def test_nautobot_with_its_liveness_bootstep(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path
) -> None:
    database = Postgres(stack, provided("TASKD_POSTGRES"), tmp_path / "postgres.log")
    python = virtual_env("nautobot", "nautobot==3.3.0")
    site = Deployment(stack, tmp_path, taskd, python)
    heartbeat = tmp_path / "heartbeat"
    readiness = tmp_path / "readiness"
    site.env |= {
        "NAUTOBOT_CELERY_BROKER_URL": site.former_broker,
        "NAUTOBOT_CELERY_WORKER_HEARTBEAT_FILE": str(heartbeat),
        "NAUTOBOT_CELERY_WORKER_READINESS_FILE": str(readiness),
        "NAUTOBOT_CONFIG": str(FILES / "nautobot_settings.py"),
        "NAUTOBOT_DB_NAME": database.env["PGDATABASE"],
        **{f"NAUTOBOT_DB_{name}": database.env[f"PG{name}"] for name in ("HOST", "PORT", "USER")},
        # Nautobot also uses Redis for its cache.
        "NAUTOBOT_REDIS_HOST": "127.0.0.1",
        "NAUTOBOT_REDIS_PORT": str(start_redis(stack, tmp_path)),
    }
    site.run(python.with_name("nautobot-server"), "migrate", "--run-syncdb", "--skip-checks")

    worker = site.start_worker("nautobot_worker")
    worker.until("the probes pass", lambda: heartbeat.exists() and readiness.exists())
    assert json.loads(site.run("-m", "nautobot_user")) == {
        "states": ["SUCCESS", "FAILURE", "SUCCESS"],
        "has_error_log": True,
        "export": ["Acme", "Globex"],
        "workers": 1,
        "is_on_status_page": True,
    }
    heartbeat.unlink()
    worker.until("the bootstep's timer fires again", heartbeat.exists)
    worker.signal(signal.SIGTERM)
    worker.finish()
    assert not heartbeat.exists()
    assert not readiness.exists()
