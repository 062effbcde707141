"""The relays of an earlier release, from the compatibility fixtures."""

import contextlib
import itertools
import sys
from pathlib import Path

from .outbox import TARGETS, Ledger
from .processes import ROOT, Process
from .sdks import NPM_PACKAGE, Project, unpack


class ReleasedRelays:
    """Starts relays for the outbox of a ledger."""

    def __init__(self, stack: contextlib.ExitStack, ledger: Ledger, release: int = 4) -> None:
        self._stack = stack
        self._ledger = ledger
        archive = ROOT / f"tests/released/{release}/sdks.tar.gz"
        self._clients = unpack(archive, ledger.directory.with_name("released"))
        self._directory = Project(stack, self._clients, self._clients).directory
        (self._directory / "node_modules/pg").symlink_to(NPM_PACKAGE / "node_modules/pg")
        self._numbers = itertools.count(1)

    def start(self, sdk: str, **env: str) -> Process:
        commands: dict[str, list[str | Path]] = {
            "python": [sys.executable, "-m", "taskd_worker"],
            "typescript": ["node", self._clients / "typescript/dist/cli.js"],
        }
        name = f"released-{sdk}-{next(self._numbers)}"
        process = Process(
            [*commands[sdk], "relay", TARGETS[sdk], "--name", name],
            self._directory / f"{name}.log",
            env=self._ledger.env | {"PYTHONPATH": str(self._clients / "python/src")} | env,
        )
        self._stack.callback(process.close)
        return process
