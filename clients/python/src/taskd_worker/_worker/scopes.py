"""Gives each attempt the state that a WSGI server gives a request.

An attempt starts with a copy of the context variables that the application set at startup. The copies refer
to the same objects, so those that hold sessions or connections are replaced.
"""

from __future__ import annotations

import contextvars
import copy
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress

from .. import _json
from .._app import App
from .._context import Context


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


def separate_flask_contexts(app: App) -> None:
    """Runs each attempt in its own Flask context if the application has pushed one at startup."""
    flask = sys.modules.get("flask")
    if flask is None or not flask.has_app_context():
        return
    web = flask.current_app._get_current_object()
    environ = flask.request.environ if flask.has_request_context() else None
    # Other values, such as a connection, would be shared and then closed by the first teardown.
    settings = {name: value for name, value in vars(flask.g).items() if _is_data(value)}

    @contextmanager
    def flask_context(_: Context) -> Iterator[None]:
        with web.app_context(), web.request_context(dict(environ)) if environ else nullcontext():
            vars(flask.g).update(copy.deepcopy(settings))
            yield

    app._task_hooks.insert(0, flask_context)


def _is_data(value: object) -> bool:
    try:
        _json.check(value, "the value")
    except TypeError:
        return False
    return True
