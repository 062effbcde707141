"""Imports the application in a handler process."""

import argparse
import hashlib
import importlib
import importlib.util
import logging
import math
import os
import sys
import time
from typing import Any

from .._app import App
from .._endpoints import Settings
from .._log import logger
from .._outbox import Outbox
from .._workflow import Workflow
from . import bytecode, logs, origin

# The limits of the worker protocol.
_KINDS_MAX = 1024
_SCHEDULES_MAX = 1024


class LoadError(Exception):
    """A problem whose message is sufficient without a traceback."""


def config_of(args: argparse.Namespace) -> dict[str, Any]:
    """Returns the part of the configuration that all commands have."""
    return {
        "target": args.target,
        "django": args.django,
        "celery": args.celery,
        "backend": args.backend or "default",
        "log_level": args.log_level.upper(),
        "dev_url": None,
        "started_at": time.time(),
    }


def load(config: dict[str, Any]) -> App:
    app = _app(config)
    if not 0 < len(app._tasks) <= _KINDS_MAX:
        raise LoadError(
            f"the app {app.name} defines {len(app._tasks)} tasks, but a worker needs 1 to {_KINDS_MAX}; "
            "its module must import the modules that use @app.task"
        )
    reject_green_threads(config)
    origin.packages.update(str(task.__module__).partition(".")[0] for task in app._tasks.values())
    return app


def load_definitions(config: dict[str, Any]) -> App:
    """Returns the app with its workflows, without preparing it to run tasks."""
    app = _app(config, runs_tasks=False)
    if config["django"]:
        from ..django._handler import import_tasks

        import_tasks(config["backend"])
    configure(app, config)
    return app


def load_outbox(config: dict[str, Any]) -> tuple[Outbox, Settings]:
    app = _app(config, runs_tasks=False)
    if app._outbox is None:
        hint = "set the backend's option OUTBOX" if config["django"] else "its module must create an Outbox"
        if config["celery"]:
            hint = 'set broker_transport_options["outbox"]'
        raise LoadError(f"the app {app.name} has no outbox: {hint}")
    return app._outbox, configure(app, config)


def configure(app: App, config: dict[str, Any]) -> Settings:
    """Sets up logging, and returns the connection settings."""
    _configure_logging(config)
    client = app._client
    if config["dev_url"]:
        if client.settings.url:
            logs.log.warning("the app sets its own URL, so other processes will not use the development node")
        client.reconfigure(Settings(config["dev_url"], "", None, is_resolved=True))
    try:
        settings = client.settings.resolved()
        settings.endpoints()
    except ValueError as error:
        raise LoadError(str(error)) from None
    return settings


def _configure_logging(config: dict[str, Any]) -> None:
    """Logs to standard error, unless the application has configured logging."""
    logger().setLevel(config["log_level"])
    if config["target"]:
        logging.basicConfig(format=logs.FORMAT, level=max(logs.log.level, logging.INFO))
    elif not logs.log.hasHandlers():
        # A root handler would repeat the messages that the handlers of Django or Celery print.
        handler = logging.StreamHandler()
        handler.setFormatter(logging.Formatter(logs.FORMAT))
        logs.log.addHandler(handler)


def with_default_pool(app: App, config: dict[str, Any]) -> dict[str, Any]:
    """Returns the configuration with the pool that the app's edition selects."""
    handlers = [app._tasks[kind] for kind in _kinds(app, config)]
    # A decision is synchronous, but does not block.
    blocks = any(not (handler._is_async or isinstance(handler, Workflow)) for handler in handlers)
    if not (app._defaults.process_pool and blocks):
        return {**config, "pool": "thread"}
    # The system libraries of macOS can crash in a fork of a process that has used them. In the pool `spawn`,
    # each process therefore imports the app itself.
    config = {**config, "pool": "spawn" if sys.platform == "darwin" else "process", "concurrency": 1}
    reject_green_threads(config)
    return config


def describe(app: App, config: dict[str, Any]) -> dict[str, Any]:
    """Returns what the supervisor needs to know about the app."""
    kinds = _kinds(app, config)
    return {
        "kinds": kinds,
        "at_most_once": {kind for kind in kinds if app._tasks[kind]._spec.values.get("on_lost") == "fail"},
        "versions": {kind: task._version for kind, task in app._tasks.items() if isinstance(task, Workflow)},
        "has_decision_slots": has_decision_slots(app, config),
        "labels": app._labels,
        "reuses_processes": app._reuses_processes,
        "dedicated_kinds": app._dedicated_kinds,
        "outlives_leases": app._outlives_leases,
        "retains_schedules": app._retains_schedules,
        "schedules": app._schedules,
        "declaration": _declaration(app, config, kinds),
        "has_outbox": app._outbox is not None,
        "has_shutdown_hooks": bool(app._shutdown_hooks),
    }


def _declaration(app: App, config: dict[str, Any], kinds: list[str]) -> dict[str, Any] | None:
    """Returns the field `app` of the worker protocol, unless its list of schedules would be incomplete."""
    if len(app._scheduled) > _SCHEDULES_MAX:
        return None
    module, defined = config["target"] or config["celery"], set(app._tasks)
    if config["django"]:
        from ..django._backend import defined_kinds
        from ..django._compat import tasks

        backend = tasks.task_backends[config["backend"]]
        module = f"{config['django']}:{backend.alias}"
        # The settings also list the queues of Django apps that only other workers install.
        queues = set(map(backend._kind, backend.queues))
        defined = (defined - queues) | (queues & defined_kinds)
    return {
        "name": app.name,
        "entry_point": hashlib.sha256(os.fsencode(module)).hexdigest()[:16],
        "other_kinds": sorted(defined.difference(kinds))[:_KINDS_MAX],
        "schedules": sorted(app._scheduled),
        "schedules_digest": hashlib.sha256(repr(sorted(app._schedules.items())).encode()).hexdigest()[:16],
        "pause_undeclared": app._defaults.pause_undeclared,
    }


def has_decision_slots(app: App, config: dict[str, Any]) -> bool:
    """Returns true if the worker runs both workflows and tasks, and keeps their slots apart."""
    sorts = {isinstance(app._tasks[kind], Workflow) for kind in _kinds(app, config)}
    return app._defaults.decision_slots and len(sorts) > 1


def reject_green_threads(config: dict[str, Any]) -> None:
    """Rejects monkey patching under which handlers would never start, or could not be stopped."""
    modules = ["thread", "threading", "queue"]
    if config["pool"] in ("process", "spawn"):
        modules += ["os", "select", "signal", "socket", "time"]
    for name, check in [("gevent.monkey", "is_module_patched"), ("eventlet.patcher", "is_monkey_patched")]:
        if (patcher := sys.modules.get(name)) and any(map(getattr(patcher, check), modules)):
            raise LoadError(
                f"workers do not support the monkey patching of {name.partition('.')[0]}: "
                "move it to a module that only the web server imports"
            )


def _kinds(app: App, config: dict[str, Any]) -> list[str]:
    try:
        # Celery's queues are labels, because any task can be sent to any queue.
        return app._kinds(() if config["celery"] else config["queues"])
    except ValueError as error:
        raise LoadError(str(error)) from None


def _app(config: dict[str, Any], runs_tasks: bool = True) -> App:
    module = config["django"] or (config["celery"] or config["target"]).partition(":")[0]
    origin.packages.add(module.partition(".")[0])
    # A supervisor of release 0.6 that has reloaded this code does not pass the time.
    bytecode.require_hashes(config.get("started_at", math.inf))
    if config["celery"]:
        return _celery_app(config, runs_tasks)
    return _django_app(config, runs_tasks) if config["django"] else _named_app(config["target"])


def _named_app(target: str) -> App:
    name, _, attribute = target.partition(":")
    app = getattr(_import(name), attribute, None)
    if not isinstance(app, App):
        raise LoadError(f"the module {name} has no attribute {attribute!r} of type taskd_worker.App")
    return app


def _django_app(config: dict[str, Any], runs_tasks: bool) -> App:
    os.environ["DJANGO_SETTINGS_MODULE"] = config["django"]
    django = _import("django")
    _import(config["django"])
    django.setup()
    from ..django._handler import get_app, worker_app

    try:
        return worker_app(config["backend"], config["queues"]) if runs_tasks else get_app(config["backend"])
    except django.core.exceptions.ImproperlyConfigured as error:
        raise LoadError(str(error)) from None


def _celery_app(config: dict[str, Any], runs_tasks: bool) -> App:
    if importlib.util.find_spec("celery") is None:
        raise LoadError("--celery requires Celery: run `pip install 'celery>=5.4'`")
    celery, target = _import("celery"), config["celery"]
    try:
        from ..celery import _startup

        # Without a colon, the last part can also be an attribute.
        _import(target.partition(":")[0] if ":" in target else target.partition(".")[0])
        if not runs_tasks:
            return _startup.load(target)[1].app
        # A supervisor of release 0.5 that has reloaded this code passes no options.
        options = config.get("celery_options") or {"concurrency": config["concurrency"], "pool": "process"}
        return _startup.worker_app(target, config["queues"], config["name"], config["log_level"], options)
    except celery.exceptions.ImproperlyConfigured as error:
        raise LoadError(str(error)) from None


def _import(name: str) -> Any:
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())
    try:
        return importlib.import_module(name)
    except ModuleNotFoundError as error:
        if error.name and f"{name}.".startswith(f"{error.name}."):
            raise LoadError(f"no module named {name!r} in {os.getcwd()} or on the Python path") from None
        raise
