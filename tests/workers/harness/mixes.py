"""Generates transactions for the actions of the app `ledger`, whose outcome does not depend on timing.

A *calm* round fits the window, so the outbox must submit all rows in their order. A *burst* exceeds it, and
the outbox then chooses by kind, priority and fairness key. Related calls of a burst share these three,
except that debounced calls share only their kind.
"""

import random
from collections import Counter
from typing import Any, Literal, NamedTuple

WINDOW = 10
ACTIONS = ("create", "charge", "announce")
# The lock that another task holds until all rows of a round have been submitted.
GATE = "gate"
# The groups of each pattern in a burst. Those of a single pattern can fill the window.
BURST_GROUPS = 6
# The waiting times that outlast the test.
NEVER = "1d"

Options = dict[str, Any]
# A `gated` task finishes after the gate has opened. A `retrying` task fails once, and then waits.
Fate = Literal["finishes", "gated", "retrying", "never starts"]


class Call(NamedTuple):
    action: str
    # `GROUP.INDEX`, which is also the result of the task.
    label: str
    # `at` is in milliseconds from the start of the round.
    options: Options
    failures: int = 0
    fate: Fate = "finishes"


class Transaction(NamedTuple):
    calls: list[Call]
    mode: Literal["add", "bulk", "rollback"]


class Generator:
    """Each pattern takes a name, and returns a group of related calls."""

    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)
        self._is_burst = False
        self._groups = 0
        # The first calls with an idempotency key in earlier rounds.
        self._keyed: list[Call] = []

    def round(self, is_burst: bool) -> list[Transaction]:
        self._is_burst = is_burst
        groups = self._all_patterns()
        while not is_burst and max(Counter(call.action for it in groups for call in it).values()) > WINDOW:
            groups = self._all_patterns()
        self._keyed += [group[0] for group in groups if "key" in group[0].options]
        self._random.shuffle(groups)
        transactions = [Transaction(self._independent(self._name()), "rollback")]
        while groups:
            count = self._random.randint(1, len(groups))
            calls, groups = self._interleave(groups[:count]), groups[count:]
            # Some groups span two transactions.
            cut = self._random.choice([0, self._random.randrange(len(calls))])
            for part in filter(None, (calls[:cut], calls[cut:])):
                transactions.append(Transaction(part, self._random.choice(["add", "bulk"])))
        return transactions

    def _all_patterns(self) -> list[list[Call]]:
        patterns = [
            self._independent,
            self._sequence,
            self._timed_sequence,
            self._gated,
            self._keys,
            self._debounce,
            self._retrying,
            self._distant,
        ]
        return [pattern(self._name()) for pattern in patterns * (BURST_GROUPS if self._is_burst else 1)]

    def _interleave(self, groups: list[list[Call]]) -> list[Call]:
        turns = [iterator for group in groups for iterator in [iter(group)] * len(group)]
        self._random.shuffle(turns)
        return [next(turn) for turn in turns]

    def _name(self) -> str:
        self._groups += 1
        return f"g{self._groups}"

    def _action(self) -> str:
        return self._random.choices(ACTIONS, [1, 6, 1] if self._is_burst else None)[0]

    def _actions(self, count: int) -> list[str]:
        """Returns the actions of calls whose order matters."""
        return [self._action()] * count if self._is_burst else self._random.sample(ACTIONS, count)

    def _priority(self) -> Options:
        # The steps are larger than the aging during a round.
        return {"priority": self._random.choice([-50, 0, 0, 50])}

    def _place(self) -> Options:
        return self._priority() | self._random.choice([{}, {"fair": f"tenant-{self._random.randrange(5)}"}])

    def _places(self, count: int) -> list[Options]:
        """Returns the priorities and fairness keys of calls that the cluster merges."""
        return [self._place()] * count if self._is_burst else [self._place() for _ in range(count)]

    def _independent(self, name: str) -> list[Call]:
        calls = []
        for index in range(3):
            failures = self._random.choice([0, 0, 1, 2])
            options = self._place() | {"retries": failures, "retry_backoff": "50ms"}
            options |= self._random.choice([{}, {"delay": f"{self._random.randrange(1, 800)}ms"}])
            calls.append(Call(self._action(), f"{name}.{index}", options, failures))
        return calls

    def _sequence(self, name: str) -> list[Call]:
        options = self._place() | {"lock": name}
        return [Call(action, f"{name}.{index}", options) for index, action in enumerate(self._actions(3))]

    def _timed_sequence(self, name: str) -> list[Call]:
        action, options = self._action(), self._place() | {"lock": name, "at": self._random.randrange(1, 800)}
        return [Call(action, f"{name}.{index}", options) for index in range(3)]

    def _gated(self, name: str) -> list[Call]:
        """Returns calls with different priorities, which decide the order because all of them wait."""
        return [
            Call(action, f"{name}.{index}", self._priority() | {"lock": GATE}, fate="gated")
            for index, action in enumerate(self._actions(3))
        ]

    def _keys(self, name: str) -> list[Call]:
        """Returns calls with one idempotency key, of which the first wins, and one with an earlier key."""
        action = self._action()
        calls = [
            Call(action, f"{name}.{index}", place | {"key": name})
            for index, place in enumerate(self._places(2))
        ]
        for earlier in self._random.sample(self._keyed, min(len(self._keyed), 1)):
            calls.append(Call(earlier.action, f"{name}.2", self._place() | {"key": earlier.options["key"]}))
        return calls

    def _debounce(self, name: str) -> list[Call]:
        """Returns calls of which only the last has a short delay, so that the task starts after all."""
        action, delays = self._action(), [NEVER, NEVER, "50ms"]
        places = [self._place() for _ in delays]
        return [
            Call(action, f"{name}.{index}", place | {"unique": name, "debounce": delays[index]})
            for index, place in enumerate(places)
        ]

    def _retrying(self, name: str) -> list[Call]:
        options = {"retries": 1, "retry_backoff": NEVER, "retry_backoff_max": NEVER}
        return [
            Call(self._action(), f"{name}.{index}", self._place() | options, 1, "retrying")
            for index in range(2)
        ]

    def _distant(self, name: str) -> list[Call]:
        """Returns a call that waits in the table, or one that waits in the cluster."""
        options = self._random.choice([{"delay": NEVER}, {"unique": name, "debounce": NEVER}])
        return [Call(self._action(), f"{name}.0", self._place() | options, fate="never starts")]
