"""The digest by which a replay detects that the arguments of a step have changed."""

import dataclasses
import hashlib
from collections.abc import Mapping, Sequence, ValuesView
from collections.abc import Set as AbstractSet
from typing import Any

from .._encoding import json as _json
from .._encoding import results as _results
from .._errors import Fail

# The lowest bits identify the algorithm. Languages represent equal arguments differently, such as 1.0 and 1.
_ALGORITHM_MASK = 0xF
_ALGORITHM = 0

_TEXTS = (bytes, bytearray, memoryview)


def of(arguments: object) -> int | None:
    """Returns a 32-bit digest that ignores the order of keys and sets, or None if there is no stable one."""
    try:
        bits = int.from_bytes(hashlib.sha256(_canonical(arguments).encode()).digest()[:4], "big")
    except (Fail, TypeError, ValueError, RecursionError):
        return None
    return bits & ~_ALGORITHM_MASK | _ALGORITHM


def differs(recorded: int, arguments: object) -> bool:
    """Returns true if this algorithm has derived `recorded` from other arguments."""
    return recorded & _ALGORITHM_MASK == _ALGORITHM and of(arguments) not in (recorded, None)


def _convert(value: Any) -> object:
    """Converts a typed value without its serializers, whose output can differ for equal values."""
    # This equals `dict(value)` for an ordinary model, which is several times slower.
    if getattr(getattr(type(value), "__iter__", None), "__qualname__", "") == "BaseModel.__iter__":
        fields = {name: field for name, field in vars(value).items() if not name.startswith("_")}
        if hasattr(value, "__pydantic_extra__"):
            return fields | (value.__pydantic_extra__ or {})
    if isinstance(value, AbstractSet):
        return sorted(map(_canonical, value))
    if isinstance(value, Mapping) or hasattr(type(value), "model_fields"):
        return dict(value)
    if isinstance(value, (Sequence, ValuesView)) and not isinstance(value, _TEXTS):
        return list(value)
    if dataclasses.is_dataclass(type(value)):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if isinstance(value, _results.LAZY) or (plain := _results.plain(value)) is value:
        raise TypeError("the value has no canonical form")
    return plain


_encode = _json.encoder(allow_nan=True, sort_keys=True, default=_convert)


def _canonical(value: object) -> str:
    return "".join(_encode(value, 0))
