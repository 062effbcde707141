"""Determines from the stack of another thread whether it is working for a task."""

from __future__ import annotations

import ast
import functools
import queue
import re
import sys
import threading
from types import CodeType, FrameType

from .._decorators import definition_of
from .origin import is_application

_QUEUE_GET = queue.Queue.get.__code__

# Loop conditions that change only on a request to stop, such as `not self.stopped.wait(5)`.
_UNTIL_STOPPED = re.compile(
    r"True|1|[\w.]*\._?running|not [\w.]*(stop|shutdown|exit)\w*(\.(wait|is_set)\([^()]*\))?", re.IGNORECASE
)


def runs_application(thread: threading.Thread) -> bool:
    return any(is_application(frame.f_globals) for frame in _frames(thread))


def is_idle(thread: threading.Thread) -> bool:
    """Returns true if the thread is waiting for an empty queue, as a consumer does between jobs."""
    frames = _frames(thread)[:2]
    is_waiting = [frame.f_code for frame in frames] == [threading.Condition.wait.__code__, _QUEUE_GET]
    return is_waiting and bool(frames[1].f_locals["self"].empty())


def is_endless(thread: threading.Thread) -> bool:
    """Returns true if the thread is a server, or if its function loops until it is told to stop."""
    frames = _frames(thread)
    names = {frame.f_code.co_name for frame in frames}
    if "serve_forever" in names or ("run_forever" in names and "run_until_complete" not in names):
        return True
    own = [frame for frame in frames if is_application(frame.f_globals)]
    return bool(own) and _has_no_exit(own[-1].f_code)


@functools.lru_cache(64)
def _has_no_exit(code: CodeType) -> bool:
    definition = definition_of(code)
    if not isinstance(definition, ast.FunctionDef) or "exit" in code.co_names:
        return False
    return any(
        isinstance(loop, ast.While)
        and _UNTIL_STOPPED.fullmatch(ast.unparse(loop.test))
        and not any(isinstance(node, ast.Break | ast.Return | ast.Raise) for node in ast.walk(loop))
        and not _changes_condition(loop)
        for loop in definition.body
    )


def _changes_condition(loop: ast.While) -> bool:
    flag = re.sub(r"^not |\.(wait|is_set)\(.*", "", ast.unparse(loop.test))
    return any(f" {flag}{change}" in ast.unparse(loop) for change in (" = ", ".set()"))


def _frames(thread: threading.Thread) -> list[FrameType]:
    """Returns the thread's frames, starting with the innermost one."""
    frames, frame = [], sys._current_frames().get(thread.ident or 0)
    while frame:
        frames.append(frame)
        frame = frame.f_back
    return frames
