"""Converts between annotated values and plain JSON. This is the only module that uses pydantic."""

from __future__ import annotations

import dataclasses
import json
import typing
from collections.abc import Mapping
from datetime import datetime
from types import SimpleNamespace
from typing import Any

from . import json as _json

# The first version that can validate a model by field name, regardless of its aliases.
_PYDANTIC_MIN = (2, 11)


def require_pydantic() -> None:
    message = (
        "typed values require pydantic 2.11 or later: run `pip install 'pydantic>=2.11'`, or set typed=False"
    )
    try:
        import pydantic
    except ImportError as error:
        raise ImportError(message) from error
    if tuple(map(int, pydantic.VERSION.split(".")[:2])) < _PYDANTIC_MIN:
        raise ImportError(message)
    # pydantic loads most of its code on first use. Every forked process would repeat that in its first task.
    pydantic.TypeAdapter(datetime)


class UnsupportedType(TypeError):
    """An annotation was resolved, and its type has no JSON form."""


class Codec:
    """The JSON form of one annotation. All methods raise `TypeError` with a message about `subject`."""

    def __init__(self, annotation: object, namespace: dict[str, Any], subject: str) -> None:
        from pydantic import PydanticSchemaGenerationError, TypeAdapter

        self._subject = subject
        try:
            # Other annotations of the function may use names that exist only for type checkers.
            holder = SimpleNamespace(__annotations__={"value": annotation})
            resolved = typing.get_type_hints(holder, namespace, include_extras=True)["value"]
            self._adapter: TypeAdapter[Any] = TypeAdapter(resolved)
            self._adapter.rebuild()
            # A value of exactly this type is its own JSON form.
            self._scalar: type | None = resolved if resolved in (str, int, bool) else None
        except Exception as error:  # noqa: BLE001 - an annotation is an arbitrary expression
            reason = str(error).partition("\n")[0].partition(". ")[0]
            kind = UnsupportedType if isinstance(error, PydanticSchemaGenerationError) else TypeError
            raise kind(f"the annotation of {subject} is ignored: {reason}") from None

    def encode(self, value: object) -> Any:
        """Returns the JSON form, after checking that `decode` restores the value."""
        if type(value) is self._scalar:
            return value
        try:
            value = self._adapter.validate_python(value, by_name=True)
            text = self._adapter.dump_json(value, by_alias=False, round_trip=True, warnings=False)
            restored = self._adapter.validate_json(text, by_name=True)
        except ValueError as error:
            raise self._mismatch(error) from None
        if change := _change(value, restored):
            raise TypeError(f"{self._subject} would not arrive unchanged: {change}")
        return json.loads(text)

    def decode(self, value: object) -> Any:
        if type(value) is self._scalar:
            return value
        try:
            # Strict models accept a string for a date or a UUID only in JSON text.
            return self._adapter.validate_json(_json.dumps(value), by_name=True)
        except ValueError as error:
            raise self._mismatch(error) from None

    def _mismatch(self, error: ValueError) -> TypeError:
        from pydantic import ValidationError

        reason = str(error)
        if isinstance(error, ValidationError):
            # The full message would copy the value to logs.
            first = error.errors()[0]
            reason = ": ".join(filter(None, [".".join(map(str, first["loc"])), first["msg"]]))
        return TypeError(f"{self._subject} does not match its annotation: {reason}")


def _change(sent: Any, received: Any) -> str | None:
    """Describes a loss, such as a masked secret, the fields of a subclass, or a date in `dict[str, Any]`."""
    kind: Any = type(sent)
    try:
        if sent == received:
            return None
    except (TypeError, ValueError):
        # Arrays have no truth value. Their serializers come from the application.
        return None
    if isinstance(sent, datetime) and isinstance(received, datetime):
        # An ambiguous local time is not equal to any time in another zone.
        pairs = [(sent.timestamp(), received.timestamp())]
    elif isinstance(sent, list | tuple) and isinstance(received, list | tuple) and len(sent) == len(received):
        pairs = list(zip(sent, received, strict=True))
    elif isinstance(sent, Mapping) and isinstance(received, Mapping):
        return _change(list(sent.items()), list(received.items()))
    elif _class_of(sent) is not _class_of(received):
        return f"a value of type {kind.__qualname__} would become {type(received).__qualname__}"
    elif dataclasses.is_dataclass(kind):
        pairs = [(getattr(sent, f.name, 0), getattr(received, f.name, 0)) for f in dataclasses.fields(kind)]
    elif hasattr(kind, "model_fields"):
        pairs = [(getattr(sent, name), getattr(received, name)) for name in kind.model_fields]
        pairs.append((sent.model_extra, received.model_extra))
    else:
        return None if kind.__eq__ is object.__eq__ else f"a value of type {kind.__qualname__} would change"
    return next(filter(None, (_change(*pair) for pair in pairs)), None)


def _class_of(value: object) -> type:
    """Returns the class, without the type arguments of a generic model."""
    return getattr(value, "__pydantic_generic_metadata__", {}).get("origin") or type(value)
