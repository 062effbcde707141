"""The texts that replace large payloads and results. See docs/reference/large-values.md.

Holding a reference permits reading its value, so no message may contain one.
"""

from __future__ import annotations

import hashlib
import re
from typing import NamedTuple

from . import json as _json

MARKER = "taskd-value:1:"

# The maximum length of a reference. Uploading a shorter text would save nothing.
BYTES_MAX = 512

_FORM = re.compile(MARKER + r"[0-9a-f]{32}:[0-9]+:[0-9a-f]{32}:([0-9]+):([0-9a-f]{64}):[0-9]*:[0-9a-f]*")


class Reference(NamedTuple):
    text: str
    size: int
    sha256: str

    def __repr__(self) -> str:
        return f"<Reference to {self.size} bytes>"

    def matches(self, data: bytes) -> bool:
        return len(data) == self.size and hashlib.sha256(data).hexdigest() == self.sha256


class Stored(str):
    """A text that is uploaded although it is not large, because its decision has no room for it."""

    __slots__ = ()


def parse(text: str | None) -> Reference | None:
    """Returns the reference that a payload or a result is, or None for any other text."""
    match = _FORM.fullmatch(text) if text and len(text) <= BYTES_MAX else None
    return Reference(match[0], int(match[1]), match[2]) if match else None


def is_large(text: str) -> bool:
    """Returns true if a text cannot be sent inline."""
    # A character has at most four bytes, so most texts need no encoding.
    limit = _json.INLINE_BYTES_MAX
    return 4 * len(text) > limit and (len(text) > limit or _json.size_of(text) > limit)


def is_uploaded(text: str) -> bool:
    """Returns true if a worker uploads this text of an end without a request from the leader."""
    return isinstance(text, Stored) or is_large(text)
