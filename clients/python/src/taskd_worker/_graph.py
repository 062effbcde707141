"""Chains and groups of tasks."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Generic, TypeVar, overload

from . import _submit
from ._client.transport import Transport
from ._handle import Handle
from ._submit import Call, Node

R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)

# The cluster's limit for the dependencies of one task.
_DEPENDENCIES_MAX = 10_000


class Step(Generic[R_co]):
    """A task with its arguments, or a chain. Nothing runs until it is submitted."""

    def __init__(self, parts: Sequence[Call | Group[Any]]) -> None:
        self._parts = parts

    def submit(self) -> Handle[R_co]:
        """Submits all tasks and returns the handle of the last one."""
        return Group([self]).submit()[0]

    async def asubmit(self) -> Handle[R_co]:
        """The async variant of `submit`."""
        return (await Group([self]).asubmit())[0]

    def send_or_start(self, topic: str, value: object = None, *, key: str | None = None) -> Handle[R_co]:
        """Like `Handle.send` for the open workflow with this step's `unique` key, which starts if necessary.

        If that workflow ends without reading the message, the next one receives it.
        """
        call = self._workflow_call()
        transport = call.app._transport
        return transport.run(_submit.with_message(transport, call, topic, value, key))

    async def asend_or_start(
        self, topic: str, value: object = None, *, key: str | None = None
    ) -> Handle[R_co]:
        """The async variant of `send_or_start`."""
        call = self._workflow_call()
        transport = call.app._transport
        return await transport.arun(_submit.with_message(transport, call, topic, value, key))

    def _workflow_call(self) -> Call:
        call = Step._single(self)
        if call is None or "workflow" not in call.spec.values:
            raise TypeError("send_or_start requires a single workflow.step(...)")
        return call

    @staticmethod
    def _single(step: object) -> Call | None:
        """Returns the task of a `task.step(...)`, or None for anything else."""
        call = step._parts[0] if isinstance(step, Step) and len(step._parts) == 1 else None
        return call if isinstance(call, Call) and not call.piped else None

    def _add(self, nodes: list[Node], after: Sequence[int], passing: str | None) -> int:
        """Appends the tasks to `nodes`, and returns the position of the last one."""
        for part in self._parts:
            if isinstance(part, Group):
                # The steps after an empty group must still wait for the steps before it.
                if part._steps:
                    after = [step._add(nodes, after, passing) for step in part._steps]
                passing = "results" if part._steps else "empty"
                continue
            if len(after) > _DEPENDENCIES_MAX:
                raise ValueError(f"{part.spec.kind} follows {len(after)} tasks (maximum {_DEPENDENCIES_MAX})")
            if part.piped and passing is None:
                raise ValueError(f"{part.spec.kind}.pipe() has no previous step: use step() instead")
            if part.piped and passing == "empty":
                rest = part.arguments.removeprefix('"args":[')
                arguments = '"args":[[]' + ("" if rest.startswith("]") else ",") + rest
                nodes.append(Node(part._replace(arguments=arguments), after))
            else:
                nodes.append(Node(part, after, passing if part.piped else None))
            after, passing = [len(nodes) - 1], "result"
        return len(nodes) - 1


class Group(Generic[R_co]):
    """Steps that run in parallel."""

    def __init__(self, steps: Sequence[Step[R_co]]) -> None:
        self._steps = steps

    def submit(self) -> list[Handle[R_co]]:
        """Submits all tasks and returns one handle for each member."""
        if not self._steps:
            return []
        transport, nodes, last = self._plan()
        return _member_handles(transport.run(_submit.many(transport, nodes)), last)

    async def asubmit(self) -> list[Handle[R_co]]:
        """The async variant of `submit`."""
        if not self._steps:
            return []
        transport, nodes, last = self._plan()
        return _member_handles(await transport.arun(_submit.many(transport, nodes)), last)

    def _plan(self) -> tuple[Transport, list[Node], list[int]]:
        nodes: list[Node] = []
        last = [step._add(nodes, (), None) for step in self._steps]
        first, *others = dict.fromkeys(node.call.app for node in nodes)
        for app in others:
            is_testing = app._transport is not app._client or first._transport is not first._client
            if is_testing or app._client.settings != first._client.settings:
                raise ValueError(
                    f"cannot combine tasks of the apps {first.name} and {app.name}: they must have the same "
                    "connection settings and must not be in test mode"
                )
        return first._transport, nodes, last


def _member_handles(handles: Sequence[Handle[R]], last: Sequence[int]) -> list[Handle[R]]:
    """Returns the handle of each member's last task. The tasks of a member are consecutive in `handles`."""
    start = 0
    for end in last:
        if end > start:
            handles[end]._created = [handle.id for handle in handles[start : end + 1] if not handle.existing]
        start = end + 1
    return [handles[end] for end in last]


def group(steps: Iterable[Step[R]]) -> Group[R]:
    """Returns a group of steps or chains that run in parallel."""
    members = list(steps)
    for member in members:
        if not isinstance(member, Step):
            raise TypeError(f"a group contains steps, such as task.step(...), but got {member!r:.80}")
    return Group(members)


_Part = Step[Any] | Group[Any]


@overload
def chain(first: _Part, last: Step[R], /) -> Step[R]: ...
@overload
def chain(first: _Part, second: _Part, last: Step[R], /) -> Step[R]: ...
@overload
def chain(first: _Part, second: _Part, third: _Part, last: Step[R], /) -> Step[R]: ...
@overload
def chain(*steps: _Part) -> Step[Any]: ...
def chain(*steps: _Part) -> Step[Any]:
    """Returns a step that runs steps and groups in sequence. The last element must be a step."""
    parts: list[Call | Group[Any]] = []
    for step in steps:
        if not isinstance(step, Step | Group):
            raise TypeError(f"a chain contains steps, such as task.step(...), but got {step!r:.80}")
        parts.extend(step._parts if isinstance(step, Step) else [step])
    if not parts or isinstance(parts[-1], Group):
        raise ValueError("a chain must end with a step, not with a group")
    return Step(parts)
