"""Gives each attempt the state that a WSGI server gives a request.

An attempt starts with a copy of the context variables that the application set at startup. The copies refer
to the same objects, so those that hold sessions or connections are replaced.
"""

from __future__ import annotations

import contextvars
import copy
import inspect
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from typing import Any

from .. import _django_db
from .._app import App
from .._context import Context
from .._encoding import json as _json
from .._log import logger
from .work import Work

_executor_thread = threading.local()


class Variables:
    """The context variables of one thread that runs handlers."""

    def __init__(self) -> None:
        self._base = contextvars.copy_context()
        self._has_caches = False

    def for_attempt(self) -> contextvars.Context:
        if not self._has_caches and hasattr(sys.modules.get("django.core.cache"), "caches"):
            self._has_caches = True
            self._base.run(_create_django_caches)
        return self._base.copy()


def _create_django_caches() -> None:
    """Creates the thread's cache clients, which would otherwise be shared or reconnect for every attempt."""
    for variable, value in contextvars.copy_context().items():
        # Before version 3.9, asgiref modifies this dictionary in place.
        if variable.name == "asgiref.local" and isinstance(value, dict):
            variable.set(value.copy())
    caches = sys.modules["django.core.cache"].caches
    # The handler that uses a misconfigured cache receives the same error.
    with suppress(Exception):
        for alias in caches:
            with suppress(Exception):
                caches[alias] = caches.create_connection(alias)


def enter_executor_thread(work: Work) -> None:
    """Cleans up the Django connections of an executor's thread before its first job for an attempt."""
    users: set[Work] = getattr(_executor_thread, "users", set())
    if work not in users and _django_db.is_used():
        running = {other for other in users if not other.has_ended}
        _executor_thread.users = running | {work}
        # In a new thread, the executor's initializer may have prepared a connection.
        if users:
            _django_db.clean(in_use=bool(running))


def separate_flask_contexts(app: App) -> None:
    """Runs each attempt in its own Flask context if the application has pushed one at startup."""
    flask = sys.modules.get("flask")
    if flask is None or not flask.has_app_context():
        return
    web = flask.current_app._get_current_object()
    environ = flask.request.environ if flask.has_request_context() else None
    settings = {name: value for name, value in vars(flask.g).items() if _is_data(value)}
    shared = {name: value for name, value in vars(flask.g).items() if name not in settings}
    for name in [name for name, value in shared.items() if _is_connection(value)]:
        if _is_torn_down(web, name):
            del shared[name]
        else:
            logger().warning("tasks share the connection g.%s, because no teardown function closes it", name)

    @contextmanager
    def flask_context(_: Context) -> Iterator[None]:
        with web.app_context(), web.request_context(dict(environ)) if environ else nullcontext():
            values = vars(flask.g)
            values.update(copy.deepcopy(settings), **shared)
            try:
                yield
            finally:
                # A teardown function must not close what other attempts use.
                for name, value in shared.items():
                    if values.get(name) is value:
                        del values[name]

    app._task_hooks.insert(0, flask_context)


def _is_connection(value: object) -> bool:
    return hasattr(type(value), "rollback") and not type(value).__name__.endswith("scoped_session")


def _is_torn_down(web: Any, name: str) -> bool:
    """Returns true if a teardown function refers to `name`, so each context is meant to have its own."""
    functions = [*web.teardown_appcontext_funcs, *web.teardown_request_funcs.get(None, ())]
    codes = [getattr(inspect.unwrap(function), "__code__", None) for function in functions]
    return any(name in (*code.co_names, *code.co_consts) for code in codes if code)


def _is_data(value: object) -> bool:
    try:
        _json.check(value, "the value")
    except TypeError:
        return False
    return True
