"""Encodes results leniently, because failing a task whose work is done invites a second run."""

import dataclasses
import math
import numbers
from collections.abc import AsyncGenerator, Awaitable, Generator, Mapping, Sequence, ValuesView
from collections.abc import Set as AbstractSet
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from typing import Any
from uuid import UUID

from .._errors import Fail
from .._log import warn_once
from . import json as _json

# The only key of the object that replaces a result without a JSON form. Its value is the reason.
_UNSERIALIZABLE = "$unserializable"

LAZY = (Awaitable, Generator, AsyncGenerator, map, filter)


def encode(value: object, subject: str) -> str:
    """Returns `value` as JSON. Raises `Fail` if it is too large, or if it represents unfinished work."""
    try:
        _json.check(value, subject)
    except TypeError:
        value = _converted(value, subject)
    try:
        return _json.limited(_json.dumps(value), subject)
    except ValueError as error:
        raise Fail(str(error)) from None


def decode(text: str | None) -> Any:
    """Parses a result. Raises `TypeError` if the worker could not encode it."""
    value = _json.loads(text or "null")
    if isinstance(value, dict) and value.keys() == {_UNSERIALIZABLE}:
        raise TypeError(value[_UNSERIALIZABLE])
    return value


def _converted(value: object, subject: str) -> object:
    try:
        value = plain(value)
        _json.check(value, "the value")
    except Fail as error:
        raise Fail(f"{subject} {error}") from None
    except Exception as error:  # noqa: BLE001 - the application defines containers and serializers
        reason = "it is circular or nested too deeply" if isinstance(error, RecursionError) else error
        problem = _json.shortened(f"{subject} was not stored: {reason}", 512)
        warn_once(problem)
        return {_UNSERIALIZABLE: problem}
    return value


def plain(value: Any) -> object:
    """Converts common types to their usual JSON form, and leaves the others unchanged."""
    match value:
        case Enum():
            return plain(value.value)
        case None | str() | int():
            return value
        case numbers.Integral():
            return int(value)
        case numbers.Real():
            return float(value) if math.isfinite(value) else None
        case date() | time():
            return value.isoformat()
        case timedelta():
            return value.total_seconds()
        case UUID() | Decimal() | PurePath():
            return str(value)
        case bytes() | bytearray() | memoryview():
            return bytes(value).decode()
        case Mapping():
            items = {_key(key): plain(item) for key, item in value.items()}
            if len(items) < len(value):
                raise ValueError("two keys are equal as strings")
            return items
        case Sequence() | AbstractSet() | ValuesView():
            return [plain(item) for item in value]
    if isinstance(value, LAZY):
        raise Fail(f"contains a value of type {type(value).__name__}, whose code may not have run")
    if hasattr(type(value), "model_dump"):
        return plain(value.model_dump(mode="json"))
    if dataclasses.is_dataclass(type(value)):
        return {field.name: plain(getattr(value, field.name)) for field in dataclasses.fields(value)}
    return value


def _key(key: object) -> str:
    key = plain(key)
    return key if isinstance(key, str) else _json.dumps(key)
