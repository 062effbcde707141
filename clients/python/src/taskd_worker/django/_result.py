"""A `TaskResult` whose status is available even if its return value is not."""

from collections.abc import Callable
from typing import Any, NamedTuple

from .._encoding import results as _results
from .._errors import RequestError
from ._compat import base


class _Unreadable(NamedTuple):
    reason: str


class TaskResult(base.TaskResult):  # type: ignore[misc, name-defined, unused-ignore]
    __slots__ = ()

    @property
    def return_value(self) -> Any:
        if isinstance(value := super().return_value, _Unreadable):
            raise ValueError(f"task {self.id} succeeded, but {value.reason}")  # noqa: TRY004 - as in Django
        return value


def set_return_value(
    result: TaskResult, text: str | RequestError | None, decode: Callable[[Any], object]
) -> None:
    try:
        if isinstance(text, RequestError):
            value: object = _Unreadable(f"its result cannot be read: {text}")
        else:
            value = decode(_results.decode(text))
    except TypeError as error:
        value = _Unreadable(str(error))
    # `refresh` copies this attribute.
    object.__setattr__(result, "_return_value", value)
