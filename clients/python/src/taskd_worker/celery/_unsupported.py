"""Finds the settings, signals and extensions of an application that have no effect on taskd."""

import os
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from celery import Task, signals
from celery._state import _get_active_apps
from celery.app import defaults
from celery.bin.worker import worker
from celery.worker.control import Panel

from ._backend import Backend
from ._batches import is_batched
from ._cluster import OPTIONS
from ._loader import Loader, uses_taskd

_WEB_UI = "use the web UI or the metrics of taskd"
_CONNECTION = "set TASKD_CONNECTION_FILE, or TASKD_URL, TASKD_BEARER and TASKD_CA_FILE"
_RETENTION = "the cluster's retention settings apply"

_SETTINGS = {
    "beat_cron_starting_deadline": "give the entry the option expires",
    "broker_url": _CONNECTION,
    "broker_read_url": _CONNECTION,
    "broker_write_url": _CONNECTION,
    "broker_use_ssl": _CONNECTION,
    "task_send_sent_event": _WEB_UI,
    "worker_send_task_events": _WEB_UI,
    "worker_autoscaler": "scale the number of workers",
    "worker_direct": "give the worker a queue of its own with --queue",
    "worker_max_memory_per_child": "use --max-memory-per-process",
    "worker_max_tasks_per_child": "use --max-tasks-per-process",
    "worker_pool": "each task runs in a forked process",
    "worker_prefetch_multiplier": "workers do not prefetch",
    "worker_soft_shutdown_timeout": "use --shutdown-timeout",
    "worker_state_db": "the cluster stores revocations",
}
_BACKEND_SETTINGS = {
    "result_expires": _RETENTION,
    "result_failure_expires": _RETENTION,
    "result_compression": "results are stored uncompressed",
    "result_backend_transport_options": "the backend uses broker_transport_options",
}

# The prefixes of the only `worker_` settings that apply.
_WORKER_SETTINGS = (
    "worker_concurrency",
    "worker_deduplicate_successful_tasks",
    "worker_disable_rate_limits",
    "worker_hijack_root_logger",
    "worker_log_",
    "worker_redirect_stdouts",
    "worker_task_log_",
)

_ENVIRONMENT = {
    "REMAP_SIGTERM": "SIGTERM waits for running tasks until --shutdown-timeout",
    "CELERY_CUSTOM_WORKER_POOL": _SETTINGS["worker_pool"],
    **{f"CELERY_WORKER_{each.name.upper()}": "use the options of taskd-worker" for each in worker.params},
}

_SIGNALS = (
    "beat_embedded_init",
    "beat_init",
    "heartbeat_sent",
    "task_rejected",
    "task_unknown",
    "worker_before_create_process",
)


def has_green_pool(app: Any) -> bool:
    return any(name in str(app.conf.worker_pool) for name in ("gevent", "eventlet"))


def warnings(app: Any, pool: str | None) -> Iterator[str]:
    """Call this before `worker_init`, at which Celery's own integrations connect to further signals."""
    settings = {**_SETTINGS, **(_BACKEND_SETTINGS if isinstance(app.backend, Backend) else {})}
    for name in defaults.DEFAULTS:
        if name.startswith("worker_") and not name.startswith(_WORKER_SETTINGS):
            settings.setdefault(name, "it configures only `celery worker`")
    if isinstance(app.loader, Loader):
        settings = {name: hint for name, hint in settings.items() if hint != _CONNECTION}
    if has_green_pool(app):
        settings["worker_concurrency"] = "it counts green threads, so use --concurrency"
    if "thread" in str(pool or app.conf.worker_pool):
        del settings["worker_pool"]
        yield "the thread pool runs as processes, which share no memory: check that the concurrency fits"
    if (app.conf.task_publish_retry_policy or {}).get("max_retries"):
        settings["task_publish_retry_policy"] = "a publisher tries for broker_connection_timeout"
    for name, hint in _ENVIRONMENT.items():
        # The application may have read the variable into the setting of the same name.
        setting = app.conf.get(name.removeprefix("CELERY_").lower())
        if os.environ.get(name, "") not in ("", str(setting)):
            yield f"the environment variable {name} has no effect on taskd: {hint}"
    for name, hint in settings.items():
        if app.conf.get(name) not in (None, defaults.DEFAULTS.get(name)):
            yield f"the setting {name} has no effect on taskd: {hint}"
    for name in app.conf.broker_transport_options:
        if name not in OPTIONS:
            yield f"broker_transport_options[{name!r}] has no effect: expected {', '.join(OPTIONS)}"
    for name in _SIGNALS:
        if getattr(signals, name).receivers:
            yield f"taskd-worker never sends the signal {name}"
    for name, command in Panel.data.items():
        if not command.__module__.startswith("celery."):
            yield f"taskd-worker never receives the control command {name}"
    for other in list(_get_active_apps()):
        # An application that is never used can have invalid settings.
        with suppress(Exception):
            if other.conf.broker_url not in (None, "memory://") and not uses_taskd(other):
                yield f"{other.main} uses another broker: set CELERY_LOADER=taskd_worker.celery:Loader"
    for name, task in app.tasks.items():
        if is_batched(task):
            yield f"each batch of {name} has one request: flush_every and flush_interval have no effect"
        elif task.Strategy != Task.Strategy:
            yield f"taskd-worker does not use the Strategy of {name}"
