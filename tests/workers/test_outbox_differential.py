"""The same generated calls have the same outcome, whether they are submitted directly or through the outbox.

Each round is played twice on one node and worker. The tasks that wait for a retry or a debounce accumulate,
so that they soon outnumber the window.
"""

import contextlib
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from conftest import provided
from harness.cluster import Node, single_node
from harness.mixes import GATE, WINDOW, Call, Fate, Generator, Transaction
from harness.outbox import Ledger
from harness.postgres import Postgres
from harness.processes import DEADLINE_S, poll
from harness.released import ReleasedRelays
from harness.sdks import SDKS

pytestmark = [pytest.mark.usefixtures("npm_package"), pytest.mark.parametrize("sdk", SDKS)]


class Outcome(NamedTuple):
    # The number of attempts for each action and argument.
    attempts: Counter[str]
    # The labels of each group with a lock, in the order of their starts.
    orders: dict[str, list[str]]
    # The result of each call's handle, which follows a merge.
    results: dict[str, str]
    # The state of each call that does not finish.
    states: dict[str, str]


def committed(transactions: list[Transaction]) -> list[Call]:
    return [call for calls, mode in transactions if mode != "rollback" for call in calls]


class Play:
    """A round on one path, `direct` or `outbox`."""

    def __init__(self, ledger: Ledger, path: str, transactions: list[Transaction], timeout_s: float) -> None:
        self._ledger = ledger
        self._path = path
        self._transactions = transactions
        self._timeout_s = timeout_s
        self._calls = committed(transactions)
        self._earlier_notes = len(ledger.notes())
        self._ids: dict[str, str] = {}
        # The earliest start of each delayed call, on the clock of the notes.
        self._due: dict[str, float] = {}

    def run(self) -> Outcome:
        file = f"gate-{self._earlier_notes}"
        self._ledger.call("gate", file, self._key(GATE))
        self._wait("the gate", self._notes)
        self._submit()
        failing = {f"{call.action} {call.label}" for call in self._calls if call.fate == "retrying"}
        self._wait("the rows and the failures", lambda: failing <= self._starts().keys() and self._is_sent())
        results = self._results("finishes")
        (self._ledger.directory / file).touch()
        results |= self._results("gated")
        self._wait("the retries", lambda: set(self._states("retrying").values()) <= {"retrying"})

        starts, orders = self._starts(), defaultdict(list)
        assert [name for name, due in self._due.items() if starts[name] < due] == [], "tasks started early"
        locked = {f"{call.action} {call.label}": call.label for call in self._calls if "lock" in call.options}
        for label in (locked[name] for name in starts if name in locked):
            orders[label.partition(".")[0]].append(label)
        attempts = Counter(note[2] for note in self._notes()[1:])
        return Outcome(attempts, dict(orders), results, self._states("never starts"))

    def _submit(self) -> None:
        start_ms = time.time_ns() // 10**6
        for calls, mode in self._transactions:
            if self._path == "direct" and mode == "rollback":
                continue
            for call in calls:
                if mode != "rollback" and call.fate == "finishes" and "delay" in call.options:
                    # The relay and the leader each round to a millisecond.
                    delay_ms = int(call.options["delay"].removesuffix("ms")) - 2
                    self._due[f"{call.action} {call.label}"] = time.monotonic() + delay_ms / 1000
            requests = [self._request(call, start_ms) for call in calls]
            ids = self._ledger.call("play", requests, "direct" if self._path == "direct" else mode)
            self._ids |= zip((call.label for call in calls), ids, strict=True)

    def _request(self, call: Call, start_ms: int) -> list[Any]:
        options = dict(call.options)
        for name in options.keys() & {"lock", "key", "unique"}:
            options[name] = self._key(options[name])
        if "at" in options:
            options["at"] += start_ms
        return [call.action, [call.label, call.failures], options]

    def _key(self, name: str) -> str:
        return f"{self._ledger.app}.{self._path}/{name}"

    def _wait(self, what: str, probe: Callable[[], object]) -> None:
        poll(f"{what} on the path `{self._path}`", probe, self._timeout_s)

    def _is_sent(self) -> bool:
        due = "state IN ('ready', 'scheduled') AND due_at < now() + interval '1 minute'"
        return not self._ledger.sql(f"SELECT 1 FROM taskd_outbox WHERE {due} LIMIT 1")

    def _notes(self) -> list[list[Any]]:
        return self._ledger.notes()[self._earlier_notes :]

    def _starts(self) -> dict[str, float]:
        """Returns the time of the first attempt for each action and argument, in the order of the times."""
        starts: dict[str, float] = {}
        for _, _, name, at in self._notes():
            starts.setdefault(name, at)
        return starts

    def _ids_with(self, fate: Fate) -> dict[str, str]:
        return {call.label: self._ids[call.label] for call in self._calls if call.fate == fate}

    def _results(self, fate: Fate) -> dict[str, str]:
        ids = self._ids_with(fate)
        return dict(zip(ids, self._ledger.call("results", list(ids.values()), self._timeout_s), strict=True))

    def _states(self, fate: Fate) -> dict[str, str]:
        return {label: self._ledger.call("state", id) for label, id in self._ids_with(fate).items()}


def compare(ledger: Ledger, transactions: list[Transaction], timeout_s: float = DEADLINE_S) -> Outcome:
    """`timeout_s` limits each wait on the path through the outbox."""
    direct = Play(ledger, "direct", transactions, DEADLINE_S).run()
    outbox = Play(ledger, "outbox", transactions, timeout_s).run()
    # The leader sets a timer for each direct submission with a start time, so those with the same time have
    # no exact order. The outbox must use the order of the calls.
    for call in committed(transactions):
        if "lock" in call.options and "at" in call.options:
            direct.orders[call.label.partition(".")[0]].sort()
    for field in Outcome._fields:
        assert getattr(outbox, field) == getattr(direct, field), f"the {field} differ for {transactions}"
    return direct


def check(ledger: Ledger, seed: int, rounds: int) -> None:
    ledger.start("relay")
    generator = Generator(seed)
    outcomes = [compare(ledger, generator.round(is_burst=number % 2 == 1)) for number in range(rounds)]
    results, sequences = sum(len(it.results) for it in outcomes), sum(len(it.orders) for it in outcomes)
    print(f"{ledger.sdk}: {results:,} results and {sequences:,} sequences were the same in {rounds} rounds")


def with_option(name: str, transactions: list[Transaction]) -> list[Transaction]:
    """Returns one transaction with the committed calls that have an option."""
    return [Transaction([call for call in committed(transactions) if name in call.options], "add")]


@pytest.fixture(scope="module")
def postgres(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Postgres]:
    with contextlib.ExitStack() as opened:
        yield Postgres(opened, provided("TASKD_POSTGRES"), tmp_path_factory.mktemp("postgres") / "log")


@pytest.fixture(scope="module")
def node(taskd: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    settings = {"coordination.session_timeout": "20s"}
    with contextlib.closing(single_node(taskd, tmp_path_factory.mktemp("node"), settings)) as started:
        yield started


@pytest.fixture
def ledger(stack: contextlib.ExitStack, tmp_path: Path, postgres: Postgres, node: Node, sdk: str) -> Ledger:
    """A ledger with a worker, but without a relay."""
    ledger = Ledger(stack, tmp_path, postgres, node.url, sdk)
    ledger.env["SUITE_WINDOW"] = str(WINDOW)
    ledger.start("run", "--no-relay", "--processes", "1", "--concurrency", "4")
    ledger.call("create")
    return ledger


def test_the_outbox_changes_no_outcome(ledger: Ledger, seed: int) -> None:
    check(ledger, seed, 3)


@pytest.mark.long
def test_many_rounds(request: pytest.FixtureRequest, ledger: Ledger, seed: int) -> None:
    check(ledger, seed, request.config.getoption("--rounds"))


@pytest.mark.long
def test_the_relay_of_release_4_fails_the_comparison(stack: contextlib.ExitStack, ledger: Ledger) -> None:
    """That relay submits one kind after the other, and counts retrying tasks against the window."""
    ReleasedRelays(stack, ledger).start(ledger.sdk)
    generator = Generator(1)
    with pytest.raises(AssertionError, match="the orders differ"):
        compare(ledger, with_option("lock", generator.round(is_burst=False)))
    with pytest.raises(TimeoutError, match="the rows and the failures on the path `outbox`"):
        compare(ledger, generator.round(is_burst=True), timeout_s=15)
