"""Generates programs for `apps/interpreter.py`, the events that they receive, and their expected results.

A program has rounds. Before each one, it publishes the round's name and waits for a signal with that name.
The events of a *live* round follow that signal, and race with the decisions. Those of other rounds precede
it. Only the latter have timeouts and timers in races, so no result depends on the speed of a node.
"""

import itertools
import math
import random
from dataclasses import dataclass
from typing import Any, NamedTuple

ROUNDS = 4
TOPICS = ("red", "green", "blue")


class Event(NamedTuple):
    """A message, a signal or the outcome of a step."""

    sequence: float
    # The entry in the program's trace.
    traced: object


NEVER = Event(math.inf, None)


@dataclass
class Member:
    """A step that can be part of a race."""

    kind: str
    topic: str | None = None
    outcome: Event = NEVER


def generate(seed: int) -> dict[str, Any]:
    model = Model(random.Random(seed))
    rounds = [model.round(number) for number in range(ROUNDS)]
    # The workflow must not finish while the events of a live round are being sent.
    model.operations.append(["round", "end"])
    rounds.append({"name": "end", "is_live": False, "events": []})
    expected = {"trace": model.trace, "published": model.published}
    return {"seed": seed, "operations": model.operations, "rounds": rounds, "expected": expected}


class Model:
    """Chooses operations that can finish, and applies the documented rules to them."""

    def __init__(self, chance: random.Random) -> None:
        self.operations: list[list[object]] = [["ballast"], ["publish"]]
        self.trace: list[object] = []
        self.published: list[object] = []
        self._chance = chance
        self._numbers = itertools.count(1)
        self._is_live = False
        self._messages: dict[str, list[Event]] = {topic: [] for topic in TOPICS}
        # The signals that have arrived, but that the program has not read.
        self._signals: dict[str, Event] = {}
        self._keyed: list[list[object]] = []
        # The members of earlier races whose results the program has not read.
        self._losers: dict[str, Member] = {}

    def round(self, number: int) -> dict[str, Any]:
        name, self._is_live = f"round-{number}", self._chance.random() < 0.5
        self.operations.append(["round", name])
        events = [self._event() for _ in range(self._chance.randint(1, 7))]
        actions = [self._race, self._receive, self._signal, self._step, self._publish, self._restart]
        for action in self._chance.choices(actions, [8, 4, 2, 3, 1, 1], k=self._chance.randint(2, 6)):
            action()
        return {"name": name, "is_live": self._is_live, "events": events}

    def _event(self) -> list[object]:
        number, roll = next(self._numbers), self._chance.random()
        # The interpreter modifies each list that it receives.
        event = Event(number, [number, "modified"])
        if roll < 0.1 and self._keyed:
            return self._chance.choice(self._keyed)
        if roll < 0.4:
            awaited = [name for name, loser in self._losers.items() if loser.kind == "signal"]
            unsent = [name for name in awaited if name not in self._signals]
            name = self._chance.choice([*unsent, f"signal-{number}"])
            self._signals[name] = event
            return ["signal", name, [number]]
        topic, key = self._chance.choice(TOPICS), self._chance.choice([None, f"key-{number}"])
        self._messages[topic].append(event)
        message: list[object] = ["send", topic, [number], key]
        if key:
            self._keyed.append(message)
        return message

    def _race(self) -> None:
        """Races new and earlier waits. A new member gives the race its own name in the history."""
        members = {self._name("receive"): Member("receive", self._chance.choice(TOPICS))}
        candidates = [
            *self._losers.items(),
            *((name, Member("signal")) for name in self._unstarted_signals()),
            *((self._name("receive"), Member("receive", topic)) for topic in TOPICS),
            (self._name("signal"), Member("signal")),
        ]
        for name, member in self._chance.sample(candidates, self._chance.randint(1, 3)):
            if member.topic is None or member.topic not in [other.topic for other in members.values()]:
                members[name] = member
        is_open = all(self._next(*member) == NEVER for member in members.items())
        if is_open and self._is_live:
            return
        for name in [name for name in members if name not in self._losers]:
            self.operations.append(["start", members[name].kind, name, members[name].topic])
        step = None
        if not self._is_live and (is_open or self._chance.random() < 0.5):
            step, outcome = self._start_step()
            members[step] = Member("step", outcome=outcome)
        names = self._chance.sample(list(members), len(members))
        winner = min(names, key=lambda name: self._next(name, members[name]).sequence)
        self._losers |= members
        self.operations.append(["first", names])
        self.trace.append(winner)
        self._read(winner, self._losers.pop(winner))
        # The step must finish before the next round's events, so that its position among them is known.
        if step and step != winner:
            self.operations.append(["wait", step])

    def _receive(self) -> None:
        topic, name = self._chance.choice(TOPICS), self._name("receive")
        if not self._is_live and self._chance.random() < 0.5:
            self.operations.append(["poll", name, topic])
            self.trace.append(
                self._messages[topic].pop(0).traced if self._messages[topic] else "MessageTimeout"
            )
        elif self._messages[topic]:
            self.operations.append(["start", "receive", name, topic])
            self._read(name, Member("receive", topic))

    def _signal(self) -> None:
        name = self._chance.choice([*self._unstarted_signals(), self._name("signal")])
        if name in self._signals or not self._is_live:
            timeout = None if self._is_live else "1ms"
            self.operations += [["start", "signal", name, timeout], ["result", name]]
            self.trace.append(self._signals.pop(name).traced if name in self._signals else "SignalTimeout")

    def _step(self) -> None:
        for name, outcome in [self._start_step() for _ in range(self._chance.randint(1, 2))]:
            self._read(name, Member("step", outcome=outcome))

    def _publish(self) -> None:
        self.operations.append(["publish"])
        self.published = self.trace[-2:]

    def _restart(self) -> None:
        self.operations += [["restart"], ["ballast"]]
        self._losers.clear()

    def _start_step(self) -> tuple[str, Event]:
        """Starts a sleep, a task or a child. A task or a child fails if it has no argument."""
        kind, number = self._chance.choice(["sleep", "sleep", "task", "child"]), next(self._numbers)
        name, fails = f"{kind}-{number}", self._chance.random() < 0.3
        self.operations.append(["start", kind, name, None if fails else [number]])
        traced = None if kind == "sleep" else "TaskFailed" if fails else [number, "modified"]
        return name, Event(next(self._numbers), traced)

    def _read(self, name: str, member: Member) -> None:
        self.operations.append(["result", name])
        self.trace.append(self._next(name, member).traced)
        if member.topic:
            self._messages[member.topic].pop(0)
        self._signals.pop(name, None)

    def _next(self, name: str, member: Member) -> Event:
        """Returns the event that would finish a step."""
        if member.topic:
            return next(iter(self._messages[member.topic]), NEVER)
        return self._signals.get(name, member.outcome)

    def _unstarted_signals(self) -> list[str]:
        return [name for name in self._signals if name not in self._losers]

    def _name(self, kind: str) -> str:
        return f"{kind}-{next(self._numbers)}"
