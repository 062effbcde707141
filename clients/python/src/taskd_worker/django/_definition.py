"""Options of individual Django tasks. Other backends ignore them."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING, Any, TypeVar

from .._encoding.signature import Signature
from .._handler import RETRY_ALL, Failure, RetryOn, RetryPolicy, check_callback
from .._options import Options, Spec
from ._compat import base

if TYPE_CHECKING:
    from typing_extensions import Unpack

T = TypeVar("T")

_DJANGO_OPTIONS = {"priority": "priority", "at": "run_after"}


@dataclasses.dataclass(frozen=True)
class Definition:
    options: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    retry: RetryPolicy = RETRY_ALL
    injected: Collection[str] | None = None
    on_failure: Callable[[Failure], object] | None = None


@dataclasses.dataclass(frozen=True, kw_only=True)
class _TaskWithOptions(base.Task):  # type: ignore[misc]
    # Django's own `using` copies only the fields.
    taskd_options: Mapping[str, Any] = dataclasses.field(hash=False)


_DEFAULT = Definition()

# By the path of the function. Django's tasks are immutable.
_definitions: dict[str, Definition] = {}


def options(
    *,
    retry_on: RetryOn | None = None,
    injected: Collection[str] | None = None,
    on_failure: Callable[[Failure], object] | None = None,
    **options: Unpack[Options],
) -> Callable[[T], T]:
    """Returns a decorator that sets the options of a task. It can be above or below `@task`."""
    _check(options)

    def define(task: Any) -> Any:
        function = task.func if isinstance(task, base.Task) else task
        path = f"{function.__module__}.{function.__qualname__}"
        # Reports invalid options at import.
        Spec(path, {}).updated(options, Signature(path, function, False, injected).names)
        if on_failure is not None:
            check_callback(on_failure, f"on_failure of {path}")
        _definitions[path] = Definition(options, RetryPolicy(retry_on), injected, on_failure)
        return task

    return define


def using(task: T, /, **options: Unpack[Options]) -> T:
    """Returns a copy of a task with other options. Keys are literal text, and None removes an option."""
    _check(options)
    fields = {field.name: getattr(task, field.name) for field in dataclasses.fields(base.Task)}
    return _TaskWithOptions(**fields, taskd_options={**overrides_of(task), **options})


def definition_of(task: Any) -> Definition:
    return _definitions.get(task.module_path, _DEFAULT)


def overrides_of(task: Any) -> Mapping[str, Any]:
    return task.taskd_options if isinstance(task, _TaskWithOptions) else {}


def signature_of(task: Any, typed: bool) -> Signature:
    return _signature(task.module_path, task.func, typed, task.takes_context)


def has_callbacks() -> bool:
    return any(definition.on_failure for definition in list(_definitions.values()))


@functools.cache
def _signature(path: str, function: Callable[..., Any], typed: bool, takes_context: bool) -> Signature:
    injected = _definitions.get(path, _DEFAULT).injected
    return Signature(path, function, typed, injected, takes_context=takes_context)


def _check(options: Mapping[str, object]) -> None:
    for name in _DJANGO_OPTIONS.keys() & options.keys():
        raise TypeError(f"unsupported option {name!r}: use Django's task.using({_DJANGO_OPTIONS[name]}=...)")
