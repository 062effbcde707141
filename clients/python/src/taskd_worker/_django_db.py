"""Treats an attempt like a request: it neither inherits nor leaves a broken or outdated Django connection."""

import contextvars
import os
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from typing import Any

from ._context import Context
from ._log import logger


def is_used() -> bool:
    return hasattr(sys.modules.get("django.db"), "connections") and bool(
        sys.modules["django.conf"].settings.configured
    )


@contextmanager
def in_this_thread(context: Context) -> Iterator[None]:
    """Cleans up before and after a handler that is not async."""
    clean()
    try:
        yield
    finally:
        # An interruption can leave a connection in the middle of a query, which Django does not detect.
        clean(close=context.cancelled)


@contextmanager
def in_shared_thread() -> Iterator[None]:
    """Cleans up before and after an async handler."""
    _shared.update(+1)
    try:
        yield
    finally:
        _shared.update(-1)


class _SharedThread:
    """The thread in which `sync_to_async` runs the queries of all async handlers, in order.

    No attempt waits for the cleanup, because another attempt may occupy the thread.
    """

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._lock = threading.Lock()
        self._attempts = 0
        self._cleanup: Future[None] | None = None

    def update(self, change: int) -> None:
        executor = sys.modules["asgiref.sync"].SyncToAsync.single_thread_executor
        with self._lock:
            in_use = min(self._attempts, self._attempts + change) > 0
            self._attempts += change
            # At most one cleanup waits.
            if self._cleanup is None or self._cleanup.running() or self._cleanup.done():
                # In an empty context, the worker does not count the job as work of the attempt.
                self._cleanup = contextvars.Context().run(executor.submit, clean, in_use=in_use)


_shared = _SharedThread()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_shared.reset)


def clean(*, close: bool = False, in_use: bool = False) -> None:
    """Cleans up the connections of this thread. With `in_use`, a running attempt may still need them."""
    connections: Any = sys.modules["django.db"].connections
    try:
        for connection in connections.all(initialized_only=True):
            connection.queries_log.clear()
            if close:
                connection.close()
            elif not in_use:
                connection.close_if_unusable_or_obsolete()
            elif connection.connection is not None and not connection.in_atomic_block:
                # Another attempt may have an open cursor, so only a broken connection can be closed.
                connection.health_check_done = False
                if connection.errors_occurred and not connection.is_usable():
                    connection.close()
                connection.errors_occurred = False
    except Exception:  # noqa: BLE001 - the cleanup must not fail a task
        logger().warning("cannot clean up Django's database connections", exc_info=True)
