"""The supervisor's state of one running attempt, and the rules for its outcome."""

from __future__ import annotations

import math
import time
from collections.abc import Mapping
from typing import Any

from .._context import TIME_LIMIT_ERROR
from .._encoding import json as _json
from .._execution import End
from .._span import Outline
from .channel import TEXT_BYTES_MAX, Key
from .histories import CachedHistory
from .process import Process

STOP_REASONS = {
    "cancelled": "it was cancelled",
    "timed_out": "it exceeded its timeout",
    "no_progress": "it exceeded its progress timeout",
    "released": "the worker is shutting down",
}
TIMEOUTS = ("timed_out", "no_progress")

# A transfer has its own, shorter limits. This one applies if its process freezes.
_TRANSFER_SECONDS_MAX = 1800.0


class Attempt:
    def __init__(
        self, key: Key, start: Mapping[str, Any], history: CachedHistory | None, process: Process, now: float
    ) -> None:
        self.key = key
        self.kind: str = start["kind"]
        self.process = process
        self.history = history
        """The history of a decision."""
        self.has_parked = False
        """True if the process retains the function of the decision."""
        self.started_ms = int(time.time() * 1000)
        self.progress_timeout: float = (start.get("progress_timeout_ms") or math.inf) / 1000
        self.progress_deadline = now + self.progress_timeout
        self.run_deadline: float = now + (start.get("run_timeout_ms") or math.inf) / 1000
        self.time_limit: float | None = None
        """The limit in seconds that the handler has set, after which the task is not retried."""
        self.stop_grace_ms: int | None = start.get("stop_grace_ms")
        self.is_isolation_known = "isolate" in start
        """False for nodes before 0.4, which do not report that a task must not be repeated."""
        self.kill_at = self.signal_at = math.inf
        self.signals = 0
        self.outcome: str | None = None
        """The outcome that replaces the handler's own, because the handler was asked to stop."""
        self.returned: End | None = None
        """The handler's own end, while other code of the attempt may still be running."""
        self.is_complete = False
        """True if the handler's own end applies even after a stop, because only background work remains."""
        self.ends_on_exit = False
        self.stack = ""
        """The handler's position when it was asked to stop."""
        self.log = b""
        """The end of the captured text, which a failure stores."""
        self.has_output = False
        """True if the attempt has written to its stream or its live log."""
        self.span: Outline | None = None
        """Describes a span that the handler process has started, until that process ends it early."""
        self.values: dict[int, bytes] = {}
        """The large texts of the end, by their positions in `ends.texts_of`."""
        self.tolerance: float = (start.get("disconnect_tolerance_ms") or 0) / 1000
        self._transferring_since: float | None = None

    def __str__(self) -> str:
        return f"{self.kind} {self.key[0]}.{self.key[1]}"

    def deadline(self) -> float:
        if self.outcome:
            return min(self.kill_at, self.signal_at)
        pause = 0 if self._transferring_since is None else _TRANSFER_SECONDS_MAX
        return min(self.run_deadline + pause, self.progress_deadline + pause, self.kill_at)

    def set_transferring(self, is_active: bool, now: float) -> None:
        """Excludes a transfer of large values from the timeouts."""
        if self._transferring_since is not None:
            self.run_deadline += now - self._transferring_since
            self.progress_deadline += now - self._transferring_since
        self._transferring_since = now if is_active else None

    def stopped(self) -> End:
        """Returns the end of an attempt that was asked to stop."""
        own = self.returned or {}
        if self.is_complete or own.get("outcome") == "declined":
            return own
        if self.outcome not in TIMEOUTS:
            return {"outcome": self.outcome}
        traceback = own.get("error", {}).get("traceback") or self.stack or self.process.dump
        if self.time_limit:
            end = ended("failed", f"the task exceeded its time limit of {self.time_limit:g} s", traceback)
            return {**end, "error": {**end["error"], "type": TIME_LIMIT_ERROR}, "permanent": True}
        return ended(self.outcome, f"the task was stopped because {STOP_REASONS[self.outcome]}", traceback)

    def crashed(self, cause: str) -> End:
        """Returns the end of an attempt whose process has crashed."""
        process, message = self.process, f"the handler process {cause}"
        if process.capacity == 1 and process.peer.undelivered:
            return ended("declined", message)
        # In a shared process, even a task that has already returned can be the cause.
        is_culprit = process.served == 1 or (process.capacity == 1 and not process.tainted)
        end = ended("lost", message, process.dump) if is_culprit else ended("released", message)
        return {**end, "isolate": True}

    def add_to_log(self, data: bytes) -> None:
        self.log = (self.log + data[-TEXT_BYTES_MAX:])[-TEXT_BYTES_MAX:]

    def with_log(self, end: End) -> End:
        return {**end, "log": self.log.decode(errors="ignore")} if self.log and _is_failure(end) else end

    def log_ending(self, end: End) -> bytes:
        """Returns the traceback of a failure for the live log, unless the handler has just logged it."""
        text = (end.get("error") or {}).get("traceback") if _is_failure(end) else None
        if not text:
            return b""
        data: bytes = text.rstrip().encode(errors="backslashreplace")
        # A logged traceback can start at another frame.
        if self.log.rstrip().endswith(b"\n".join(data.split(b"\n")[-3:])):
            return b""
        return (b"" if self.log[-1:] in (b"", b"\n") else b"\n") + data + b"\n"


def _is_failure(end: End) -> bool:
    return end["outcome"] in ("failed", "lost", *TIMEOUTS) and not end.get("snoozed")


def ended(outcome: str, message: str, traceback: str = "") -> End:
    error = {"message": message}
    if traceback:
        error["traceback"] = _json.truncated(traceback, TEXT_BYTES_MAX)
    return {"outcome": outcome, "error": error}
