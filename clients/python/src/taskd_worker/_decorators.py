"""Reads from the source of decorators how many positional arguments they insert."""

from __future__ import annotations

import ast
import inspect
from contextlib import suppress
from types import CodeType, FunctionType
from typing import Any


def inserted_arguments(function: Any) -> int | None:
    """Returns the number of arguments that precede those of the caller, or None if it is not evident."""
    if not hasattr(function, "__wrapped__"):
        return 0
    outer, inner = _inserted_by(function), inserted_arguments(function.__wrapped__)
    return None if outer is None or inner is None else outer + inner


def _inserted_by(wrapper: Any) -> int | None:
    """Recognizes `function(extra, *args)` and `helper(function, extra, *args)`."""
    # A proxy can report the class and the code of the function that it wraps.
    if type(wrapper) is not FunctionType or not (definition := definition_of(wrapper.__code__)):
        return None
    parameters, nodes = definition.args, list(ast.walk(definition))
    received = [parameter.arg for parameter in (*parameters.posonlyargs, *parameters.args)]
    if rest := parameters.vararg:
        received.append(f"*{rest.arg}")
        if any(isinstance(n, ast.Name) and n.id == rest.arg and isinstance(n.ctx, ast.Store) for n in nodes):
            return None
    aliases = set()
    for name, cell in zip(wrapper.__code__.co_freevars, wrapper.__closure__ or (), strict=True):
        with suppress(ValueError):
            if cell.cell_contents is vars(wrapper)["__wrapped__"]:
                aliases.add(name)
    counts: set[int | None] = set()
    for call in (node for node in nodes if isinstance(node, ast.Call)):
        parts = [ast.unparse(part) for part in (call.func, *call.args)]
        for index in (index for index, part in enumerate(parts) if part in aliases):
            passed = parts[index + 1 :]
            count = len(passed) - len(received)
            if passed[count:] == received and not any(part.startswith("*") for part in passed[:count]):
                counts.add(count)
            elif index == 0:
                counts.add(None)
    return counts.pop() if len(counts) == 1 else None


def definition_of(code: CodeType) -> ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda | None:
    # The file may be missing, or may have changed since its import.
    with suppress(Exception):
        source = inspect.getsource(code)
        for node in ast.walk(ast.parse(f"if True:\n{source}" if source[:1].isspace() else source)):
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda):
                return node if getattr(node, "name", "<lambda>") == code.co_name else None
    return None
