"""Inspects the bytecode around a call: its `with`, `except` and `finally` blocks, and its result."""

from __future__ import annotations

import dis
import functools
import sys
from collections.abc import Iterator
from itertools import pairwise
from types import CodeType, FrameType
from typing import NamedTuple

_VARIABLES = ("LOAD_GLOBAL", "LOAD_FAST", "LOAD_DEREF")
_SETUPS = ("SETUP_FINALLY", "SETUP_WITH", "SETUP_ASYNC_WITH")
_IGNORED = ("NOP", "NOT_TAKEN", "EXTENDED_ARG", "DUP_TOP", "BUILD_TUPLE")


class Block(NamedTuple):
    """The code that a `try` or `with` statement runs for an exception."""

    start: int
    """The offset of the first instruction. An outer block follows the inner ones."""
    is_with: bool = False
    classes: tuple[str, ...] = ()
    """The dotted names in the `except` clauses. A bare clause or another expression has an empty name."""
    skipped: tuple[str, ...] = ()
    """The variables that a `finally` block reads, and that the `try` block assigns after the call."""

    def may_catch(self, frame: FrameType, exception: BaseException) -> bool:
        scope = {**frame.f_builtins, **frame.f_globals, **frame.f_locals}
        try:
            return any(
                isinstance(exception, functools.reduce(getattr, attributes, scope[variable]))
                for variable, *attributes in (name.split(".") for name in self.classes)
            )
        except (KeyError, AttributeError, TypeError):
            return True


@functools.lru_cache(maxsize=1024)
def blocks_around(code: CodeType, call: int, only_flags: bool) -> list[Block]:
    """With `only_flags`, `Block.skipped` covers only assignments of `True` and `False`."""
    ops = [op for op in dis.get_instructions(code) if op.opname not in _IGNORED]
    blocks = []
    for handler in _handlers(code, call):
        body = list(_body(ops, handler))
        if body[0].opname == "WITH_EXCEPT_START":
            blocks.append(Block(body[0].offset, is_with=True))
        elif classes := _classes(body):
            blocks.append(Block(handler, classes=classes))
        else:
            read = {name for op in body if "LOAD_" in op.opname for name in _names(op)}
            skipped = (
                name
                for value, op in pairwise(ops)
                if op.offset > call and op.opname.startswith("STORE_")
                if not only_flags or isinstance(value.argval, bool)
                for name in _names(op)
                if name in read and handler in _handlers(code, op.offset)
            )
            blocks.append(Block(handler, skipped=tuple(skipped)))
    return blocks


def is_result_unused(frame: FrameType) -> bool:
    """Returns true if the frame discards the result of its current call, or only tests its truth."""
    code, offset = frame.f_code.co_code, frame.f_lasti + 2
    while dis.opname[code[offset]] in ("CACHE", "EXTENDED_ARG"):
        offset += 2
    name = dis.opname[code[offset]]
    return name in ("POP_TOP", "TO_BOOL", "UNARY_NOT") or name.endswith(("IF_FALSE", "IF_TRUE"))


def _body(ops: list[dis.Instruction], handler: int) -> Iterator[dis.Instruction]:
    """Yields a handler's instructions, up to the one that passes on the exception."""
    end = handler
    for op in ops:
        if op.offset < handler or (op.offset == handler and op.opname == "PUSH_EXC_INFO"):
            continue
        yield op
        if op.opcode in dis.hasjrel + dis.hasjabs:
            end = max(end, op.argval)
        elif op.opname == "RERAISE" and op.offset >= end:
            return


def _classes(body: list[dis.Instruction]) -> tuple[str, ...]:
    """Returns `Block.classes`, which is empty for a `finally` block."""
    if body[0].opname == "POP_TOP":
        return ("",)
    names: list[str] = []
    for op, following in pairwise(body):
        if op.opname in ("RERAISE", "PUSH_EXC_INFO", "SETUP_FINALLY"):
            break
        if op.opname == "CHECK_EG_MATCH":
            return ("",)
        if op.opname.endswith("EXC_MATCH"):
            # Python 3.10 compares and jumps to the next clause in one instruction.
            clause = op.argval or following.argval
            return (*names, *_classes([each for each in body if each.offset >= clause]))
        if op.opname == "LOAD_ATTR":
            names[-1] += f".{op.argval}"
        else:
            names += _names(op) if op.opname.startswith(_VARIABLES) else [""]
    return ()


def _names(op: dis.Instruction) -> tuple[str, ...]:
    """Returns the variables or the attribute of an instruction. Python 3.13 combines two variables."""
    if op.opcode not in dis.hasname + dis.haslocal + dis.hasfree:
        return ()
    return op.argval if isinstance(op.argval, tuple) else (op.argval,)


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
            if op.opname in _SETUPS and op.offset < offset < op.argval:
                yield op.argval
