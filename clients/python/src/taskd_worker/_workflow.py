"""Functions that can be submitted as workflows."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn

from ._async_flow import AsyncFlow
from ._context import Context
from ._downloads import Downloads
from ._encoding import payload as _payload
from ._encoding.signature import Arguments, parameters_of
from ._errors import Fail
from ._flow import Flow
from ._handler import RETRY_ALL, Declined, Invocation
from ._options import Spec
from ._replay.async_replay import AsyncReplay
from ._replay.deferral import EncodingRequired
from ._replay.history import History, missing
from ._replay.replay import Replay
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
        if isinstance(version, bool) or not isinstance(version, int) or not 1 <= version <= _VERSION_MAX:
            raise ValueError(f"invalid version {version!r:.80}: expected a positive integer")
        first = next(iter(parameters_of(function).parameters.values()), None)
        if first is None or first.kind > first.POSITIONAL_OR_KEYWORD:
            raise TypeError(f"the workflow {kind} must take the flow as its first parameter")
        super().__init__(app, kind, function, {}, queue, RETRY_ALL, [first.name])
        self._spec = Spec(kind, {"workflow": True}).updated(options, self._signature.names)
        self._version = version
        # A decision is synchronous even then, because the function has an event loop of its own.
        self._is_coroutine, self._is_async = self._is_async, False

    def __repr__(self) -> str:
        return f"<Workflow {self.kind}>"

    def __call__(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise TypeError(f"the workflow {self.kind} cannot be called: submit it; in tests, use app.testing()")

    def _call(self, args: Sequence[Any], kwargs: Mapping[str, Any], piped: bool = False) -> Call:
        return super()._call(args, kwargs, piped)._replace(version=self._version)

    def _prepare(self, context: Context) -> Invocation:
        if not (state := context._start.get("workflow")):
            raise Fail(f"{self.kind} is a workflow, but was submitted without the option `workflow`")
        self._require_version(state.get("version") or _payload.version(context))
        decide = partial(self._decide, context, _payload.read(context))
        return Invocation(self.kind, decide, lambda decision: decision, output="decision")

    def _require_version(self, version: int) -> None:
        if version > self._version:
            raise Declined(f"{self.kind} needs version {version}, but this worker has {self._version}")

    def _decide(self, context: Context, payload: _payload.Payload) -> dict[str, Any]:
        """Resumes the parked function if that is safe, and otherwise replays the function."""
        state, parking = context._start["workflow"], self._app._parking
        parked = parking.take(state["run"], context._start["payload"]) if parking else None
        history = None
        if parked and parked.history.precedes(state):
            if parked.resume(state):
                return self._run(context, parked)
            history = parked.history.rewound()
        elif "base" not in state:
            history = History(state)
        if parked:
            parked.discard()
        if history is None:
            return missing(state)
        return self._run(context, self._bind(history, _arguments_of(payload, context)))

    def _run(self, context: Context, replay: Replay) -> dict[str, Any]:
        """Returns the decision of a function, and parks or discards the function."""
        replay.download_with(Downloads(self._app._client, context, self._app._downloaded))
        try:
            decision = replay.decide()
            if (parking := self._app._parking) and isinstance(replay, AsyncReplay) and "wait" in decision:
                context._has_parked = parking.put(replay, context._start)
            return decision
        except EncodingRequired:
            pass
        finally:
            if not context._has_parked:
                replay.discard()
        # The function may have modified its arguments.
        arguments = _arguments_of(_payload.read(context), context)
        eager = self._bind(replay.history.rewound(), arguments, may_defer=False)
        eager.replace(replay)
        return self._run(context, eager)

    def _bind(self, history: History, arguments: Arguments, *, may_defer: bool = True) -> Replay:
        kind = AsyncReplay if self._is_coroutine else Replay
        replay = kind(self.kind, history, self._version, self._app._defaults, may_defer=may_defer)
        self._attach(replay, arguments)
        return replay

    def _attach(self, replay: Replay, arguments: Arguments) -> None:
        """Makes a replay call the function with these arguments."""
        signature = self._signature
        args, kwargs = signature.decode(*arguments)
        flow = AsyncFlow(replay, self._call) if isinstance(replay, AsyncReplay) else Flow(replay, self._call)
        is_validated = self._app._defaults.validate_results
        encode = signature.encode_valid_result if is_validated else signature.encode_result
        replay.attach(partial(self._function, flow, *args, **kwargs), encode)


def _arguments_of(payload: _payload.Payload, context: Context) -> Arguments:
    """Downloads the large inputs of a piped workflow, which a parked function does not need again."""
    return payload.with_inputs(context), payload.kwargs
