"""Detects replays whose result may be wrong.

A replay that adds a step or a cleanup, or that ends the workflow, must reach every recorded step and cleanup.
Values are exempt, because a retry of a workflow retains those that follow the steps that it removes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from types import TracebackType

from .._log import logger

# Bounds the steps that a warning names.
_NAMES_MAX = 10

# The workflow kinds and the topics that this process has warned about.
_warned: set[tuple[str, str]] = set()


class Audit:
    """The checks of one replay. A violation is raised if the app is strict, and is otherwise logged."""

    def __init__(self, kind: str, id: str, recorded: Iterable[str], is_strict: bool) -> None:
        self._kind = kind
        self._id = id
        self._unreached: dict[str, None] = {}
        self._is_strict = is_strict
        self.begin(recorded)

    def begin(self, recorded: Iterable[str]) -> None:
        """Starts a decision, which must also reach these steps and cleanups."""
        self._unreached.update(dict.fromkeys(recorded))
        self._first_effect: tuple[str, TracebackType | None] | None = None

    @property
    def has_unreached(self) -> bool:
        return bool(self._unreached)

    def reach(self, name: str) -> None:
        self._unreached.pop(name, None)

    def note_effect(self, action: str, place: Callable[[], TracebackType | None]) -> None:
        """Records an effect for `check_path`. The function can still reach the recorded steps after it."""
        if self._unreached and not self._first_effect:
            self._first_effect = action, place()

    def check_path(self) -> None:
        if self._unreached and self._first_effect:
            action, place = self._first_effect
            name, *others = self._unreached
            more = f" and {len(others)} more" if others else ""
            message = (
                f"the replay {action}, but has not reached the recorded step {name!r}{more}: restore the "
                f"earlier path and change it with flow.version, or call flow.drop({name!r})"
            )
            self._violate("path", RuntimeError(message).with_traceback(place))

    def report_direct_call(self, kind: str, place: TracebackType | None) -> None:
        message = (
            f"the task {kind} is called as a function, so every replay runs it again: "
            "use flow.run(name, task.step(...))"
        )
        self._violate(kind, RuntimeError(message).with_traceback(place))

    def report_ignored(self, name: str) -> None:
        self._warn("ignored", f"the function returns without handling the failure of the step {name!r}")

    def report_cancelled(self, names: Sequence[str]) -> None:
        listed = _listed(names)
        message = f"the restart cancels the unfinished steps {listed}: wait for them before flow.restart()"
        self._warn("cancelled", message)

    def report_abandoned(self, names: Sequence[str]) -> None:
        self._warn(
            "abandoned",
            f"the function has ended, so its tasks that wait for the steps {_listed(names)} do not continue: "
            "await or cancel them",
        )

    def report_unread(self, name: str) -> None:
        message = (
            f"a task has taken the message of the step {name!r}, but nothing has read its result: await the "
            f"task, cancel it when it loses a race, or discard the message with flow.drop({name!r})"
        )
        self._violate("unread", RuntimeError(message))

    def report_unretrieved(self, error: Exception) -> None:
        self._warn("unretrieved", "a task has raised an exception, but nothing has awaited it", error)

    def report_thread(self, problem: str) -> None:
        self._warn("thread", f"{problem} (with edition 0.7, this suspends the workflow)")

    def report_exposed_restart(self, problem: str) -> None:
        self._warn("exposed", f"{problem}; until then, its further flow calls and errors are ignored")

    def report_changed(self, name: str) -> None:
        self._warn(
            "changed",
            f"the arguments of the step {name!r} differ from those with which it was started: make the "
            "function deterministic, for example by sorting a set before iterating over it",
        )

    def _violate(self, topic: str, error: Exception) -> None:
        if self._is_strict:
            raise error
        self._warn(topic, f"{error} (with an edition, this suspends the workflow)", error)

    def _warn(self, topic: str, message: str, error: Exception | None = None) -> None:
        if (self._kind, topic) not in _warned:
            _warned.add((self._kind, topic))
            logger().warning("workflow %s %s: %s", self._kind, self._id, message, exc_info=error)


def _listed(names: Sequence[str]) -> str:
    more = f" and {len(names) - _NAMES_MAX} more" if len(names) > _NAMES_MAX else ""
    return ", ".join(map(repr, names[:_NAMES_MAX])) + more
