"""The interface between a workflow function and its history."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Iterable
from datetime import timedelta
from typing import Any, Generic, Literal, TypeVar

from . import _json, _trace
from ._duration import Duration, milliseconds
from ._graph import Step
from ._handle import check_step_name
from ._replay import Replay
from ._submit import WORKFLOW_PAYLOAD_BYTES_MAX, Call

R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)

# The cluster's limit.
_VALUE_BYTES_MAX = 4096


class Pending(Generic[R_co]):
    """A step, a sleep or a wait for a signal that a workflow has started."""

    def __init__(self, replay: Replay, name: str, decode: Callable[[Any], Any] | None = None) -> None:
        self.name = name
        """The name of the step."""
        self._replay = replay
        self._decode = decode

    def __repr__(self) -> str:
        return f"<Pending {self.name}>"

    def result(self) -> R_co:
        """Waits for the step and returns its result. Raises `TaskFailed` or `SignalTimeout`."""
        self._replay.wait("all", [self.name])
        plain = self._replay.result(self.name)
        with self._replay:
            value: R_co = self._decode(plain) if self._decode else plain
        return value


class Flow:
    """The first argument of a workflow function. Each step, value and cleanup needs a unique name."""

    def __init__(self, replay: Replay) -> None:
        self.id: str = replay.id
        """The ID of the workflow."""
        self.version: int = replay.version
        """The version of the code that started the workflow."""
        self._replay = replay

    def __repr__(self) -> str:
        return f"<Flow {self.id}>"

    def run(self, name: str, step: Step[R]) -> R:
        """Runs a task as a step, and returns its result. Raises `TaskFailed`."""
        return self.start(name, step).result()

    def start(self, name: str, step: Step[R]) -> Pending[R]:
        """Starts a task as a step without waiting for it."""
        with self._replay:
            call = _single_call(name, step)
            if self._replay.claim(name, call.spec.kind):
                self._replay.add("steps", {"name": name, "task": _document(name, call)})
        self._replay.required.add(name)
        return Pending(self._replay, name, call.decode_result)

    def sleep(self, name: str, duration: Duration) -> None:
        """Waits for a time, without occupying a worker."""
        self.start_sleep(name, duration).result()

    def start_sleep(self, name: str, duration: Duration) -> Pending[None]:
        """Starts a sleep without waiting for it."""
        with self._replay:
            if self._replay.claim(name, "sleep"):
                self._replay.add("steps", {"name": name, "sleep_ms": _delay(duration, "duration")})
        return Pending(self._replay, name)

    def signal(self, name: str, *, timeout: Duration | None = None) -> Any:
        """Waits for a signal, which may already have arrived, and returns its value.

        Raises `SignalTimeout`, or `TaskFailed` if the sender rejects it.
        """
        return self.start_signal(name, timeout=timeout).result()

    def start_signal(self, name: str, *, timeout: Duration | None = None) -> Pending[Any]:
        """Starts the wait for a signal without blocking the workflow."""
        with self._replay:
            if self._replay.claim(name, "signal"):
                limit = {} if timeout is None else {"timeout_ms": _delay(timeout, "timeout")}
                self._replay.add("steps", {"name": name, "signal": True, **limit})
        return Pending(self._replay, name)

    def all(self, steps: Iterable[Pending[R]]) -> list[R]:
        """Waits until all steps have finished, and returns their results in order.

        Raises the error of the first step in the list that did not succeed.
        """
        members = self._members(steps)
        self._replay.wait("all", [member.name for member in members])
        return [member.result() for member in members]

    def first(self, steps: Iterable[Pending[R]]) -> Pending[R]:
        """Returns the step that finishes first, even if it fails. The others run until the workflow ends."""
        replay, members = self._replay, {member.name: member for member in self._members(steps)}
        replay.required.difference_update(members)
        # The TypeScript SDK derives the same name.
        record = "first:" + hashlib.sha256("\n".join(members).encode()).hexdigest()[:32]
        with replay:
            if not members:
                raise ValueError("flow.first() needs at least one step")
            if record not in replay.values:
                replay.wait("any", list(members))
                replay.record(record, _json.dumps(replay.earliest(members)))
        return members[json.loads(replay.values[record])]

    def value(self, name: str, function: Callable[[], R]) -> R:
        """Calls a function once, and records its JSON result of up to 4 KiB for all replays."""
        replay = self._replay
        with replay:
            if replay.claim(name, "value"):
                replay.check_path(f"computes the value {name!r}")
                result = replay.outside(function)
                replay.record(name, _json.encode(result, f"the value {name!r}", _VALUE_BYTES_MAX))
        value: R = json.loads(replay.values[name])
        return value

    def cleanup(self, name: str, step: Step[object], *, on: Literal["always", "failure"] = "always") -> None:
        """Registers a task that runs when the workflow finishes. Cleanups run in reverse order.

        With `on="failure"`, it runs only after a failure, a cancellation or a timeout.
        """
        with self._replay:
            call = _single_call(name, step)
            if on not in ("always", "failure"):
                raise ValueError(f'invalid on {on!r:.80}: expected "always" or "failure"')
            if self._replay.claim(name, "cleanup"):
                self._replay.add("cleanups", {"name": name, "task": _document(name, call), "on": on})

    def drop(self, name: str) -> None:
        """Lets a replay skip a recorded step or cleanup. It neither cancels nor undoes anything."""
        with self._replay:
            check_step_name(name)
            self._replay.audit.reach(name)

    def _members(self, steps: Iterable[Pending[R]]) -> list[Pending[R]]:
        # A generator can run any workflow code, whose errors are not those of this operation.
        members = list(steps)
        with self._replay:
            for member in members:
                if not (isinstance(member, Pending) and member._replay is self._replay):
                    raise TypeError(f"expected a result of flow.start(), but got {member!r:.80}")
        return members


def _delay(duration: Duration, name: str) -> int:
    """Converts a duration to positive milliseconds. `due - now` is negative if the time has passed."""
    if isinstance(duration, timedelta):
        duration = duration.total_seconds()
    is_past = isinstance(duration, int | float) and duration <= 0
    return 1 if is_past else max(milliseconds(duration, name), 1)


def _single_call(name: str, step: object) -> Call:
    if (call := Step._single(step)) is None:
        raise TypeError(f"the step {name!r:.140} must be a single task.step(...), but is {step!r:.80}")
    return call


def _document(name: str, call: Call) -> dict[str, Any]:
    options, kind = call.spec.values, call.spec.kind
    if "workflow" in options:
        raise TypeError(f"the step {name!r} cannot be the workflow {kind}: submit it from a task")
    if rejected := options.keys() & {"key", "unique", "debounce", "debounce_max"}:
        option = min(rejected)
        raise ValueError(f"the step {name!r} cannot have the option {option}: add using({option}=None)")
    document: dict[str, Any] = _json.loads(f"{{{call.members(_trace.outgoing())}}}")
    _json.limited(document["payload"], f"the payload of the step {name!r}", WORKFLOW_PAYLOAD_BYTES_MAX)
    return document
