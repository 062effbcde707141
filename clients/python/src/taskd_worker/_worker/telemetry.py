"""Exports the telemetry that a handler process has buffered, before the process exits or is killed.

The libraries do so in exit handlers. A forked process does not run those of its parent, and a thread that a
handler has left running can delay them until the process is killed.
"""

from __future__ import annotations

import glob
import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

# Shorter than the time that a process has to exit.
_FLUSH_SECONDS = 1.5

# Attempts that are stopped together share one export.
_COALESCE_SECONDS = 0.05

# The time for a background thread of Sentry to pass a batch to the transport.
_HANDOVER_SECONDS = 0.05

# For each signal of OpenTelemetry: the module, the function that returns the global provider, and the SDK's
# class. The module for logs has had two names.
SIGNALS = [
    ("trace", "get_tracer_provider", "TracerProvider"),
    ("metrics", "get_meter_provider", "MeterProvider"),
    ("logs", "get_logger_provider", "LoggerProvider"),
    ("_logs", "get_logger_provider", "LoggerProvider"),
]

# The providers that a forked process has inherited. They need not be the global ones.
inherited_providers: list[Any] = []

_is_scheduled = threading.Lock()


def flush() -> None:
    """Waits for a limited time, which the libraries do not all do if their server is unreachable."""
    deadline = time.monotonic() + _FLUSH_SECONDS
    for thread in [_start(function) for function in _flush_functions()]:
        if thread.is_alive():
            thread.join(max(deadline - time.monotonic(), 0))


def flush_soon() -> None:
    """Flushes in the background."""

    def wait_and_flush() -> None:
        time.sleep(_COALESCE_SECONDS)
        _is_scheduled.release()
        flush()

    if _is_scheduled.acquire(blocking=False):
        _start(wait_and_flush)


def flush_sentry() -> None:
    if sentry := sys.modules.get("sentry_sdk"):
        with suppress(Exception):
            sentry.flush(_FLUSH_SECONDS)


def _drain_sentry() -> None:
    """Flushes twice, because `flush` misses a batch that Sentry's own thread has just taken."""
    flush_sentry()
    time.sleep(_HANDOVER_SECONDS)
    flush_sentry()


def remove_live_gauges(pid: int) -> None:
    """Does what the multiprocess mode of `prometheus_client` expects from the supervisor after an exit."""
    if directory := os.environ.get("PROMETHEUS_MULTIPROC_DIR"):
        for path in glob.glob(os.path.join(glob.escape(directory), f"gauge_live*_{pid}.db")):
            with suppress(OSError):
                os.remove(path)


def _flush_functions() -> list[Callable[[], object]]:
    providers = list(inherited_providers)
    for module, getter, _ in SIGNALS:
        # The module may not be imported, and a provider that the environment names can fail to load.
        with suppress(Exception):
            providers.append(getattr(sys.modules[f"opentelemetry.{module}"], getter)())
    distinct = {id(provider): provider for provider in providers}.values()
    functions = [provider.force_flush for provider in distinct if hasattr(provider, "force_flush")]
    return [*functions, _drain_sentry] if "sentry_sdk" in sys.modules else functions


def _start(function: Callable[[], object]) -> threading.Thread:
    def run() -> None:
        with suppress(Exception):
            function()

    thread = threading.Thread(target=run, name="taskd-telemetry", daemon=True)
    # The process may have reached its limit of threads.
    with suppress(RuntimeError):
        thread.start()
    return thread
