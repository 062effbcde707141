"""Finds the settings, signals and extensions of an application that have no effect on taskd."""

from collections.abc import Iterator
from typing import Any

from celery import Task, signals
from celery.app import defaults

from ._backend import Backend
from ._cluster import OPTIONS

_WEB_UI = "use the web UI or the metrics of taskd"
_CONNECTION = "set TASKD_URL, TASKD_BEARER and TASKD_CA_FILE"
_RETENTION = "the cluster's retention settings apply"
_PUBLISH_RETRIES = "a publisher tries for 15 s"

_SETTINGS = {
    "beat_cron_starting_deadline": "give the entry the option expires",
    "broker_connection_timeout": _PUBLISH_RETRIES,
    "broker_url": _CONNECTION,
    "broker_read_url": _CONNECTION,
    "broker_write_url": _CONNECTION,
    "broker_use_ssl": _CONNECTION,
    "task_publish_retry": _PUBLISH_RETRIES,
    "task_publish_retry_policy": _PUBLISH_RETRIES,
    "task_send_sent_event": _WEB_UI,
    "worker_send_task_events": _WEB_UI,
    "worker_autoscaler": "scale the number of workers",
    "worker_concurrency": "use --concurrency",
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
    "worker_deduplicate_successful_tasks",
    "worker_disable_rate_limits",
    "worker_hijack_root_logger",
    "worker_log_",
    "worker_redirect_stdouts",
    "worker_task_log_",
)

_SIGNALS = (
    "beat_embedded_init",
    "beat_init",
    "heartbeat_sent",
    "task_rejected",
    "task_unknown",
    "worker_before_create_process",
)


def warnings(app: Any) -> Iterator[str]:
    """Call this before `worker_init`, at which Celery's own integrations connect to further signals."""
    settings = {**_SETTINGS, **(_BACKEND_SETTINGS if isinstance(app.backend, Backend) else {})}
    for name in defaults.DEFAULTS:
        if name.startswith("worker_") and not name.startswith(_WORKER_SETTINGS):
            settings.setdefault(name, "it configures only `celery worker`")
    for name, hint in settings.items():
        if app.conf.get(name) not in (None, defaults.DEFAULTS.get(name)):
            yield f"the setting {name} has no effect on taskd: {hint}"
    for name in app.conf.broker_transport_options:
        if name not in OPTIONS:
            yield f"broker_transport_options[{name!r}] has no effect: expected {', '.join(OPTIONS)}"
    for name in _SIGNALS:
        if getattr(signals, name).receivers:
            yield f"taskd-worker never sends the signal {name}"
    for step in [*app.steps["worker"], *app.steps["consumer"]]:
        yield f"taskd-worker does not run the bootstep {step.name}"
    for name, task in app.tasks.items():
        if task.Strategy != Task.Strategy:
            yield f"taskd-worker does not use the Strategy of {name}"
