"""Assigns attempts to handler processes, stops them, and determines their outcomes."""

from __future__ import annotations

import math
import time
from collections.abc import Iterable, Mapping
from typing import Any

from .. import _json
from .channel import Key
from .logs import log
from .pool import Pool, Process
from .session import Session

_REASONS = {
    "cancelled": "it was cancelled",
    "timed_out": "it exceeded its timeout",
    "no_progress": "it exceeded its progress timeout",
    "released": "the worker is shutting down",
}


class _Attempt:
    def __init__(self, key: Key, start: Mapping[str, Any], process: Process, now: float) -> None:
        self.key = key
        self.kind: str = start["kind"]
        self.process = process
        self.started_ms = int(time.time() * 1000)
        self.progress_timeout: float = (start.get("progress_timeout_ms") or math.inf) / 1000
        self.progress_deadline = now + self.progress_timeout
        self.run_deadline: float = now + (start.get("run_timeout_ms") or math.inf) / 1000
        self.stop_grace_ms: int | None = start.get("stop_grace_ms")
        self.kill_at = math.inf
        self.outcome: str | None = None
        """The outcome that replaces the handler's own, because the handler was asked to stop."""

    def __str__(self) -> str:
        return f"{self.kind} {self.key[0]}.{self.key[1]}"

    def deadline(self) -> float:
        return self.kill_at if self.outcome else min(self.run_deadline, self.progress_deadline)


class Attempts:
    """The attempts that are running in handler processes."""

    def __init__(self, session: Session, pool: Pool, kill_grace: float) -> None:
        self._session = session
        self._pool = pool
        self._kill_grace = kill_grace
        self._running: dict[Key, _Attempt] = {}
        self._expired: set[Process] = set()
        self._next_check = math.inf

    def start(self, starts: Iterable[dict[str, Any]], now: float) -> None:
        """Starts the attempts of a response, and passes the renewed lease to the guards."""
        batches: dict[Process, list[dict[str, Any]]] = {}
        for start in starts:
            key = (start["attempt"]["task"], start["attempt"]["number"])
            process = self._pool.choose()
            if process is None:
                self._session.end(key, b'"outcome":"declined"')
                continue
            attempt = self._running[key] = _Attempt(key, start, process, now)
            self._next_check = min(self._next_check, attempt.deadline())
            process.attempts.add(key)
            batches.setdefault(process, []).append(start)
        # The guard must know the lease before a handler starts. Its deadline may lag by half of the margin.
        session = self._session
        for process in self._pool.processes.values():
            if now < session.kill_at:
                process.set_deadline(session.lease_end, (session.lease_end - session.kill_at) / 2)
        for process, batch in batches.items():
            process.send("start", batch)

    def stop(self, key: Key, outcome: str, now: float) -> None:
        """Asks a handler to stop, and kills its process after the grace period."""
        attempt = self._running.get(key)
        if attempt is None or attempt.process.killed:
            return
        # A shutdown has its own deadline, so it also shortens a grace period that has already begun.
        grace = self._kill_grace
        if attempt.stop_grace_ms is not None and outcome != "released":
            grace = attempt.stop_grace_ms / 1000
        attempt.kill_at = min(attempt.kill_at, now + grace)
        self._next_check = min(self._next_check, attempt.kill_at)
        if not attempt.outcome:
            log.info("stopping %s because %s", attempt, _REASONS[outcome])
            attempt.outcome = outcome
            attempt.process.stopping += 1
            attempt.process.send("stop", key)

    def release_all(self, now: float) -> None:
        for key in self._running:
            self.stop(key, "released", now)

    def on_report(self, key: Key, fields: Mapping[str, Any], now: float) -> None:
        if attempt := self._running.get(key):
            attempt.progress_deadline = now + attempt.progress_timeout
            self._session.report(key, fields)

    def on_end(self, key: Key, members: bytes) -> None:
        attempt = self._running.pop(key)
        attempt.process.attempts.remove(key)
        if attempt.outcome:
            attempt.process.stopping -= 1
            members = b'"outcome":"%b"' % attempt.outcome.encode()
        self._session.end(key, members, attempt.started_ms)

    def on_exit(self, process: Process, cause: str) -> None:
        """Ends the attempts of a process that has been reaped."""
        if process in self._expired:
            self._expired.remove(process)
            end = _lost("the worker could not renew its lease")
        else:
            end = b'"outcome":"released"' if process.killed else _lost(f"the handler process {cause}")
        for key in list(process.attempts):
            self.on_end(key, end)

    def describe(self, process: Process) -> str:
        names = [str(self._running[key]) for key in sorted(process.attempts)]
        return ", ".join(names[:8] + ["..."] * (len(names) > 8))

    def enforce_lease(self, now: float) -> None:
        if now < self._session.kill_at:
            return
        for process in self._pool.processes.values():
            if not process.attempts:
                process.set_deadline(math.inf)
            elif not process.killed:
                process.kill()
                self._expired.add(process)
                log.error("the lease has expired: killed the process running %s", self.describe(process))

    def advance(self, now: float) -> float:
        """Enforces timeouts, and returns the next time at which there may be one."""
        if now >= self._next_check:
            for attempt in self._running.values():
                if now < attempt.deadline() or attempt.process.killed:
                    continue
                if attempt.outcome:
                    attempt.process.kill()
                    log.warning("%s did not stop in time: killed its process", attempt)
                else:
                    self.stop(attempt.key, "timed_out" if now >= attempt.run_deadline else "no_progress", now)
            alive = (attempt for attempt in self._running.values() if not attempt.process.killed)
            self._next_check = min((attempt.deadline() for attempt in alive), default=math.inf)
        kill_at = self._session.kill_at
        return min(self._next_check, kill_at if kill_at > now else math.inf)


def _lost(reason: str) -> bytes:
    return _json.dumps({"outcome": "lost", "error": {"message": reason}})[1:-1].encode()
