"""Hides an exception from context managers, so that they behave as at a return.

A `with` statement has already bound its `__exit__`, and only a hook of the interpreter can intercept that
call. The hook is a profile function, which applies to one thread and does not displace a debugger.
"""

from __future__ import annotations

import dis
import inspect
import sys
from types import FrameType
from typing import Any, NoReturn

# Python 3.10 lacks the second function.
_READERS = (sys.exc_info, getattr(sys, "exception", None))


class Exits:
    """Until `close`, each `__exit__` receives None instead of the exception, and cannot suppress it."""

    def __init__(self, exception: BaseException) -> None:
        self.frames: set[FrameType] = set()
        """The calls whose arguments were replaced."""
        self.statements: set[tuple[FrameType, int]] = set()
        """The positions of those calls. The hook cannot intercept a native `__exit__`."""
        self._exception = exception
        self._reader: str | None = None
        self._previous: Any = sys.getprofile()
        sys.setprofile(self)

    def close(self) -> None:
        if sys.getprofile() not in (self, None):
            return
        sys.setprofile(self._previous if callable(self._previous) else None)
        # Before Python 3.12, cProfile installs a native function.
        if not callable(self._previous) and hasattr(self._previous, "enable"):
            self._previous.enable()

    def exposure(self) -> str | None:
        """Returns the reason why code may have seen the exception despite the hook."""
        if self._reader:
            return f"{self._reader}() has read it with sys.exc_info()"
        return None if sys.getprofile() is self else "sys.setprofile() has replaced its hook"

    def __call__(self, frame: FrameType, event: str, argument: object) -> None:
        if callable(self._previous):
            self._previous(frame, event, argument)
        if (caller := frame.f_back) is None:
            return
        if event == "call" and not frame.f_code.co_flags & inspect.CO_GENERATOR:
            # `ExitStack` passes on an exception that one of its callbacks has raised.
            if _is_leaving_with(caller) or "__exit__" in (frame.f_code.co_name, caller.f_code.co_name):
                self._replace_arguments(frame, caller)
        elif event == "return":
            if frame in self.frames and _is_leaving_with(caller) and argument:
                self._raise_in(caller)
        elif event == "c_call" and argument in _READERS and sys.exc_info()[1] is self._exception:
            self._note_reader(frame)

    def _note_reader(self, frame: FrameType) -> None:
        # `logging` does not return the exception to its caller.
        if is_application(frame) and frame.f_globals.get("__name__") != "logging":
            self._reader = frame.f_code.co_name

    def _replace_arguments(self, frame: FrameType, caller: FrameType) -> None:
        exception = self._exception
        details = {id(type(exception)), id(exception), id(exception.__traceback__)}
        names, variadic, _, values = inspect.getargvalues(frame)
        rest = values.get(variadic or "", ())
        if not any(value is exception for value in (*map(values.get, names), *rest)):
            return
        self.frames.add(frame)
        self.statements.add((caller, caller.f_lasti))
        for name in names:
            if id(values[name]) in details:
                values[name] = None
        if variadic:
            values[variadic] = tuple(None if id(value) in details else value for value in rest)

    def _raise_in(self, caller: FrameType) -> NoReturn:
        """The interpreter removes a hook that raises, so a trace function installs it again."""
        tracer, local_tracer = sys.gettrace(), caller.f_trace

        def reinstall(*_: object) -> None:
            caller.f_trace = local_tracer
            sys.settrace(tracer)
            sys.setprofile(self)

        caller.f_trace = reinstall
        sys.settrace(lambda *_: None)
        raise self._exception


def is_application(frame: FrameType) -> bool:
    return frame.f_globals.get("__name__", "").partition(".")[0] not in ("taskd_worker", "contextlib")


def _is_leaving_with(frame: FrameType) -> bool:
    return dis.opname[frame.f_code.co_code[frame.f_lasti]] == "WITH_EXCEPT_START"
