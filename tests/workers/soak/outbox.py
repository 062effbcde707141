"""Transactions that commit or roll back, while relays and PostgreSQL are killed."""

import contextlib
import functools
import itertools
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from harness.outbox import Ledger
from harness.postgres import Postgres
from harness.released import ReleasedRelays
from harness.sdks import SDKS

from .load import Report, Service, Task

BATCH_TRANSACTIONS = 24


def check(orders: Mapping[str, str], tasks: Mapping[str, Task], notes: Sequence[Sequence[Any]]) -> Report:
    """Checks the ledger's tasks and calls. `orders` has the task ID and the name of each committed row."""
    report = Report(pending=[f"the task {id} of a committed row" for id in orders if id not in tasks])
    for id in {*tasks, *(note[0] for note in notes)} - orders.keys():
        report.violations.append(f"Phantom: task {id} has no committed row")
    # A task that was created twice would repeat an attempt number.
    for (id, attempt), count in Counter((note[0], note[1]) for note in notes).items():
        if count > 1:
            report.violations.append(f"TwoTasks: attempt {attempt} of task {id} ran more than once")
    called = {(note[0], note[2]) for note in notes}
    for id in orders.keys() & tasks.keys():
        if (tasks[id].state, tasks[id].result) != ("succeeded", orders[id]) or (id, orders[id]) not in called:
            report.violations.append(f"WrongResult: row {orders[id]} has task {id}: {tasks[id]}")
    report.counts["outbox rows"] = len(orders) - len(report.pending)
    return report


class Outbox:
    """A database, a producer and a worker of each SDK, and a relay of release 0.4.

    Each worker includes a relay.
    """

    def __init__(
        self, stack: contextlib.ExitStack, directory: Path, url: str, token: str, package: Path, seed: int
    ) -> None:
        directory.mkdir()
        self._postgres = Postgres(stack, package, directory / "postgres.log")
        self._ledger = ledger = Ledger(stack, directory, self._postgres, url, "python")
        self._seed, self._transactions = seed, 0
        ledger.env["TASKD_BEARER"] = token
        ledger.call("create")
        ledger.sql("CREATE TABLE orders (name text PRIMARY KEY, task text)")
        released, sdks = ReleasedRelays(stack, ledger), itertools.cycle(SDKS)
        self.services: Sequence[Service] = [
            *(Service(functools.partial(ledger.start, "run", "--processes", "1", sdk=sdk)) for sdk in SDKS),
            Service(lambda: released.start(next(sdks))),
        ]
        self.faults: Sequence[Callable[[], None]] = [*(each.crash for each in self.services), self._crash]
        self.actions: Sequence[tuple[float, Callable[[int], None]]] = [(6, self._transact)]

    def _transact(self, call: int) -> None:
        start = self._transactions
        self._ledger.call("transact", start, BATCH_TRANSACTIONS, self._seed + start, sdk=SDKS[call % 2])
        self._transactions += BATCH_TRANSACTIONS

    def _crash(self) -> None:
        self._postgres.crash()
        self._postgres.start()

    def release(self) -> None:
        pass

    def check(self, tasks: Mapping[str, Task]) -> Report:
        # The rows are read last, so that they include those of all calls and tasks.
        finished, notes = self._transactions, self._ledger.notes()
        orders = dict(self._ledger.sql("SELECT task, name FROM orders"))
        own = {id: task for id, task in tasks.items() if task.kind.startswith(self._ledger.app)}
        report = check(orders, own, notes)
        report.counts["rollbacks"] = len({str(n + 1) for n in range(finished)} - {*orders.values()})
        return report
