"""The exception of `flow.restart`, which acts like a return.

A return runs `finally` and `with` blocks, but no `except` clause. Python has no exception that a bare
`except:` cannot catch, and only the bytecode distinguishes that clause from a `finally` block.
"""

from __future__ import annotations

import dis
import functools
import inspect
import sys
from collections.abc import Iterator
from traceback import walk_stack, walk_tb
from types import CodeType, FrameType, TracebackType

from ._exits import Exits

# The instructions that can precede the comparison of an `except` clause.
_OPERANDS = ("LOAD_", "BUILD_TUPLE", "EXTENDED_ARG")

_CAUGHT = "`except:` or `except BaseException` has caught it"


class Restart(BaseException):
    """Unwinds the workflow function, which can use the flow meanwhile."""

    def __init__(self, payload: str, place: TracebackType | None) -> None:
        super().__init__()
        self.payload = payload
        self.place = place
        """The position of the call in the workflow function."""
        self._offsets: dict[FrameType, int] = {}
        self._exits = Exits(self)

    def note_call(self) -> None:
        """Records the position of a call of `flow.restart`. Only the blocks around it can use the flow."""
        self._offsets.update((frame, frame.f_lasti) for frame in _stack())

    def close(self) -> None:
        self._exits.close()

    def problem(self) -> RuntimeError | None:
        """Returns an error if the running or the failed block may not behave as at a return."""
        stack = _stack()
        if self.is_caught():
            is_exit = any(each.f_code.co_name == "__exit__" and each not in self._offsets for each in stack)
            reason = _CAUGHT if is_exit and self._exits.frames.isdisjoint(stack) else None
        elif self._was_caught(stack):
            reason = _CAUGHT
        else:
            left = [frame for frame, _ in walk_tb(sys.exc_info()[2])]
            reason = self._exits.leak(filter(is_application, stack + left))
        message = f"the restart cannot leave this block like a return, because {reason}"
        return RuntimeError(f"{message}: call flow.restart() after the block") if reason else None

    def is_caught(self) -> bool:
        """Returns false if the running code or the current error is from a `finally` or `with` block."""
        error, later, frames = sys.exc_info()[1], None, _stack()
        # A generator and `ExitStack` can omit this exception from the context of another one.
        while error is not self and self._exits.frames.isdisjoint(frames):
            if error is None:
                return True
            later = error.__traceback__
            frames = [frame for frame, _ in walk_tb(later)]
            error = error.__context__
        # The first entry is the frame that the exception has reached.
        entry = self.__traceback__
        if entry is None or (frame := entry.tb_frame) not in self._offsets:
            return True
        if not is_application(frame):
            return False
        offset = frame.f_lasti
        # A later exception can have left the block.
        while later:
            if later.tb_frame is frame:
                offset = later.tb_lasti
            later = later.tb_next
        return _is_except_clause(frame.f_code, self._offsets[frame], offset)

    def _was_caught(self, stack: list[FrameType]) -> bool:
        """Returns true if an `except` clause has run, which may have noted a failure for later blocks."""
        return any(
            _catches_all(frame.f_code, start)
            for frame, _ in walk_tb(self.__traceback__)
            if frame in self._offsets and is_application(frame)
            for start in _handlers(frame.f_code, self._offsets[frame])
            if frame not in stack or start <= frame.f_lasti
        )


def is_application(frame: FrameType) -> bool:
    return frame.f_globals.get("__name__", "").partition(".")[0] not in (__package__, "contextlib")


def _stack() -> list[FrameType]:
    return [frame for frame, _ in walk_stack(inspect.currentframe())]


@functools.lru_cache(maxsize=1024)
def _is_except_clause(code: CodeType, raised_at: int, offset: int) -> bool:
    """Classifies the block at `offset`, which is handling an exception from `raised_at`."""
    # An outer handler follows the inner ones.
    starts = [start for start in _handlers(code, raised_at) if start <= offset]
    if not starts:
        return False
    names = [op.opname for op in _instructions(code, max(starts))]
    # A bare clause discards the exception. Python 3.10 duplicates it for the comparison.
    if names[0] in ("POP_TOP", "DUP_TOP"):
        return True
    return next(name for name in names if not name.startswith(_OPERANDS)) == "CHECK_EXC_MATCH"


@functools.lru_cache(maxsize=1024)
def _catches_all(code: CodeType, start: int) -> bool:
    """Returns true if a handler has a bare `except` clause, or one for `BaseException`."""
    instructions = _instructions(code, start)
    if instructions[0].opname == "POP_TOP":
        return True
    comparison = (*_OPERANDS, "DUP_TOP", "CHECK_EXC_MATCH")
    end = next(index for index, op in enumerate(instructions) if not op.opname.startswith(comparison))
    clause = instructions[: end + 1]
    if not any(op.opname.endswith("EXC_MATCH") for op in clause):
        return False
    # The last instruction jumps to the next clause.
    return any(op.argval == "BaseException" for op in clause) or _catches_all(code, clause[-1].argval)


def _instructions(code: CodeType, start: int) -> list[dis.Instruction]:
    ignored = ("PUSH_EXC_INFO", "NOP")
    return [op for op in dis.get_instructions(code) if op.offset >= start and op.opname not in ignored]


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
