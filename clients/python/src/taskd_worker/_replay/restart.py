"""The exception of `flow.restart`, which acts like a return.

Invariant: the function can use the flow only until it may have mistaken the restart for a failure.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Iterator
from traceback import walk_stack, walk_tb
from types import FrameType, TracebackType

from .blocks import blocks_around
from .exits import Exits, is_application


class Restart(BaseException):
    """Unwinds the workflow function, which can use the flow meanwhile."""

    def __init__(self, payload: str, place: TracebackType | None, *, is_hidden: bool = True) -> None:
        super().__init__()
        self.payload = payload
        self.place = place
        """The position of the call in the workflow function."""
        self._calls: dict[FrameType, int] = {}
        self._exposure: str | None = None
        self._exits = Exits(self) if is_hidden else None

    def note_call(self) -> None:
        """Records the position of a call of `flow.restart` in each frame, starting with the innermost."""
        self._calls = {frame: frame.f_lasti for frame in _stack() if is_application(frame)}

    def close(self) -> None:
        if self._exits:
            self._exits.close()

    def exposure(self) -> str | None:
        """Returns the reason why the function may have mistaken the restart for a failure."""
        if self._exits:
            self._exposure = self._exposure or self._exits.exposure()
        self._exposure = self._exposure or next(self._exposures(), None)
        return self._exposure

    def _exposures(self) -> Iterator[str]:
        if (positions := self._positions()) is None:
            yield "the function has suppressed it"
            return
        for depth, (frame, call) in enumerate(self._calls.items()):
            name = frame.f_code.co_name
            # In its own frame, a return would skip the same assignments.
            for block in blocks_around(frame.f_code, call, only_flags=depth == 0):
                if block.start > positions.get(frame, -1):
                    continue
                if block.is_with and not self._exits:
                    yield f"a context manager in {name}() has received it"
                elif block.is_with and self._exits and (frame, block.start) not in self._exits.statements:
                    yield f"a native context manager in {name}() has received it"
                if block.classes and block.may_catch(frame, self):
                    yield f"an except clause in {name}() can catch it"
                for variable in block.skipped:
                    yield f"it skips an assignment to {variable!r}, which a finally block in {name}() reads"

    def _positions(self) -> dict[FrameType, int] | None:
        """Returns how far the exception has unwound each frame, or None if it has been suppressed."""
        frames = _stack()
        positions = {
            frame: frame.f_lasti if frame in frames else sys.maxsize
            for frame, _ in walk_tb(self.__traceback__)
        }
        error = sys.exc_info()[1]
        # A generator and `ExitStack` can omit this exception from the context of another one.
        while error is not self and (not self._exits or self._exits.frames.isdisjoint(frames)):
            if error is None:
                return None
            # The blocks after a later exception receive that one instead.
            frames = []
            entry = error.__traceback__
            while entry:
                frames.append(entry.tb_frame)
                if entry.tb_frame in positions:
                    positions[entry.tb_frame] = entry.tb_lasti
                entry = entry.tb_next
            error = error.__context__
        return positions


def _stack() -> list[FrameType]:
    return [frame for frame, _ in walk_stack(inspect.currentframe())]
