"""Moves every application of a process to taskd, without changes to its settings."""

from __future__ import annotations

import re
from typing import Any

from celery.loaders.app import AppLoader
from kombu.transport import memory

from ._transport import Transport

# These store the results in the broker.
_BACKENDS = dict.fromkeys(("redis", "rediss", "sentinel", "rpc"), "taskd_worker.celery:Backend")


class Loader(AppLoader):  # type: ignore[misc]
    """The value of the environment variable `CELERY_LOADER`."""

    _own_backends: dict[str, str] | None = None

    @property
    def conf(self) -> Any:
        # Django's integration creates the loader before the application has its signals.
        self.app.on_after_configure.connect(_move)
        return super().conf

    @property
    def override_backends(self) -> dict[str, str]:
        return {**(_BACKENDS if uses_taskd(self.app) else {}), **(self._own_backends or {})}

    @override_backends.setter
    def override_backends(self, backends: dict[str, str]) -> None:
        self._own_backends = backends

    @property
    def _taskd_priorities(self) -> str:
        """The order of priorities on the broker that taskd replaces."""
        return "redis" if re.match(r"\W*(redis|sentinel)", str(self.app.conf.broker_url)) else "rabbitmq"


class UnlessMemory(Transport):
    """Decides for each connection, because a test can set `broker_url` at any time."""

    def __new__(cls, client: Any, **options: Any) -> Any:
        is_memory = str(client.hostname).startswith("memory:")
        return (memory.Transport if is_memory else Transport)(client, **options)


def uses_taskd(app: Any) -> bool:
    try:
        return isinstance(app.connection_for_write().transport, Transport)
    except (AttributeError, ImportError, KeyError):
        return False


def _move(source: Any, **_: Any) -> None:
    if source.broker_transport == "memory":
        return
    settings = {"broker_transport": f"{__name__}:UnlessMemory"}
    # kombu prefers the first part of a scheme such as `redis+socket` to the setting.
    if "+" in str(source.broker_write_url).partition("://")[0]:
        settings.update(broker_read_url="taskd://", broker_write_url="taskd://")
    for name, value in settings.items():
        source[name] = value
        # A name with the application's namespace takes precedence.
        if source[name] != value:
            source[source._to_keys(name)[0]] = value
