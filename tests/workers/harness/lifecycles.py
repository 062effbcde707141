"""Generates trees of workflows for `apps/lifecycle.py`, and derives their steps, cleanups and final states.

A program is a list of rounds, each of which ends with a restart except for the last. A program cancels its
own root, so that even a cancellation in the middle of a restart has only one correct result.
"""

import itertools
import random
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from .marks import Mark

Operations = list[list[Any]]
Program = list[Operations]

DEPTH_MAX = 2


class Generator:
    """A *plain* program has no cancellation, unfinished child or failing cleanup."""

    def __init__(self, seed: int, is_plain: bool) -> None:
        self._chance = random.Random(seed)
        self._numbers = itertools.count(1)
        self._is_plain = is_plain

    def program(self, depth: int = 0) -> Program:
        rounds: Program = [[] for _ in range(self._chance.randint(*((1, 2) if depth else (2, 3))))]
        for operations, successor in itertools.pairwise(rounds):
            operations += self._block(depth)
            if self._disturbs(0.05):
                operations.append(["cancel-in-cleanup", self._name("cancel")])
            elif self._disturbs(0.2):
                operations.append(["cleanup", self._name("cleanup"), "failure", False])
                successor.append(["cancel-in-decision", self._name("cancel")])
            restart: list[Any] = ["restart"]
            for _ in range(self._chance.randint(0, 2)):
                restart = ["finally", self._name("step"), [restart]]
            operations.append(restart)
        rounds[-1] += self._block(depth)
        return rounds

    def _block(self, depth: int) -> Operations:
        return [self._operation(depth) for _ in range(self._chance.randint(2, 3))]

    def _operation(self, depth: int) -> list[Any]:
        if self._disturbs(0.03):
            return ["cancel-in-step", self._name("cancel")]
        weights = {"step": 6, "cleanup": 10, "finally": 2, "child": 4 * (depth < DEPTH_MAX), "fail": 0.5}
        match self._chance.choices(list(weights), list(weights.values()))[0]:
            case "step":
                return ["step", self._name("step")]
            case "cleanup":
                on = self._chance.choice(["always", "failure"])
                return ["cleanup", self._name("cleanup"), on, self._disturbs(0.2 if depth else 0.05)]
            case "finally":
                return ["finally", self._name("step"), [self._operation(depth)]]
            case "child":
                return self._child(depth + 1)
        return ["fail"]

    def _child(self, depth: int) -> list[Any]:
        name = self._name("child")
        kind = self._chance.choice(["versioned", "unversioned"])
        program = self.program(depth)
        if self._disturbs(0.3):
            program[-1].append(["linger", f"{name}-lingers"])
            return ["child", name, kind, program, "race"]
        return ["child", name, kind, program, self._chance.choice(["catch", "raise"])]

    def _disturbs(self, probability: float) -> bool:
        return not self._is_plain and self._chance.random() < probability

    def _name(self, kind: str) -> str:
        return f"{kind}-{next(self._numbers)}"


@dataclass
class History:
    """What a workflow has registered since its latest restart."""

    # The predecessor's cleanups for a failure.
    inherited: Operations
    cleanups: Operations = field(default_factory=list)
    cancels_in_cleanup: bool = False


class Expected:
    """Applies the documented rules to a program. Without `restarts`, its rounds form an ordinary loop."""

    def __init__(self, program: Program, restarts: bool) -> None:
        self.steps: list[str] = []
        self.cleanups: list[str] = []
        self.failed_cleanups: list[str] = []
        self._restarts = restarts
        self._is_cancelled = False
        self.state = self._workflow(program)

    def violations(self, state: str, message: str, marks: list[Mark]) -> Iterator[str]:
        if (steps := names(marks, "step")) != self.steps:
            yield f"steps: ran {steps} instead of {self.steps}"
        # The cleanups of unfinished children run concurrently.
        if (cleanups := sorted(names(marks, "cleanup"))) != sorted(self.cleanups):
            yield f"cleanups: ran {cleanups} instead of {sorted(self.cleanups)}"
        if state != self.state:
            yield f"state: {state} ({message}) instead of {self.state}"
        if self.failed_cleanups and not any(f"{name} failed" in message for name in self.failed_cleanups):
            yield f"hidden failure: {message!r} names none of {self.failed_cleanups}"
        if outdated := [mark.name for mark in marks if mark.seen["worker"] < mark.seen["required"]]:
            yield f"version: an older worker ran {outdated}"

    def _workflow(self, program: Program) -> str:
        earlier_failures = len(self.failed_cleanups)
        history = History([])
        for operations in program if self._restarts else [list(itertools.chain(*program))]:
            end = self._block(operations, history) or "succeeded"
            if history.cancels_in_cleanup:
                self._is_cancelled = True
                end = "cancelled"
            self._clean_up(history.cleanups, "always")
            if end == "restarted" and len(self.failed_cleanups) > earlier_failures:
                return "failed"
            if end != "restarted":
                break
            history = History([cleanup for cleanup in history.cleanups if cleanup[1] == "failure"])
        if end != "succeeded":
            self._clean_up(history.cleanups, "failure")
        return "failed" if len(self.failed_cleanups) > earlier_failures else end

    def _block(self, operations: Operations, history: History) -> str | None:
        """Returns how the operations end their function, if they do."""
        return next(filter(None, (self._apply(operation, history) for operation in operations)), None)

    def _apply(self, operation: list[Any], history: History) -> str | None:
        match operation:
            case ["step", name]:
                self.steps.append(name)
            case ["cleanup", *cleanup]:
                history.cleanups.append(cleanup)
            case ["finally", name, body]:
                if (end := self._block(body, history)) != "cancelled":
                    self.steps.append(name)
                return end
            case ["child", _, _, program, mode]:
                if self._workflow(program) != "succeeded" and mode == "raise" and not self._is_cancelled:
                    return "failed"
            case ["restart"] if self._restarts:
                return "restarted"
            case ["fail"]:
                return "failed"
            case ["linger", _]:
                return "cancelled"
            case ["cancel-in-step", _]:
                self._is_cancelled = True
            case ["cancel-in-decision", _]:
                self._is_cancelled = True
                history.cleanups = history.inherited
            case ["cancel-in-cleanup", _]:
                history.cancels_in_cleanup = True
        return "cancelled" if self._is_cancelled else None

    def _clean_up(self, cleanups: Operations, condition: str) -> None:
        self.cleanups += [name for name, on, _ in cleanups if on == condition]
        self.failed_cleanups += [name for name, on, fails in cleanups if on == condition and fails]


def names(marks: list[Mark], kind: str) -> list[str]:
    return [mark.name for mark in marks if mark.name.startswith(kind)]
