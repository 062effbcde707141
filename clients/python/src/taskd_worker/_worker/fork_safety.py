"""Keeps the processes of the process pool from sharing what the application created during its import."""

from __future__ import annotations

import atexit
import gc
import os
import queue
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from .._log import logger
from . import generators, telemetry

# Only one process can listen on a port, so a startup hook is no place for a server.
_SERVER_HINT = (
    "run it as a separate program; to export Prometheus metrics, set PROMETHEUS_MULTIPROC_DIR as described "
    "in the guide 'Telemetry of workers'"
)

# These libraries restart their threads after a fork, except for loguru, whose thread serves all processes.
_RESTARTED_THREADS = ("sentry", "otel", "pymongo", "ddtrace", "loguru")


class Inheritance:
    """Closes the connections that reopen on demand, and warns about other shared resources."""

    def __init__(self, startup_hook: str) -> None:
        hint = f"create it in {startup_hook}"
        telemetry.flush_sentry()
        _close_connections()
        self._executors = _instances("concurrent.futures.thread", "ThreadPoolExecutor")
        # A listener on a queue of `multiprocessing` serves all processes from the parent.
        self._listeners = [
            listener
            for listener in _instances("logging.handlers", "QueueListener")
            if listener._thread and isinstance(listener.queue, queue.Queue | queue.SimpleQueue)
        ]
        self._queue_handlers = _instances("logging.handlers", "QueueHandler")
        self._providers = [
            provider
            for module, _, name in telemetry.SIGNALS
            for provider in _instances(f"opentelemetry.sdk.{module}", name)
        ]
        gc.collect()
        for peer in _connections():
            logger().warning(
                "task processes share a connection to %s that was opened on import: %s", peer, hint
            )
        restored = {threading.main_thread(), *(listener._thread for listener in self._listeners)}
        for thread in set(threading.enumerate()).difference(restored, *(e._threads for e in self._executors)):
            if getattr(getattr(thread, "_target", None), "__name__", None) == "serve_forever":
                logger().warning(
                    "a server that was started on import sees no data of the task processes: %s", _SERVER_HINT
                )
            elif not thread.name.lower().startswith(_RESTARTED_THREADS):
                logger().warning(
                    "task processes lack the thread %r that was started on import: %s", thread.name, hint
                )
        for name in generators.names():
            logger().warning(
                "every task process repeats the random numbers of %s, which was created on import: %s",
                name,
                hint,
            )
        # A collection writes to every object that it visits, which would copy the shared pages.
        gc.freeze()

    def after_fork(self) -> None:
        # The parent runs these. They may remove resources that other processes still use.
        atexit._clear()
        telemetry.inherited_providers.extend(self._providers)
        # The standard library reseeds its own generator.
        if numpy_random := sys.modules.get("numpy.random"):
            numpy_random.seed()
        # An executor would wait forever for the idle threads that it had in the parent.
        for executor in self._executors:
            executor._threads, executor._work_queue = set(), queue.SimpleQueue()
            executor._idle_semaphore = threading.Semaphore(0)
        for listener in self._listeners:
            # The parent's thread is registered as waiting for the old queue.
            old = listener.queue
            listener.queue, listener._thread = queue.Queue(getattr(old, "maxsize", 0)), None
            for handler in self._queue_handlers:
                if handler.queue is old:
                    handler.queue = listener.queue
            listener.start()
            atexit.register(listener.stop)


def _close_connections() -> None:
    closers: list[tuple[str, str, Callable[[Any], object]]] = [
        ("django.db.backends.base.base", "BaseDatabaseWrapper", _close_django),
        ("django.core.cache", "BaseCache", lambda cache: cache.close()),
        ("sqlalchemy.orm", "Session", _release_session),
        ("sqlalchemy.engine", "Engine", _dispose_engine),
        ("urllib3", "HTTPConnectionPool", _close_urllib3),
        ("httpcore", "ConnectionPool", lambda pool: pool.close()),
        ("redis", "ConnectionPool", lambda pool: pool.disconnect()),
        ("taskd_worker._client", "Client", lambda client: client.discard_idle()),
        ("taskd_worker._outbox.database", "Database", lambda database: database.disconnect()),
    ]
    for module, name, close in closers:
        for instance in _instances(module, name):
            try:
                close(instance)
            except Exception as error:  # noqa: BLE001 - the connection may never be used again
                logger().warning("cannot close a connection of %s before forking: %s", module, error)


def _close_django(connection: Any) -> None:
    connection.close()
    if connection.alias in getattr(connection, "_connection_pools", ()):
        connection.close_pool()


def _close_urllib3(pool: Any) -> None:
    # Closing the pool itself would make it unusable.
    for connection in filter(None, list(pool.pool.queue) if pool.pool else ()):
        connection.close()


def _release_session(session: Any) -> None:
    # Unlike `rollback`, this keeps the attributes of loaded objects, which all attempts can then read.
    if session.in_transaction():
        session.close()


def _dispose_engine(engine: Any) -> None:
    # An in-memory database exists only in its connection, and an async connection needs its event loop.
    if engine.name != "sqlite" or engine.url.database not in (None, "", ":memory:"):
        engine.dispose(**({"close": False} if engine.dialect.is_async else {}))


def _instances(module: str, name: str) -> list[Any]:
    base = getattr(sys.modules.get(module), name, None)
    if not isinstance(base, type):
        return []
    classes = [base]
    for each in classes:
        classes.extend(type.__subclasses__(each))
    # `isinstance` would evaluate lazy proxies.
    return [each for each in gc.get_referrers(*classes) if type(each) in classes]


def _connections() -> Iterator[str]:
    """Yields the addresses to which this process has a TCP connection."""
    with suppress(OSError):
        for descriptor in map(int, os.listdir("/dev/fd")):
            with suppress(OSError):
                blocking = os.get_blocking(descriptor)
                sock = socket.socket(fileno=descriptor)
                try:
                    if sock.type == socket.SOCK_STREAM and sock.family in (socket.AF_INET, socket.AF_INET6):
                        yield "{}:{}".format(*sock.getpeername())
                finally:
                    # With a default timeout, the constructor changes the mode.
                    os.set_blocking(sock.detach(), blocking)
