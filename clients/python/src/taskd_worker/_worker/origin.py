"""Distinguishes the application's code from libraries, whose permanent threads and timers are routine."""

import os
import sys
from collections.abc import Mapping
from typing import Any

_STANDARD_LIBRARY = os.path.dirname(os.__file__) + os.sep

# These packages pass on work that their caller has requested.
_INTERMEDIARIES = frozenset(
    {"asgiref", "asyncio", "concurrent", "ddtrace", "opentelemetry", "queue", "sentry_sdk"}
)

# The threads, coroutines and processes of these packages run no work of an attempt, apart from tracked jobs.
# An omission costs the replacement of a process, but never causes an overlap.
_SERVICES = frozenset(
    {"anyio", "asyncio", "concurrent", "logging", "multiprocessing", "taskd_worker"}
    | {"aiosqlite", "ddtrace", "joblib", "opentelemetry", "psycopg_pool", "pymongo", "sentry_sdk", "tqdm"}
)

# The top-level packages that define the app or its tasks. They can be installed like libraries.
packages: set[str] = set()


def is_application(namespace: Mapping[str, Any]) -> bool:
    """Returns true if `namespace`, the globals of a module, belongs to the application."""
    package, path = str(namespace.get("__name__")).partition(".")[0], str(namespace.get("__file__"))
    is_installed = (
        path.startswith(_STANDARD_LIBRARY) or "/site-packages/" in path or "/dist-packages/" in path
    )
    return package != "taskd_worker" and (package in packages or not is_installed)


def is_service(namespace: Mapping[str, Any]) -> bool:
    return str(namespace.get("__name__")).partition(".")[0] in _SERVICES


def requester() -> Mapping[str, Any]:
    """Returns the globals of the code that has called a wrapped method. Only its wrapper can call this."""
    frame = sys._getframe(3)
    while frame.f_back and str(frame.f_globals.get("__name__")).partition(".")[0] in _INTERMEDIARIES:
        frame = frame.f_back
    return frame.f_globals
