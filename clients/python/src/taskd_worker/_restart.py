"""The exception of `flow.restart`, which acts like a return.

A return runs `finally` and `with` blocks, but no `except` clause. Python has no exception that a bare
`except:` cannot catch, and only the bytecode distinguishes that clause from a `finally` block.
"""

from __future__ import annotations

import dis
import functools
import inspect
import sys
from collections.abc import Iterable, Iterator
from traceback import walk_tb
from types import CodeType, FrameType, TracebackType

# The instructions that can precede the comparison of an `except` clause.
_OPERANDS = ("LOAD_", "BUILD_TUPLE", "EXTENDED_ARG")


class Restart(BaseException):
    """Unwinds the workflow function, which can use the flow meanwhile."""

    def __init__(self, payload: str, place: TracebackType | None) -> None:
        super().__init__()
        self.payload = payload
        self.place = place
        """The position of the call in the workflow function."""

    def is_caught(self) -> bool:
        """Returns false if the running code or the current error is from a `finally` or `with` block."""
        error, later = sys.exc_info()[1], None
        while error is not self:
            if error is None:
                return True
            later = error.__traceback__
            error = error.__context__
        # The first entry is the frame that the exception has reached.
        entry = self.__traceback__
        if entry is None or not is_application(frame := entry.tb_frame):
            return False
        offset = frame.f_lasti
        # A later exception can have left the block.
        while later:
            if later.tb_frame is frame:
                offset = later.tb_lasti
            later = later.tb_next
        return _is_except_clause(frame.f_code, entry.tb_lasti, offset)

    def is_in_exit(self, callers: Iterable[FrameType]) -> bool:
        """Returns true if the running code or the current error is from an `__exit__` for this exception."""
        frames, error = list(callers), sys.exc_info()[1]
        while error is not None and error is not self:
            frames += [frame for frame, _ in walk_tb(error.__traceback__) if is_application(frame)]
            error = error.__context__
        # The function can have another name, as with `ExitStack.push`.
        return any(value is self or value is Restart for frame in frames for value in _arguments(frame))


def is_application(frame: FrameType) -> bool:
    return frame.f_globals.get("__name__", "").partition(".")[0] not in (__package__, "contextlib")


def _arguments(frame: FrameType) -> Iterator[object]:
    names, variadic, _, values = inspect.getargvalues(frame)
    yield from map(values.get, names)
    if variadic and isinstance(rest := values.get(variadic), tuple):
        yield from rest


@functools.lru_cache(maxsize=1024)
def _is_except_clause(code: CodeType, raised_at: int, offset: int) -> bool:
    """Classifies the block at `offset`, which is handling an exception from `raised_at`."""
    # An outer handler follows the inner ones.
    starts = [start for start in _handlers(code, raised_at) if start <= offset]
    if not starts:
        return False
    names = [op.opname for op in dis.get_instructions(code) if op.offset >= max(starts)]
    names = [name for name in names if name not in ("PUSH_EXC_INFO", "NOP")]
    # A bare clause discards the exception. Python 3.10 duplicates it for the comparison.
    if names[0] in ("POP_TOP", "DUP_TOP"):
        return True
    return next(name for name in names if not name.startswith(_OPERANDS)) == "CHECK_EXC_MATCH"


def _handlers(code: CodeType, offset: int) -> Iterator[int]:
    """Yields the handler's offset for each `try` and `with` statement around an instruction."""
    if sys.version_info >= (3, 11):
        table = dis.Bytecode(code).exception_entries  # type: ignore[attr-defined, unused-ignore]
        while entry := next((entry for entry in table if entry.start <= offset < entry.end), None):
            offset = entry.target
            if dis.opname[code.co_code[offset]] == "PUSH_EXC_INFO":
                yield offset
    else:
        for op in dis.get_instructions(code):
            if op.opname in ("SETUP_FINALLY", "SETUP_WITH") and op.offset < offset < op.argval:
                yield op.argval
