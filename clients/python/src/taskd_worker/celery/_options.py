"""Derives the options of a taskd task from a Celery message and its task's definition."""

from __future__ import annotations

import functools
import inspect
import json
from collections.abc import Iterable, Mapping
from typing import Any

import celery
from celery._state import _get_active_apps
from celery.utils.time import rate
from kombu.serialization import prepare_accept_content

from .._log import warn_once
from .._options import Spec
from ._cluster import Cluster, Json, display_name
from ._message import Message

# The keys of `taskd_options`. Celery has its own names for timing and retries, and a submission that `key`
# or `unique` merges into another task would have no result.
_NATIVE = ("lock", "limit", "fair", "rate", "rate_key", "require", "disconnect_tolerance", "warn_after")

# The retries that remain for lost attempts, however often the task has called `retry`.
LOST_RETRIES = 3

# Further calls of `retry` snooze the task. Lost attempts can use up these retries too, so they are bounded.
_RETRIES_MAX = 25

_PRIORITY_STEP = 10
_DAY_MS = 86_400_000


def definition_of(name: str) -> tuple[Any, Any]:
    """Returns an app and its task of this name, or the current app and None. kombu passes neither."""
    current = celery.current_app._get_current_object()
    for app in (current,) if name in current._tasks else list(_get_active_apps()):
        if name in app._tasks:
            return app, app._tasks[name]
    return current, None


def fields(cluster: Cluster, message: Message, app: Any, task: Any) -> Json:
    """Returns the task's JSON object without its payload. `task` is None if it is not defined here."""
    _check_names(message.properties)
    acks_late = task.acks_late if task else app.conf.task_acks_late
    max_retries = task.max_retries if task else celery.Task.max_retries
    retries = _RETRIES_MAX if max_retries is None else int(min(max(float(max_retries), 0), _RETRIES_MAX))
    result: Json = {
        "kind": cluster.kind(message.task),
        "name": display_name(str(message.headers.get("shadow") or message.task)),
        "label": cluster.label(message.queue),
        "on_failure_kind": cluster.callback_kind,
        "on_lost": "requeue" if acks_late else "fail",
        "retries": retries + (LOST_RETRIES if acks_late else 0),
    }
    options = {**_defined(app, task), **_native(message.properties.get("taskd_options"))}
    if priority := message.properties.get("priority"):
        options["priority"] = _priority(cluster, app, priority)
    if eta := message.eta(app):
        options["at"] = eta
    if options:
        result.update(_render(result["kind"], options, message, app, task))
    return result


def differs_from_assumption(message: Message, app: Any, task: Any) -> bool:
    """Returns true if the publisher lacked a definition that would have changed the options."""
    assumed = message.assumes_acks_late
    return assumed is not None and (assumed != bool(task.acks_late) or bool(_defined(app, task)))


def check(app: Any, task: Any) -> None:
    """Raises `TypeError` or `ValueError` if a definition has invalid options."""
    _check_names(dir(task))
    for name in ("time_limit", "soft_time_limit"):
        if isinstance(limit := getattr(task, name) or app.conf[f"task_{name}"] or None, str):
            raise TypeError(f"{name} must be a number of seconds, but is {limit!r}")
    if options := _defined(app, task):
        Spec(task.name, {}).updated(options, _signature(task).parameters)


def custom_scheduler(app: Any) -> str | None:
    """Returns the name of `beat_scheduler`, which can be a class, or None if it is one of Celery's own."""
    scheduler = app.conf.beat_scheduler
    name = (
        f"{scheduler.__module__}:{scheduler.__qualname__}" if inspect.isclass(scheduler) else str(scheduler)
    )
    return None if name.startswith(("celery.beat:", "celery.beat.")) else name


def _check_names(names: Iterable[str]) -> None:
    """Celery accepts any option, so a misspelled one would have no effect."""
    for name in names:
        if name.startswith("taskd_") and name != "taskd_options":
            raise TypeError(f"unknown option {name!r}: expected taskd_options, or taskd_outbox in a call")


def _defined(app: Any, task: Any) -> Json:
    if task is None:
        return {}
    options = _native(getattr(task, "taskd_options", None))
    if task.rate_limit and not app.conf.worker_disable_rate_limits and (per_second := rate(task.rate_limit)):
        options.setdefault("rate", _rate(per_second))
    return options


def _native(options: Mapping[str, Any] | None) -> Json:
    if unknown := set(options or ()).difference(_NATIVE):
        raise TypeError(f"unknown key {min(unknown)!r} in taskd_options: expected {', '.join(_NATIVE)}")
    return dict(options or {})


def _rate(per_second: float) -> str:
    """Celery spaces the starts evenly, so the period is as short as is practical."""
    count = max(round(per_second / 10), 1)
    return f"{count}/{min(round(1000 * count / per_second), _DAY_MS)}ms"


def _priority(cluster: Cluster, app: Any, priority: int) -> int:
    order = cluster.priorities or getattr(app.loader, "_taskd_priorities", None)
    if order is None:
        warn_once(
            "higher values of priority run first, as with RabbitMQ, but unlike with Redis: "
            'set broker_transport_options["priorities"] to "rabbitmq" or "redis"'
        )
    points = min(max(int(priority), 0) * _PRIORITY_STEP, 100)
    return -points if order == "redis" else points


def _render(kind: str, options: Json, message: Message, app: Any, task: Any) -> Json:
    """Validates the options, and fills the placeholders in their keys with the task's arguments."""
    signature = _signature(task) if task else inspect.Signature()
    spec = Spec(kind, {}).updated(options, signature.parameters)
    arguments = {}
    if spec.placeholders:
        args, kwargs, _ = message.to_kombu(prepare_accept_content(app.conf.accept_content)).decode()
        bound = signature.bind(*args, **kwargs)
        bound.apply_defaults()
        arguments = {name: str(bound.arguments[name]) for name in spec.placeholders}
    rendered: Json = json.loads(f"{{{spec.fields(arguments)}}}")
    return rendered


@functools.lru_cache(maxsize=1024)
def _signature(task: Any) -> inspect.Signature:
    # `autoretry_for` replaces the method with a wrapper.
    return inspect.signature(getattr(task, "_orig_run", task.run))
