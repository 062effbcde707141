"""The applications in `frameworks` on PostgreSQL, through a database restart and a rolling deployment.

All applications have the same HTTP API, which submits tasks. `pay` writes a debit and a credit in one
transaction, and fails before the commit for every fifth order. Release 2 adds the task `refund`.
"""

import contextlib
import http.client
import json
import shutil
import signal
import time
from dataclasses import dataclass
from datetime import date, timedelta
from pathlib import Path
from typing import Any

import pytest
from conftest import provided
from harness.cluster import single_node
from harness.postgres import Postgres
from harness.processes import DEADLINE_S, Process, free_port, is_listening, poll, run
from harness.sdks import CLIENTS, NPM_PACKAGE, Worker

pytestmark = pytest.mark.long

WORKERS = 2
CONCURRENCY = 4
SLOTS = WORKERS * CONCURRENCY
# The number of tasks that are submitted together.
BATCH = 100


@dataclass(frozen=True)
class Application:
    web: str
    worker: str
    path: str = "/"


DJANGO = "python -m django runserver --noreload 127.0.0.1:{port}"
PYTHON = {
    "flask": ("python -m flask --app flask_shop:web run --port {port}", "flask_shop:app", "/"),
    "django": (DJANGO, "--django django_shop.settings", "/"),
    "django-app": (DJANGO, "django_shop.worker:app", "/app/"),
    "fastapi": ("python -m uvicorn fastapi_shop:web --port {port}", "fastapi_shop:app", "/"),
}
APPLICATIONS = {
    f"{name}-{pool}": Application(web, f"python -m taskd_worker run {target} --pool {pool}", path)
    for name, (web, target, path) in PYTHON.items()
    for pool in ("thread", "process")
}
APPLICATIONS["nest"] = Application(
    "node nest/dist/main.js {port}", "node node_modules/taskd-worker/dist/cli.js run nest/dist/tasks.js"
)


def order(number: int) -> dict[str, Any]:
    """The amount has more digits than a float can represent."""
    return {
        "number": number,
        "amount": f"{10**16 + number}.01",
        "day": str(date(2024, 1, 1) + timedelta(number)),
    }


class Shop:
    """A node, a database, and the processes of one application."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path, taskd: Path, name: str) -> None:
        self._stack, self._application = stack, APPLICATIONS[name]
        self._python = provided("TASKD_FRAMEWORKS_PYTHON")
        self._directory = directory / "shop"
        shutil.copytree(Path(__file__).with_name("frameworks"), self._directory)
        if name == "nest":
            self._build_nest()
        self.database = Postgres(stack, provided("TASKD_POSTGRES"), directory / "postgres.log")
        self.query((self._directory / "schema.sql").read_text())
        self.node = single_node(taskd, directory, {"coordination.session_timeout": "20s"})
        stack.callback(self.node.close)
        # The name and the order number of each task, by its ID.
        self.submitted: dict[str, tuple[str, int]] = {}

    def _build_nest(self) -> None:
        package, modules = (
            self._directory / "node_modules/taskd-worker",
            self._directory / "nest/node_modules",
        )
        shutil.copytree(NPM_PACKAGE / "dist", package / "dist")
        shutil.copy(NPM_PACKAGE / "package.json", package)
        modules.symlink_to(provided("TASKD_NEST") / "node_modules")
        run([modules / ".bin/tsc"], modules.parent)

    def _start(self, name: str, line: str, release: int) -> Process:
        env = self.database.env | {
            "TASKD_URL": self.node.url,
            "SHOP_RELEASE": str(release),
            "PYTHONPATH": str(CLIENTS / "python/src"),
            "DJANGO_SETTINGS_MODULE": "django_shop.settings",
        }
        command = [str(self._python) if word == "python" else word for word in line.split()]
        process = Process(command, self._directory / f"{name}.log", env=env)
        self._stack.callback(process.close)
        return process

    def deploy_web(self, release: int) -> None:
        self._port = free_port()
        web = self._start(f"web{release}", self._application.web.format(port=self._port), release)
        web.until("the web server listens", lambda: is_listening(self._port))

    def deploy_worker(self, release: int, index: int) -> Worker:
        name = f"release{release}-{index}"
        line = f"{self._application.worker} --name {name} --concurrency {CONCURRENCY}"
        worker = Worker(name, self._start(name, line, release))
        worker.wait_until(self.node, "ready")
        return worker

    def query(self, sql: str) -> Any:
        return json.loads(run([self._python, "query.py", sql], self._directory, self.database.env))

    def submit(self, name: str) -> list[str]:
        for number in range(len(self.submitted), len(self.submitted) + BATCH):
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self._port, DEADLINE_S)) as web:
                headers = {"Content-Type": "application/json"}
                web.request("POST", self._application.path + name, json.dumps(order(number)), headers)
                response = web.getresponse()
                assert response.status < 300, response.read()
                self.submitted[json.load(response)["id"]] = (name, number)
        return list(self.submitted)[-BATCH:]

    def submit_paused(self, slots: int) -> list[str]:
        """Submits payments, and waits until each slot is in the middle of its own transaction."""
        self.query("INSERT INTO pauses DEFAULT VALUES")
        tasks = self.submit("pay")
        waiting = "SELECT pid FROM pg_stat_activity WHERE backend_xid IS NOT NULL AND query LIKE 'INSERT%'"
        poll(f"{slots} open transactions", lambda: len(self.query(waiting)) == slots)
        return tasks

    def resume(self) -> None:
        self.query("DELETE FROM pauses")

    def finished(self, tasks: list[str]) -> list[Any]:
        return list(self.node.post("/v1/tasks/wait", {"ids": tasks, "wait_ms": 0})["tasks"])

    def wait(self, tasks: list[str]) -> list[Any]:
        outcomes: dict[str, Any] = {}
        deadline = time.monotonic() + DEADLINE_S
        while pending := [task for task in tasks if task not in outcomes]:
            assert time.monotonic() < deadline, (len(pending), self.node.cli("task", "why", pending[0]))
            time.sleep(0.2)
            outcomes |= {outcome["id"]: outcome for outcome in self.finished(pending)}
        return list(outcomes.values())

    def calls(self, tasks: list[str]) -> int:
        return sum(len(self.node.attempts(task)) for task in tasks)

    def check(self, tasks: list[str]) -> list[Any]:
        """Waits for tasks, checks their outcomes and their rows, and returns the rows."""
        outcomes = self.wait(tasks)
        expected = []
        for outcome in outcomes:
            name, number = self.submitted[outcome["id"]]
            if name == "pay" and number % 5 == 0:
                assert (outcome["state"], outcome["error"]["message"]) == ("failed", "the card was declined")
                continue
            assert outcome["state"] == "succeeded", outcome
            _, amount, day = order(number).values()
            sides = {"credit": amount, "debit": f"-{amount}"} if name == "pay" else {name: f"-{amount}"}
            expected.append([[f"{side}-{number}", value, day] for side, value in sides.items()])

        numbers = [self.submitted[task][1] for task in tasks]
        selected = f"split_part(key, '-', 2)::integer = ANY(ARRAY{numbers})"
        sql = f"SELECT to_json(entries), amount FROM entries WHERE {selected} ORDER BY key"
        rows = [row | {"amount": amount} for row, amount in self.query(sql)]
        transactions: dict[int, list[list[str]]] = {}
        for row in rows:
            transactions.setdefault(row["transaction"], []).append([row["key"], row["amount"], row["day"]])
        assert sorted(transactions.values()) == sorted(expected)
        return rows


def restart_database(shop: Shop) -> None:
    interrupted = shop.submit_paused(SLOTS)
    shop.database.stop()
    offline = shop.submit("pay")
    poll("retries without a database", lambda: shop.calls(interrupted) >= BATCH + SLOTS)
    shop.database.start()
    shop.resume()
    shop.check(interrupted + offline)


def roll_out(shop: Shop, old: list[Worker]) -> None:
    # The web server is first, so that the new task is submitted while no worker has it.
    shop.deploy_web(release=2)
    refunds = shop.submit("refund")
    shop.check(shop.submit("pay"))
    assert shop.finished(refunds) == []
    for index, worker in enumerate(old):
        shop.deploy_worker(2, index)
        refunds += shop.submit("refund")
        shop.check(refunds)
        payments = shop.submit_paused(SLOTS + CONCURRENCY)
        worker.process.signal(signal.SIGTERM)
        worker.wait_until(shop.node, "draining")
        shop.resume()
        assert worker.process.wait() == 0
        assert {row["release"] for row in shop.check(payments)} == {1, 2}


@pytest.mark.usefixtures("npm_package")
@pytest.mark.parametrize("name", APPLICATIONS)
def test_rows_are_correct(stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, name: str) -> None:
    shop = Shop(stack, tmp_path, taskd, name)
    shop.deploy_web(release=1)
    workers = [shop.deploy_worker(1, index) for index in range(WORKERS)]
    first = shop.submit("pay")
    assert len({row["connection"] for row in shop.check(first)}) <= SLOTS, "connections are not reused"
    assert shop.calls(first) == BATCH

    restart_database(shop)
    recovered = len(shop.submitted)
    roll_out(shop, workers)
    assert {row["release"] for row in shop.check(shop.submit("pay"))} == {2}

    # Retries would hide a connection that stays broken, or an old worker that fails the new task.
    tasks = list(shop.submitted)
    assert shop.calls(tasks[recovered:]) == len(tasks) - recovered
    # A row that a failed task left in its session would be committed by a later task.
    rows = shop.check(tasks)
    print(f"{name}: {len(tasks):,} tasks wrote the expected {len(rows):,} rows")
