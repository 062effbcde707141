"""Functions that can be submitted as tasks."""

from __future__ import annotations

import copy
import functools
import pickle
from collections.abc import Callable, Collection, Coroutine, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, TypeVar

from . import _kinds, _submit
from ._client.transport import replaying
from ._context import Context
from ._encoding import json as _json
from ._encoding import payload as _payload
from ._encoding import pickling as _pickling
from ._encoding.signature import Signature
from ._errors import Fail
from ._graph import Group, Step
from ._handle import Handle
from ._handler import Failure, FailureCallback, Handler, Invocation, RetryPolicy
from ._options import Options, Spec

if TYPE_CHECKING:
    from typing_extensions import Self, Unpack

    from ._app import App

P = ParamSpec("P")
Q = ParamSpec("Q")
R = TypeVar("R")
Callback = TypeVar("Callback", bound=Callable[[Failure], object])


class Task(Handler, Generic[P, R]):
    """A function with the parameters `P` and the result `R`, as returned by `App.task`."""

    def __init__(
        self,
        app: App,
        kind: str,
        function: Callable[..., Any],
        options: Mapping[str, Any],
        queue: str,
        retry: RetryPolicy,
        injected: Collection[str] | None,
    ) -> None:
        functools.update_wrapper(self, function, updated=())
        self.kind = kind
        """The task kind."""
        self._app = app
        self._retry = retry
        # The task from which `using` has derived this one.
        self._definition: Task[P, R] = self
        self._signature = Signature(kind, function, app._typed, injected)
        super().__init__(Spec(kind, {}).updated(options, self._signature.names), queue, function)

    def __repr__(self) -> str:
        return f"<Task {self.kind}>"

    def __copy__(self) -> Self:
        other = object.__new__(type(self))
        vars(other).update(vars(self))
        return other

    def __deepcopy__(self, memo: object) -> Self:
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        if name := _pickling.global_name(self._definition):
            return _unpickle, (*name, None if self._definition is self else self._spec)
        if name := _pickling.global_name(self):
            return _unpickle, (*name, None)
        raise pickle.PicklingError(f"cannot pickle {self!r}: it is not a global variable of any module")

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Calls the function directly."""
        if replay := replaying.get():
            replay.check_direct_call(self.kind)
        result: R = self._function(*args, **kwargs)
        return result

    def using(self, **options: Unpack[Options]) -> Self:
        """Returns a copy with other options. Keys are literal text, and None removes an option."""
        other = copy.copy(self)
        other._spec = self._spec.updated(options)
        return other

    def submit(self, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """Submits the task, and returns when the cluster has stored it durably."""
        transport = self._app._transport
        return transport.run(_submit.one(transport, self._call(args, kwargs)))

    async def asubmit(self, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """The async variant of `submit`."""
        transport = self._app._transport
        return await transport.arun(_submit.one(transport, self._call(args, kwargs)))

    def submit_many(self, arguments: Iterable[Sequence[Any]]) -> list[Handle[R]]:
        """Submits one task for each tuple of positional arguments, in batches."""
        return self._group(arguments).submit()

    async def asubmit_many(self, arguments: Iterable[Sequence[Any]]) -> list[Handle[R]]:
        """The async variant of `submit_many`."""
        return await self._group(arguments).asubmit()

    def step(self, /, *args: P.args, **kwargs: P.kwargs) -> Step[R]:
        """Returns a step for a chain, a group, a schedule or a workflow."""
        if replay := replaying.get():
            original, decode = _original(args, kwargs), self._signature.decode_result
            outline = _submit.Call(self._app, self._spec, "", "", False, decode, original)
            step: Step[R] = replay.make_step(outline, functools.partial(self._call, args, kwargs))
            return step
        return Step([self._call(args, kwargs)])

    def pipe(self: Task[Concatenate[Any, Q], R], /, *args: Q.args, **kwargs: Q.kwargs) -> Step[R]:
        """Returns a step that receives the result of the previous step as its first argument."""
        return Step([self._call(args, kwargs, piped=True)])

    def handle(self, id: str) -> Handle[R]:
        """Like `App.handle`, but the result has this task's result type."""
        handle = self._app.handle(id)
        handle._decode = self._signature.decode_result
        return handle

    def on_failure(self, callback: Callback) -> Callback:
        """Registers a function that a worker calls after the task's final failure. It can be async."""
        kind = _kinds.of_callback(self._app.name, self.kind)
        self._app._register(FailureCallback(kind, self._queue, callback, self._signature))
        self._app._callback_kinds[self.kind] = kind
        return callback

    def _group(self, arguments: Iterable[Sequence[Any]]) -> Group[R]:
        steps: list[Step[R]] = []
        for args in arguments:
            if not isinstance(args, (tuple, list)):
                raise TypeError(f"submit_many expects one tuple of arguments per task, but got {args!r:.80}")
            steps.append(Step([self._call(args, {})]))
        return Group(steps)

    def _call(self, args: Sequence[Any], kwargs: Mapping[str, Any], piped: bool = False) -> _submit.Call:
        signature, spec = self._signature, self._spec
        plain_args, plain_kwargs = signature.encode(args, kwargs, piped)
        fields = spec.fields(signature.select(spec.placeholders, plain_args, plain_kwargs, piped))
        arguments = f'"args":{_json.dumps(plain_args)}'
        if plain_kwargs:
            arguments += f',"kwargs":{_json.dumps(plain_kwargs)}'
        original = _original(args, kwargs)
        return _submit.Call(self._app, spec, fields, arguments, piped, signature.decode_result, original)

    def _prepare(self, context: Context) -> Invocation:
        return self._invocation(context, self._function)

    def _invocation(self, context: Context, function: Callable[..., Any]) -> Invocation:
        payload = _payload.read(context)
        plain = payload.with_inputs(context)

        def call() -> Any:
            args, kwargs = self._signature.decode(plain, payload.kwargs)
            return function(*args, **kwargs)

        step = context._start.get("step")
        is_validated = step and self._app._defaults.validate_results and _is_workflow_step(step)
        encode = self._encode_step_result if is_validated else self._signature.encode_result
        return Invocation(self.kind, call, encode, self._retry)

    def _encode_step_result(self, value: object) -> str | None:
        try:
            return self._signature.encode_valid_result(value)
        except TypeError as error:
            # A retry would repeat the effect of the step.
            raise Fail(str(error)) from None


def _original(args: Sequence[Any], kwargs: Mapping[str, Any]) -> object:
    return (*args, kwargs) if kwargs else args


def _is_workflow_step(step: Mapping[str, Any]) -> bool:
    """Returns true if a workflow function receives the result of the attempt."""
    return bool(step.get("workflow")) and not step.get("undoes")


def _unpickle(module: str, name: str, spec: Spec | None) -> Task[..., Any]:
    task: Task[..., Any] = _pickling.load(module, name)
    if spec is not None:
        task = copy.copy(task)
        task._spec = spec
    return task


if TYPE_CHECKING:

    class AsyncTask(Task[P, R]):
        """The static type of a task whose function is async. Only a direct call differs."""

        def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R]: ...  # type: ignore[override]
