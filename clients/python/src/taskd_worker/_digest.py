"""The digest by which a replay detects that the arguments of a step have changed."""

import dataclasses
import hashlib
import json
from collections.abc import Set as AbstractSet
from typing import Any

from . import _results
from ._errors import Fail


def of(arguments: object) -> int | None:
    """Returns a 32-bit digest that ignores the order of keys and sets, or None if there is no stable one."""
    try:
        # The TypeScript SDK derives the same digest for the same JSON.
        return int.from_bytes(hashlib.sha256(_canonical(arguments).encode()).digest()[:4], "big")
    except (Fail, TypeError, ValueError, RecursionError):
        return None


def _convert(value: Any) -> object:
    """Converts a typed value without its serializers, whose output can differ for equal values."""
    if isinstance(value, AbstractSet):
        return sorted(map(_canonical, value))
    if hasattr(type(value), "model_fields"):
        return dict(value)
    if dataclasses.is_dataclass(type(value)):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if isinstance(value, _results.LAZY) or (plain := _results.plain(value)) is value:
        raise TypeError("the value has no canonical form")
    return plain


_canonical = json.JSONEncoder(
    sort_keys=True, ensure_ascii=False, separators=(",", ":"), check_circular=False, default=_convert
).encode
