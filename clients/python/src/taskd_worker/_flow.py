"""The interface between a workflow function and its history."""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime, timedelta, timezone
from typing import Any, Generic, Literal, NoReturn, Protocol, TypeVar

from ._duration import SECONDS_MAX, Duration, milliseconds
from ._encoding import json as _json
from ._graph import Step
from ._handle import check_step_name
from ._replay import digest as _digest
from ._replay.deferral import DeferredStep
from ._replay.history import INSTANTS_LEVEL
from ._replay.replay import Replay
from ._submit import Call

R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)

# A duration, or an aware point in time.
Time = Duration | datetime

# Encodes the arguments of the workflow itself.
Encode = Callable[[Sequence[Any], Mapping[str, Any]], Call]

# Larger arguments are compared only until a replay has seen the step's outcome, because a digest takes time.
_ALWAYS_COMPARED_BYTES_MAX = 1024

_EPOCH = datetime.fromtimestamp(0, timezone.utc)


class _Named(Protocol):
    name: str


Member = TypeVar("Member", bound=_Named)


class Pending(Generic[R_co]):
    """A step, a sleep, or a wait for a signal or a message that a workflow has started."""

    def __init__(self, replay: Replay, name: str, decode: Callable[[Any], Any] | None = None) -> None:
        self.name = name
        """The name of the step."""
        self._replay = replay
        self._decode = decode

    def __repr__(self) -> str:
        return f"<Pending {self.name}>"

    def result(self) -> R_co:
        """Waits for the step and returns its result. Raises `TaskFailed` or `SignalTimeout`."""
        self._replay.wait_for_all([self.name])
        plain = self._replay.result(self.name)
        with self._replay:
            try:
                value: R_co = self._decode(plain) if self._decode else plain
            except TypeError as error:
                raise TypeError(self._undecodable(error)) from None
        return value

    def _undecodable(self, error: TypeError) -> str:
        # A separate argument that starts with a hyphen would be an option.
        option = ("--from=" if self.name.startswith("-") else "--from ") + shlex.quote(self.name)
        repair = f"taskd task retry --force {option} {self._replay.history.id}"
        return (
            f"{_json.shortened(str(error), 200)}; deploy code that accepts the recorded result, or repeat "
            f"the step and all later ones (--dry-run lists them) with `{repair}`"
        )


class BaseFlow:
    """The members of `Flow` and `AsyncFlow` that do not wait."""

    def __init__(self, replay: Replay, encode: Encode) -> None:
        self.id: str = replay.history.id
        """The ID of the workflow."""
        self.version: int = replay.version
        """The version of the code that started the workflow."""
        self._replay = replay
        self._encode = encode

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id}>"

    def now(self) -> datetime:
        """Returns the time of the workflow's start or of the latest outcome that it has awaited, in UTC."""
        with self._replay:
            self._replay.require_upgrade("flow.now()")
        return _EPOCH + timedelta(milliseconds=self._replay.history.now_ms)

    def publish(self, name: str, value: object) -> None:
        """Sets the JSON value that `Handle.get` returns, from the workflow's next wait or its end."""
        with self._replay:
            check_step_name(name)
            self._replay.require_upgrade("flow.publish()")
            _json.check(value, f"the published value {name!r}")
            self._replay.decision.publish(name, _json.dumps(value))

    def restart(self, /, *args: Any, **kwargs: Any) -> NoReturn:
        """Ends the function like a return, and calls it again with these arguments and an empty history.

        `finally` blocks and context managers run first, and can use the flow. In an async workflow, context
        managers receive an exception, and the flow cannot be used after that.
        """
        with self._replay:
            self._replay.require_upgrade("flow.restart()")
            payload = self._replay.payload_of(self._encode(args, kwargs))
            self._replay.check_restart(payload)
        self._replay.restart(payload)

    def cleanup(self, name: str, step: Step[object], *, on: Literal["always", "failure"] = "always") -> None:
        """Registers a task that runs when the workflow finishes. Cleanups run in reverse order.

        With `on="failure"`, it runs only after a failure, a cancellation or a timeout.
        """
        with self._replay:
            spec = _outline_of(name, step).spec
            if "workflow" in spec.values:
                raise TypeError(f"the cleanup {name!r} must be a task, but is the workflow {spec.kind}")
            if on not in ("always", "failure"):
                raise ValueError(f'invalid on {on!r:.80}: expected "always" or "failure"')
            if self._replay.claim(name, "cleanup"):
                task = self._document(name, _single_call(name, step))
                self._replay.add("cleanups", {"name": name, "task": task, "on": on})

    def drop(self, name: str) -> None:
        """Lets a replay skip a recorded step or cleanup. It neither cancels nor undoes anything."""
        with self._replay:
            check_step_name(name)
            self._replay.drop(name)

    def _document(self, name: str, call: Call) -> dict[str, Any]:
        if rejected := call.spec.values.keys() & {"key", "unique", "debounce", "debounce_max"}:
            option = min(rejected)
            raise ValueError(f"the step {name!r} cannot have the option {option}: add using({option}=None)")
        return {**_json.loads(f"{{{call.all_fields()}}}"), "payload": self._replay.payload_of(call)}

    def _members(self, steps: Iterable[Member], kind: type[Any]) -> list[Member]:
        # A generator can run any workflow code, whose errors are not those of this operation.
        members = list(steps)
        with self._replay:
            for member in members:
                if not (isinstance(member, kind) and member._replay is self._replay):
                    raise TypeError(f"expected a result of flow.start(), but got {member!r:.80}")
        return members

    def _race(self, steps: Iterable[Member], kind: type[Any]) -> dict[str, Member]:
        members = {member.name: member for member in self._members(steps, kind)}
        self._replay.required.difference_update(members)
        with self._replay:
            if not members:
                raise ValueError("flow.first() needs at least one step")
        return members


class Flow(BaseFlow):
    """The first argument of a workflow function. Each step, value and cleanup needs a unique name."""

    def run(self, name: str, step: Step[R]) -> R:
        """Runs a task or a workflow as a step, and returns its result. Raises `TaskFailed`."""
        return self.start(name, step).result()

    def start(self, name: str, step: Step[R]) -> Pending[R]:
        """Starts a task or a workflow as a step without waiting for it."""
        replay = self._replay
        with replay:
            outline = _outline_of(name, step)
            if replay.claim(name, outline.spec.kind):
                call = _single_call(name, step)
                if "workflow" in call.spec.values:
                    replay.require_upgrade("child workflows")
                entry: dict[str, Any] = {"name": name, "task": self._document(name, call)}
                if (digest := _digest.of(call.original)) is not None:
                    entry["digest"] = digest
                replay.add("steps", entry)
            else:
                self._compare_arguments(name, outline)
        replay.required.add(name)
        return Pending(replay, name, outline.decode_result)

    def sleep(self, name: str, duration: Time) -> None:
        """Waits for a duration or until an aware `datetime`, without occupying a worker."""
        self.start_sleep(name, duration).result()

    def start_sleep(self, name: str, duration: Time) -> Pending[None]:
        """Starts a sleep without waiting for it."""
        with self._replay:
            if self._replay.claim(name, "sleep"):
                self._replay.add("steps", {"name": name, **self._end_field("sleep_ms", duration, "duration")})
        return Pending(self._replay, name)

    def signal(self, name: str, *, timeout: Time | None = None) -> Any:
        """Waits for a signal, which may already have arrived, and returns its value.

        Raises `SignalTimeout`, or `TaskFailed` if the sender rejects it.
        """
        return self.start_signal(name, timeout=timeout).result()

    def start_signal(self, name: str, *, timeout: Time | None = None) -> Pending[Any]:
        """Starts the wait for a signal without blocking the workflow."""
        with self._replay:
            if self._replay.claim(name, "signal"):
                self._replay.add("steps", {"name": name, "signal": True, **self._timeout_field(timeout)})
        return Pending(self._replay, name)

    def receive(self, name: str, topic: str, *, timeout: Time | None = None) -> Any:
        """Waits for the oldest unread message of a topic, and returns its value. Raises `MessageTimeout`."""
        return self._start_receive(name, topic, timeout).result()

    def start_receive(self, name: str, topic: str) -> Pending[Any]:
        """Returns a wait for a message. It takes a message only while the workflow waits for it."""
        return self._start_receive(name, topic, None)

    def all(self, steps: Iterable[Pending[R]]) -> list[R]:
        """Waits until all steps have finished, and returns their results in order.

        Raises the error of the first step in the list that did not succeed.
        """
        members = self._members(steps, Pending)
        self._replay.wait_for_all([member.name for member in members])
        return [member.result() for member in members]

    def first(self, steps: Iterable[Pending[R]]) -> Pending[R]:
        """Returns the step that finishes first, even if it fails. The others run until the workflow ends."""
        members = self._race(steps, Pending)
        with self._replay:
            winner = self._replay.wait_for_first(list(members))
        return members[winner]

    def value(self, name: str, function: Callable[[], R]) -> R:
        """Calls a function once, and records its JSON result of up to 4 KiB for all replays."""
        replay = self._replay
        with replay:
            if replay.claim(name, "value"):
                replay.check_path(f"computes the value {name!r}")
                if (text := replay.computed.get(name)) is None:
                    result = replay.outside(function)
                    _json.check(result, f"the value {name!r}")
                    text = _json.dumps(result)
                replay.decision.record(name, text)
        value: R = json.loads(replay.decision.values[name])
        return value

    def _compare_arguments(self, name: str, call: Call) -> None:
        history = self._replay.history
        recorded = history.steps[name].get("digest")
        is_optional = history.is_revisited or not 0 < len(call.arguments) <= _ALWAYS_COMPARED_BYTES_MAX
        if recorded is None or (is_optional and history.was_seen(name)):
            return
        if _digest.differs(recorded, call.original):
            self._replay.audit.report_changed(name)

    def _start_receive(self, name: str, topic: str, timeout: Time | None) -> Pending[Any]:
        with self._replay:
            check_step_name(topic, "topic")
            if self._replay.claim(name, "message"):
                self._replay.require_upgrade("messages")
                self._replay.add("steps", {"name": name, "topic": topic, **self._timeout_field(timeout)})
        self._replay.topics[name] = topic
        return Pending(self._replay, name)

    def _timeout_field(self, timeout: Time | None) -> dict[str, int]:
        return {} if timeout is None else self._end_field("timeout_ms", timeout, "timeout")

    def _end_field(self, field: str, end: Time, subject: str) -> dict[str, int]:
        """Returns the field for the end of a wait. `field` is its name for a duration."""
        if not isinstance(end, datetime):
            return {field: _delay(end, subject)}
        if end.utcoffset() is None:
            raise ValueError(f"the datetime {end} has no time zone: set tzinfo, for example to timezone.utc")
        self._replay.require_upgrade("waits until a datetime", INSTANTS_LEVEL)
        until_ms = -((_EPOCH - end) // timedelta(milliseconds=1))
        if until_ms > self._replay.history.now_ms + 1000 * SECONDS_MAX:
            raise ValueError(f"the datetime {end} is more than 10 years in the future")
        return {"until_ms": max(until_ms, 1)}


def _delay(duration: Duration, name: str) -> int:
    """Converts a duration to positive milliseconds. `due - now` is negative if the time has passed."""
    if isinstance(duration, timedelta):
        duration = duration.total_seconds()
    is_past = isinstance(duration, int | float) and duration <= 0
    return 1 if is_past else max(milliseconds(duration, name), 1)


def _outline_of(name: str, step: object) -> Call:
    """Returns the call of a step. Its fields and arguments are empty if their encoding is deferred."""
    return step._outline if isinstance(step, DeferredStep) else _single_call(name, step)


def _single_call(name: str, step: object) -> Call:
    if (call := Step._single(step)) is None:
        raise TypeError(f"the step {name!r:.140} must be a single task.step(...), but is {step!r:.80}")
    return call
