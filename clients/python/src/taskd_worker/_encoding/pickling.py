"""Pickles a task by reference, like a function."""

from __future__ import annotations

import functools
import importlib
import sys
from collections.abc import Iterator
from contextlib import suppress
from types import ModuleType
from typing import Any


def global_name(task: Any) -> tuple[str, str] | None:
    """Returns the module and the name under which another process can import `task`, or None."""
    module, name = str(task.__module__), getattr(task, "__qualname__", "")
    with suppress(AttributeError):
        if functools.reduce(getattr, name.split("."), sys.modules.get(module)) is task:
            return module, name
    # As in `resize_task = app.task(resize)`, the name can differ from that of the function.
    for module, namespace in namespaces():
        for name, value in namespace.items():
            if value is task:
                return module, name
    return None


def load(module: str, name: str) -> Any:
    return functools.reduce(getattr, name.split("."), importlib.import_module(module))


def namespaces() -> Iterator[tuple[str, dict[str, Any]]]:
    """Yields the name of each imported module and a copy of its globals, without loading lazy modules."""
    for name, module in sys.modules.copy().items():
        if issubclass(type(module), ModuleType):
            yield name, object.__getattribute__(module, "__dict__").copy()
