"""Transactions that commit or roll back, while relays and PostgreSQL are killed."""

import contextlib
import functools
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import psycopg
from harness.outbox import Ledger
from harness.postgres import Postgres
from harness.released import ReleasedRelays
from harness.sdks import SDKS, previous_release

from .load import Report, Service, Task

BATCH_TRANSACTIONS = 24
# Each relay's application name in PostgreSQL, and the name of its count.
RELAYS = {
    "released-python": "rows of the released Python relay",
    "released-typescript": "rows of the released TypeScript relay",
    "python": "rows of the Python relay",
    "typescript": "rows of the TypeScript relay",
}
# The time in which the relays notice that the lease has another holder.
HAND_OVER_S = 3
# Records the relay that has submitted each row, and the name under which each relay requests the lease.
RECORD_RELAYS = """
    CREATE TABLE relayed (number serial, relay text);
    CREATE FUNCTION record_relay() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO relayed (relay) VALUES (current_setting('application_name'));
        RETURN NULL;
    END $$;
    CREATE TRIGGER record_relay AFTER UPDATE ON taskd_outbox FOR EACH ROW
        WHEN (OLD.state = 'ready' AND NEW.state = 'sent') EXECUTE FUNCTION record_relay();
    CREATE TABLE relays (relay text PRIMARY KEY, holder text);
    CREATE FUNCTION record_holder() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO relays VALUES (current_setting('application_name'), NEW.holder)
            ON CONFLICT (relay) DO UPDATE SET holder = excluded.holder;
        RETURN NEW;
    END $$;
    CREATE TRIGGER record_holder BEFORE INSERT ON taskd_outbox_lease FOR EACH ROW
        EXECUTE FUNCTION record_holder()"""
# Gives the lease to the relay that has been idle for the longest time.
HAND_OVER = """
    UPDATE taskd_outbox_lease SET expires_at = now() + interval '10 s', holder = (
        SELECT holder FROM relays LEFT JOIN relayed USING (relay)
        GROUP BY holder ORDER BY max(number) NULLS FIRST LIMIT 1)"""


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
    """A database, and for each SDK a producer, a worker and a relay of the previous release.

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
        ledger.sql(RECORD_RELAYS)
        relay = ReleasedRelays(stack, ledger, release=previous_release()).start
        worker = functools.partial(ledger.start, "run", "--processes", "1")
        self.services: Sequence[Service] = [
            *(Service(functools.partial(relay, sdk, PGAPPNAME=f"released-{sdk}")) for sdk in SDKS),
            *(Service(functools.partial(worker, sdk=sdk, PGAPPNAME=sdk)) for sdk in SDKS),
        ]
        self.faults: Sequence[Callable[[], None]] = [*(each.crash for each in self.services), self._crash]
        self.actions: Sequence[tuple[float, Callable[[int], None]]] = [(3, self._transact)]

    def _transact(self, call: int) -> None:
        # After a fault, the next call selects the same relay.
        with contextlib.suppress(psycopg.OperationalError):
            self._ledger.sql(HAND_OVER)
        time.sleep(HAND_OVER_S)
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
        relayed = dict(self._ledger.sql("SELECT relay, count(*) FROM relayed GROUP BY 1"))
        report.counts |= {name: relayed.get(relay, 0) for relay, name in RELAYS.items()}
        return report
