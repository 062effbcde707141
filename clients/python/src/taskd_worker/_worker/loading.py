"""Imports the application in a handler process."""

import importlib
import os
import sys
from typing import Any

from .._app import App
from . import origin

# The limit of the worker protocol.
_KINDS_MAX = 1024


class LoadError(Exception):
    """A problem whose message is sufficient without a traceback."""


def load(config: dict[str, Any]) -> App:
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())
    app = _django_app(config) if config["django"] else _named_app(config["target"])
    if not 0 < len(app._tasks) <= _KINDS_MAX:
        raise LoadError(
            f"the app {app.name} defines {len(app._tasks)} tasks, but a worker needs 1 to {_KINDS_MAX}; "
            "its module must import the modules that use @app.task"
        )
    reject_green_threads(config)
    modules = [config["django"] or config["target"].partition(":")[0]]
    modules += [str(task.__module__) for task in app._tasks.values()]
    origin.packages.update(module.partition(".")[0] for module in modules)
    return app


def describe(app: App, config: dict[str, Any]) -> dict[str, Any]:
    """Returns what the supervisor needs to know about the app."""
    try:
        kinds = app._kinds(config["queues"])
    except ValueError as error:
        raise LoadError(str(error)) from None
    return {
        "kinds": kinds,
        "at_most_once": {kind for kind in kinds if app._tasks[kind]._spec.values.get("on_lost") == "fail"},
        "schedules": app._schedules,
        "has_shutdown_hooks": bool(app._shutdown_hooks),
    }


def reject_green_threads(config: dict[str, Any]) -> None:
    """Rejects monkey patching under which handlers would never start, or could not be stopped."""
    modules = ["thread", "threading", "queue"]
    if config["pool"] == "process":
        modules += ["os", "select", "signal", "socket", "time"]
    for name, check in [("gevent.monkey", "is_module_patched"), ("eventlet.patcher", "is_monkey_patched")]:
        if (patcher := sys.modules.get(name)) and any(map(getattr(patcher, check), modules)):
            raise LoadError(
                f"workers do not support the monkey patching of {name.partition('.')[0]}: "
                "move it to a module that only the web server imports"
            )


def _named_app(target: str) -> App:
    name, _, attribute = target.partition(":")
    app = getattr(_import(name), attribute, None)
    if not isinstance(app, App):
        raise LoadError(f"the module {name} has no attribute {attribute!r} of type taskd_worker.App")
    return app


def _django_app(config: dict[str, Any]) -> App:
    os.environ["DJANGO_SETTINGS_MODULE"] = config["django"]
    django = _import("django")
    _import(config["django"])
    django.setup()
    from ..django._handler import worker_app

    try:
        return worker_app(config["backend"], config["queues"])
    except django.core.exceptions.ImproperlyConfigured as error:
        raise LoadError(str(error)) from None


def _import(name: str) -> Any:
    try:
        return importlib.import_module(name)
    except ModuleNotFoundError as error:
        if error.name and f"{name}.".startswith(f"{error.name}."):
            raise LoadError(f"no module named {name!r} in {os.getcwd()} or on the Python path") from None
        raise
