"""Spares a replay the encoding of arguments that recorded steps have already received.

A deferred step has no snapshot of its arguments, so the replay starts again if it needs one. It also raises
no error for invalid arguments, which the function could have caught. A replay therefore defers only if the
history states that no such error has occurred. The TypeScript SDK uses the same names.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from .._graph import Step
from .._submit import Call
from .decision import Decision

# Recorded when the arguments have become large without an error, and after a later error.
_PERMITTED = "taskd:defer"
_REVOKED = "taskd:encode"

# Below this total size of the arguments, their encoding costs less than recording a value.
_ARGUMENTS_BYTES_MIN = 16 * 1024


class EncodingRequired(BaseException):
    """Ends a replay that needs the arguments of a deferred step."""


class DeferredStep(Step[Any]):
    def __init__(self, outline: Call, encode: Callable[[], Call], before_use: Callable[[], None]) -> None:
        self._outline = outline
        self._encode = encode
        self._before_use = before_use

    @property
    def _parts(self) -> Sequence[Call]:  # type: ignore[override]
        self._before_use()
        return [self._encode()]


class Deferral:
    """The encodings of one call of a workflow function."""

    def __init__(self, decision: Decision, is_enabled: bool) -> None:
        self._decision = decision
        self._is_enabled = is_enabled
        self._encoded_bytes = 0
        self._has_failed = False

    @property
    def is_permitted(self) -> bool:
        values = self._decision.values
        return self._is_enabled and _PERMITTED in values and _REVOKED not in values

    def encode(self, encode: Callable[[], Call]) -> Step[Any]:
        try:
            call = encode()
        except Exception:
            self._has_failed = True
            raise
        self._encoded_bytes += len(call.arguments)
        return Step([call])

    def record(self) -> None:
        """Adds to the decision whether later replays may defer."""
        values = self._decision.values
        if self._has_failed:
            if _PERMITTED in values and _REVOKED not in values:
                self._decision.record_internal(_REVOKED, "true")
        elif self._encoded_bytes > _ARGUMENTS_BYTES_MIN and _PERMITTED not in values:
            self._decision.record_internal(_PERMITTED, "true")
