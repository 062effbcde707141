"""Functions that can be submitted as workflows."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn

from ._context import Context
from ._encoding import payload as _payload
from ._encoding.signature import parameters_of
from ._errors import Fail
from ._flow import Flow
from ._handler import RETRY_ALL, Declined, Invocation
from ._options import Spec
from ._replay.history import History
from ._replay.replay import Replay, not_async
from ._submit import Call
from ._task import Task

if TYPE_CHECKING:
    from ._app import App

_VERSION_MAX = 2**32 - 1


class Workflow(Task[..., Any]):
    """A task whose attempts are decisions. Applications see it as a `Task` without the first parameter."""

    def __init__(
        self,
        app: App,
        kind: str,
        function: Callable[..., Any],
        options: Mapping[str, Any],
        queue: str,
        version: int,
    ) -> None:
        if inspect.iscoroutinefunction(function):
            raise TypeError(not_async(kind))
        if isinstance(version, bool) or not isinstance(version, int) or not 1 <= version <= _VERSION_MAX:
            raise ValueError(f"invalid version {version!r:.80}: expected a positive integer")
        first = next(iter(parameters_of(function).parameters.values()), None)
        if first is None or first.kind > first.POSITIONAL_OR_KEYWORD:
            raise TypeError(f"the workflow {kind} must take the flow as its first parameter")
        super().__init__(app, kind, function, {}, queue, RETRY_ALL, [first.name])
        self._spec = Spec(kind, {"workflow": True}).updated(options, self._signature.names)
        self._version = version

    def __repr__(self) -> str:
        return f"<Workflow {self.kind}>"

    def __call__(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise TypeError(f"the workflow {self.kind} cannot be called: submit it; in tests, use app.testing()")

    def _call(self, args: Sequence[Any], kwargs: Mapping[str, Any], piped: bool = False) -> Call:
        return super()._call(args, kwargs, piped)._replace(version=self._version)

    def _prepare(self, context: Context) -> Invocation:
        if not (state := context._start.get("workflow")):
            raise Fail(f"{self.kind} is a workflow, but was submitted without the option `workflow`")
        replay = Replay(self.kind, History(state), self._version, self._app._defaults)
        self._require_version(replay.history.version or _payload.version(context))
        payload = _payload.read(context)
        decide = partial(self._decide, replay, payload.with_inputs(context), payload.kwargs)
        return Invocation(self.kind, decide, lambda decision: decision, output="decision")

    def _require_version(self, version: int) -> None:
        if version > self._version:
            raise Declined(f"{self.kind} needs version {version}, but this worker has {self._version}")

    def _decide(self, replay: Replay, args: list[Any], kwargs: dict[str, Any]) -> dict[str, Any]:
        args, kwargs = self._signature.decode(args, kwargs)
        function = partial(self._function, Flow(replay, self._call), *args, **kwargs)
        return replay.decide(function, self._signature.encode_result)
