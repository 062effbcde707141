"""Strict JSON encoding, which rejects values that would not arrive unchanged."""

import json
import math
import re
from collections.abc import Callable, Iterable
from typing import Any

# The cluster's limits for a payload and for a result, with and without an upload.
VALUE_BYTES_MAX = 32 * 1024 * 1024
INLINE_BYTES_MAX = 256 * 1024

SIZE_HINT = "store the data elsewhere and pass its location"
STORAGE_HINT = "larger values require shared storage: set archive.url on every node"

# Well below Python's recursion limit. It also stops circular references.
_DEPTH_MAX = 100

# Python refuses to parse integers with more than 4,300 digits.
_INTEGER_BITS_MAX = 14_000

_decode_prefix = json.JSONDecoder().raw_decode


def encoder(
    *, allow_nan: bool = False, sort_keys: bool = False, default: Callable[[Any], object] | None = None
) -> Callable[[Any, int], Iterable[str]]:
    """Returns a reusable encoder. For a small value, `json.dumps` spends most of its time creating one."""
    public = json.JSONEncoder(
        ensure_ascii=False,
        allow_nan=allow_nan,
        sort_keys=sort_keys,
        default=default,
        check_circular=False,
        separators=(",", ":"),
    )
    try:
        create = json.encoder.c_make_encoder  # type: ignore[attr-defined]
        native: Callable[[Any, int], Iterable[str]] = create(
            None, public.default, json.encoder.encode_basestring, None, ":", ",", sort_keys, False, allow_nan
        )
        # The accelerator is undocumented, so it is used only if it behaves as expected.
        sample = {"é": [1.5, None], "a": {}}
        if "".join(native(sample, 0)) == public.encode(sample):
            return native
    except (AttributeError, TypeError):
        pass
    return lambda value, _: [public.encode(value)]


_encode = encoder()


def dumps(value: object) -> str:
    """Returns compact JSON, without the checks of `encode`."""
    return "".join(_encode(value, 0))


def loads(text: str) -> Any:
    """Parses like `json.loads`, which spends much of its time looking for surrounding whitespace."""
    try:
        value, end = _decode_prefix(text)
        if end == len(text) or text[end:] == "\n":
            return value
    except ValueError:
        pass
    return json.loads(text)


class _Invalid(Exception):
    def __init__(self, problem: str) -> None:
        self.problem = problem
        self.path: list[str | int] = []


def check(value: object, subject: str) -> None:
    """Raises `TypeError` unless `value` is JSON. The message starts with `subject`."""
    try:
        _check(value, _DEPTH_MAX)
    except _Invalid as error:
        path = "".join(f"[{key!r:.40}]" for key in error.path[::-1][:8])
        where = f"the value at {path}" if path else "it"
        raise TypeError(f"{subject} is not JSON: {where} {error.problem}") from None


def are_valid(values: Iterable[object]) -> bool:
    """Returns true if all values pass `check`."""
    try:
        for value in values:
            _check(value, _DEPTH_MAX)
    except _Invalid:
        return False
    return True


def encode(value: object, subject: str, bytes_max: int = VALUE_BYTES_MAX) -> str:
    """Returns `value` as JSON. Raises `TypeError` if it is not JSON, and `ValueError` if it is too large."""
    check(value, subject)
    return limited(dumps(value), subject, bytes_max)


def limited(text: str, subject: str, bytes_max: int = VALUE_BYTES_MAX) -> str:
    """Returns `text`, or raises `ValueError` if it is too large."""
    # A character has at most four bytes.
    if 4 * len(text) > bytes_max and (size := size_of(text)) > bytes_max:
        hint = SIZE_HINT
        if bytes_max == VALUE_BYTES_MAX:
            hint += ', as the example "documents" in examples/workflows does'
        elif bytes_max == INLINE_BYTES_MAX:
            hint = STORAGE_HINT
        raise ValueError(describe_excess(subject, size, bytes_max, hint))
    return text


def size_of(text: str) -> int:
    """Returns the length in bytes."""
    return len(text) if text.isascii() else len(text.encode())


def describe_excess(subject: str, size: int, bytes_max: int, hint: str) -> str:
    return f"{subject} is too large ({size} bytes as JSON, maximum {bytes_max}): {hint}"


def truncated(text: str, bytes_max: int) -> str:
    """Returns the beginning of `text`, with lone surrogates escaped."""
    return text[:bytes_max].encode(errors="backslashreplace")[:bytes_max].decode(errors="ignore")


def shortened(text: str, bytes_max: int) -> str:
    """Like `truncated`, for a message: a cut lies between words, and is marked with an ellipsis."""
    text = truncated(text, bytes_max + 4)
    if len(text.encode()) <= bytes_max:
        return text
    head = truncated(text, bytes_max - 3)
    if text[len(head)].isalnum():
        head = re.sub(r"(?<=\W)\w{1,32}\Z", "", head)
    return head.rstrip() + "…"


def _check(value: object, depth: int) -> None:
    if isinstance(value, str):
        if not value.isascii():
            try:
                value.encode()
            except UnicodeEncodeError:
                raise _Invalid("contains a lone surrogate") from None
    elif isinstance(value, int):
        if value.bit_length() > _INTEGER_BITS_MAX:
            raise _Invalid("is an integer with too many digits")
    elif isinstance(value, float):
        if not math.isfinite(value):
            raise _Invalid(f"is {value}")
    elif isinstance(value, (dict, list, tuple)):
        if depth == 0:
            raise _Invalid(f"is circular or nested more than {_DEPTH_MAX} levels deep")
        if isinstance(value, dict):
            for key in value:
                if not isinstance(key, str):
                    raise _Invalid(f"has the key {key!r:.40}, which is not a string")
                _check(key, depth)
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            try:
                _check(item, depth - 1)
            except _Invalid as error:
                error.path.append(key)
                raise
    elif value is not None:
        raise _Invalid(f"has the type {type(value).__qualname__}")
