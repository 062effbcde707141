"""Finds the random number generators whose state every forked process would repeat."""

from __future__ import annotations

import random
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from .._encoding.pickling import namespaces
from .origin import is_application


def names() -> list[str]:
    """Returns the names of the generators in the application's modules, classes and global objects."""
    numpy = sys.modules.get("numpy.random")
    classes: tuple[type, ...] = (random.Random,)
    classes += tuple(getattr(numpy, name) for name in ("Generator", "RandomState") if hasattr(numpy, name))
    # These are reseeded after a fork.
    reseeded = [getattr(getattr(module, "random", None), "__self__", None) for module in (random, numpy)]
    found: dict[int, str] = {}
    for name, value in _variables():
        # `isinstance` would evaluate lazy proxies.
        if issubclass(type(value), classes) and not issubclass(type(value), random.SystemRandom):
            found.setdefault(id(value), name)
    return [name for identity, name in found.items() if identity not in map(id, reseeded)]


def _variables() -> Iterator[tuple[str, object]]:
    modules = {name: namespace for name, namespace in namespaces() if is_application(namespace)}
    for module, namespace in modules.items():
        for name, value in namespace.items():
            yield f"{module}.{name}", value
            owner = value if issubclass(type(value), type) else type(value)
            if str(vars(owner).get("__module__")) in modules:
                for attribute, member in _attributes(value).items():
                    yield f"{module}.{name}.{attribute}", member


def _attributes(value: object) -> Mapping[str, Any]:
    with suppress(Exception):
        return dict(object.__getattribute__(value, "__dict__"))
    return {}
