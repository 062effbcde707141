"""Functions that can be submitted as tasks."""

from __future__ import annotations

import copy
import functools
import inspect
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, TypeVar

from . import _json, _submit
from ._graph import Group, Step
from ._handle import Handle
from ._options import Options, Spec

if TYPE_CHECKING:
    from typing_extensions import Self, Unpack

    from ._app import App

P = ParamSpec("P")
Q = ParamSpec("Q")
R = TypeVar("R")


class Task(Generic[P, R]):
    """A function with the parameters `P` and the result `R`, as returned by `App.task`."""

    def __init__(
        self, app: App, kind: str, function: Callable[..., Any], options: Mapping[str, Any], queue: str
    ) -> None:
        functools.update_wrapper(self, function, updated=())
        self.kind = kind
        """The task kind."""
        self._app = app
        self._queue = queue
        self._function = function
        self._is_async = inspect.iscoroutinefunction(function)
        self._signature = inspect.signature(function)
        parameters = self._signature.parameters.values()
        self._positional = [
            p.name for p in parameters if p.kind in (p.POSITIONAL_ONLY, p.POSITIONAL_OR_KEYWORD)
        ]
        self._defaults = {p.name: p.default for p in parameters if p.default is not p.empty}
        named = [p.name for p in parameters if p.kind not in (p.VAR_POSITIONAL, p.VAR_KEYWORD)]
        self._spec = Spec(kind, {}).updated(options, named)

    def __repr__(self) -> str:
        return f"<Task {self.kind}>"

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Calls the function directly."""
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
        """Returns a step for a chain, a group or a schedule."""
        return Step([self._call(args, kwargs)])

    def pipe(self: Task[Concatenate[Any, Q], R], /, *args: Q.args, **kwargs: Q.kwargs) -> Step[R]:
        """Returns a step that receives the result of the previous step as its first argument."""
        return Step([self._call(args, kwargs, piped=True)])

    def _group(self, arguments: Iterable[Sequence[Any]]) -> Group[R]:
        steps: list[Step[R]] = []
        for args in arguments:
            if not isinstance(args, (tuple, list)):
                raise TypeError(f"submit_many expects one tuple of arguments per task, but got {args!r:.80}")
            steps.append(Step([self._call(args, {})]))
        return Group(steps)

    def _call(self, args: Sequence[Any], kwargs: Mapping[str, Any], piped: bool = False) -> _submit.Call:
        named = self._bind((None, *args) if piped else args, kwargs)
        for name, value in named.items():
            _json.check(value, f"argument {name!r} of {self.kind}")
        if self._spec.has_templates:
            named = {**self._defaults, **named}
            if piped:
                del named[next(iter(self._signature.parameters))]
        arguments = f'"args":{_json.dumps(args)}'
        if kwargs:
            arguments += f',"kwargs":{_json.dumps(kwargs)}'
        return _submit.Call(self._app, self._spec, self._spec.fields(named), arguments, piped)

    def _bind(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        # `Signature.bind` would be the most expensive step of a typical submission.
        if not kwargs and len(args) == len(self._positional) == len(self._signature.parameters):
            return dict(zip(self._positional, args, strict=True))
        try:
            return self._signature.bind(*args, **kwargs).arguments
        except TypeError as error:
            raise TypeError(f"invalid arguments for {self.kind}: {error}") from None


if TYPE_CHECKING:

    class AsyncTask(Task[P, R]):
        """The static type of a task whose function is async. Only a direct call differs."""

        def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R]: ...  # type: ignore[override]
