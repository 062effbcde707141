"""Finds the frames of a running workflow function."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Iterator
from types import CodeType, FrameType, TracebackType
from typing import Any, TypeVar

from .exits import is_application

F = TypeVar("F", bound=Callable[..., Any])

_entry_points: set[CodeType] = set()


def entry_point(function: F) -> F:
    """Marks a function that calls workflow code. Its callers are not part of the workflow."""
    _entry_points.add(function.__code__)
    return function


def is_workflow_code(frame: FrameType) -> bool:
    return is_application(frame) and frame.f_globals.get("__package__") != "asyncio"


def with_callers(traceback: TracebackType | None) -> TracebackType | None:
    """Prepends the frames of the workflow function to a traceback."""
    for frame in _callers():
        traceback = TracebackType(traceback, frame, frame.f_lasti, frame.f_lineno)
    return traceback


def place() -> TracebackType | None:
    """Returns the current position in the workflow function."""
    return with_callers(None)


def place_of(coroutine: object) -> TracebackType | None:
    """Returns the position at which a coroutine is waiting."""
    frames = []
    while frame := getattr(coroutine, "cr_frame", None):
        frames.append(frame)
        coroutine = getattr(coroutine, "cr_await", None)
    traceback = None
    for frame in filter(is_workflow_code, reversed(frames)):
        traceback = TracebackType(traceback, frame, frame.f_lasti, frame.f_lineno)
    return traceback


def leave_except_clause(exception: BaseException | type[BaseException]) -> None:
    """Ends a loop around a bare `except:` by raising again on its next line, which is outside the `try`."""

    def trace(frame: FrameType, event: str, _argument: object) -> Any:
        if event == "line":
            raise exception
        return trace

    for frame in _callers():
        frame.f_trace = trace
    sys.settrace(lambda *_: None)


def _callers() -> Iterator[FrameType]:
    """Yields the running frames of the workflow function, starting with the innermost."""
    frame = inspect.currentframe()
    while frame and frame.f_code not in _entry_points:
        if is_workflow_code(frame):
            yield frame
        frame = frame.f_back
