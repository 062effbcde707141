"""The app `ledger` of both SDKs, with a database of its own."""

import contextlib
import itertools
import json
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import psycopg

from .journal import read_journal
from .postgres import Postgres
from .processes import DEADLINE_S, Process, poll, run
from .sdks import CLIENTS, NPM_PACKAGE, ClientProcess, Project

COMMANDS: dict[str, list[str | Path]] = {
    "python": [sys.executable, "-m", "taskd_worker"],
    "typescript": ["node", NPM_PACKAGE / "dist/cli.js"],
}
TARGETS = {"python": "ledger:app", "typescript": "ledger.mjs"}
SCRIPTS = {"python": [sys.executable, "ledger.py"], "typescript": ["node", "ledger.mjs"]}


class Ledger:
    """`env` applies to the processes that are started afterwards."""

    def __init__(
        self, stack: contextlib.ExitStack, directory: Path, server: Postgres, url: str, sdk: str
    ) -> None:
        self.sdk = sdk
        self.app = f"ledger{os.urandom(4).hex()}"
        self.database = server.url(self.app)
        self._stack = stack
        project = Project(stack, directory)
        self.directory, self._records = project.directory, project.records.path
        (self.directory / "node_modules/pg").symlink_to(NPM_PACKAGE / "node_modules/pg")
        self.env = {
            "TASKD_URL": url,
            "PYTHONPATH": str(CLIENTS / "python/src"),
            "SUITE_APP": self.app,
            "SUITE_DATABASE": self.database,
            "SUITE_RECORDS": str(self._records),
            "SUITE_WINDOW": "10000",
        }
        self._numbers = itertools.count(1)
        self._clients: dict[str, ClientProcess] = {}
        _execute(server.url("postgres"), f"CREATE DATABASE {self.app}")
        stack.callback(_execute, server.url("postgres"), f"DROP DATABASE {self.app} WITH (FORCE)")

    def call(self, name: str, *args: object, sdk: str | None = None) -> Any:
        """Calls a function of the app, in a process that remains."""
        sdk = sdk or self.sdk
        if sdk not in self._clients:
            log = self.directory / f"{sdk}-client.log"
            self._clients[sdk] = ClientProcess(Process(SCRIPTS[sdk], log, env=self.env, piped=True))
            self._stack.callback(self._clients[sdk].close)
        return self._clients[sdk].call({"call": name, "args": args})

    def add(self, *args: object, task: str = "note", end: str = "commit", **options: object) -> str:
        return str(self.call("add", task, args, options, end))

    def result(self, id: str) -> Any:
        return self.call("result", id, DEADLINE_S)

    def start(
        self, command: str, *flags: str, sdk: str | None = None, wrapper: tuple[str, ...] = (), **env: str
    ) -> Process:
        """Starts `taskd-worker run` or `relay`, optionally through another command."""
        sdk = sdk or self.sdk
        name = f"{sdk}-{command}-{next(self._numbers)}"
        line = [*wrapper, *COMMANDS[sdk], command, TARGETS[sdk], "--name", name, *flags]
        process = Process(line, self.directory / f"{name}.log", env=self.env | env)
        self._stack.callback(process.close)
        return process

    def outbox(self, action: str, *flags: str) -> str:
        return run(
            [*COMMANDS[self.sdk], "outbox", action, TARGETS[self.sdk], *flags], self.directory, self.env
        )

    def sql(self, statement: str, *values: object) -> list[Any]:
        return _execute(self.database, statement, values)

    def insert(
        self, count: int, task: str = "note", lane: str = "''", due: str = "0", priority: int = 0
    ) -> None:
        """Inserts rows in bulk. `lane` and `due` (in seconds) are expressions of the row number `n`.

        The argument of each task is its lane.
        """
        kind = f"{self.app}.{task}"
        self.sql(f"""
            INSERT INTO taskd_outbox (id, kind, priority, lane, state, due_at, document)
            SELECT md5(gen_random_uuid()::text), '{kind}', {priority}, {lane},
                CASE WHEN {due} > 0 THEN 'scheduled' ELSE 'ready' END,
                clock_timestamp() + ({due}) * interval '1 s',
                json_build_object('kind', '{kind}', 'worker', true,
                    'payload', '{{"args":["' || {lane} || '"]}}')
            FROM generate_series(1, {count}) AS n""")

    def states(self) -> dict[str, int]:
        return dict(self.sql("SELECT state, count(*) FROM taskd_outbox WHERE state <> 'owner' GROUP BY 1"))

    def wait_for(self, **states: int) -> None:
        try:
            poll(f"rows in the states {states}", lambda: self.states() == states)
        except TimeoutError as error:
            raise AssertionError(f"{error}: {self.states()}") from None

    def holder(self) -> str | None:
        """Returns the name of the relay that holds the lease."""
        rows = self.sql("SELECT holder FROM taskd_outbox_lease WHERE expires_at > now()")
        return str(rows[0][0]).rpartition("-")[0] if rows else None

    def expire_lease(self) -> None:
        """Saves the time for which the successor of a relay would wait."""
        self.sql("UPDATE taskd_outbox_lease SET expires_at = now() - interval '1 s'")

    def notes(self) -> list[list[Any]]:
        """Returns the task, the attempt, the argument and the start time of each call of `note`."""
        return [json.loads(line) for line in read_journal(self._records)]


def _execute(url: str, statement: str, values: Sequence[object] = ()) -> list[Any]:
    with psycopg.connect(url, autocommit=True) as connection:
        cursor = connection.execute(statement, values or None)
        return cursor.fetchall() if cursor.description else []
