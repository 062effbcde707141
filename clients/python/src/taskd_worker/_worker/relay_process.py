"""Runs the relay of an app's outbox in a process of its own, so that it shares no failure with handlers."""

from __future__ import annotations

import json
import math
import os
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack, suppress
from typing import Any

from .._client.backoff import Backoff
from .._encoding import json as _json
from .._outbox import sql
from .guard import clock
from .logs import log
from .process import describe_exit
from .relaying import CAUSE_BYTES_MAX, LOADING, STOP_SECONDS

_RESTART_SECONDS_MIN = sql.seconds("restart_min_ms")
_RESTART_SECONDS_MAX = sql.seconds("restart_max_ms")


class RelayProcess:
    """The supervisor's view of the process.

    Its standard input is a socket. It exits at the end of that input. It also writes its state there, after
    a NUL character: `LOADING`, nothing while it relays, or the cause of its failure.
    """

    def __init__(self, config: dict[str, Any], name: str) -> None:
        self.is_wanted = False
        self.problems: list[str] = []
        """The lasting failure, if any, that the relay cannot report to the cluster itself."""
        self._arguments = json.dumps([config, name])
        self._process: subprocess.Popen[bytes] | None = None
        self._socket: socket.socket | None = None
        # None until the current process has written a state.
        self._state: str | None = None
        self._start_at = 0.0
        self._has_failed = False
        self._backoff = Backoff(_RESTART_SECONDS_MIN, _RESTART_SECONDS_MAX)
        self._kill_at = math.inf

    def advance(self, now: float) -> None:
        is_due = self._socket and now - self._start_at > _RESTART_SECONDS_MAX
        if is_due and self._state != "" and self._read_state():
            self.problems = [f"the outbox relay {self._state}"]
        elif (self._has_failed or self.problems) and (is_due or not self.is_wanted):
            self._has_failed, self.problems = False, []
            self._backoff.reset()
        if self._process and now >= self._kill_at:
            # `Popen.kill` could reap the process before the supervisor does.
            os.kill(self._process.pid, signal.SIGKILL)
        elif self._process and not self.is_wanted:
            self.stop()
        elif not self._process and self.is_wanted and now >= self._start_at:
            self._start_at, self._kill_at = now + _RESTART_SECONDS_MIN, math.inf
            try:
                self._start()
            except OSError as error:
                self._back_off(f"cannot be started: {error}")

    def stop(self) -> None:
        """Ends the current process. If a relay is still wanted, another one replaces it."""
        if self._socket:
            self._socket.close()
            self._socket = None
            self._kill_at = min(self._kill_at, clock() + STOP_SECONDS)

    def reaped(self, pid: int, code: int) -> None:
        if self._process and self._process.pid == pid:
            if self._socket and code:
                state = self._read_state()
                self._back_off(describe_exit(code) if state in ("", LOADING) else state)
            self.stop()
            self._process.returncode, self._process = code, None

    def close(self) -> None:
        self.stop()
        if self._process:
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(max(self._kill_at - clock(), 0))
            self._process.kill()

    def _start(self) -> None:
        ours, theirs = socket.socketpair()
        with theirs, ExitStack() as on_failure:
            on_failure.enter_context(ours).setblocking(False)
            command = [sys.executable, "-m", f"{__package__}.relaying", self._arguments]
            self._process = subprocess.Popen(command, stdin=theirs.fileno(), start_new_session=True)
            on_failure.pop_all()
        self._socket, self._state = ours, None

    def _read_state(self) -> str:
        with suppress(OSError):
            if self._socket and (data := self._socket.recv(4 * CAUSE_BYTES_MAX)):
                self._state = data.rpartition(b"\0")[2].decode(errors="replace")
        return self._state or ""

    def _back_off(self, cause: str) -> None:
        # A single crash costs only a restart, so it does not degrade the cluster.
        if self._has_failed:
            self.problems = [_json.shortened(f"the outbox relay keeps failing: it {cause}", CAUSE_BYTES_MAX)]
        self._has_failed = True
        delay = self._backoff.next_delay()
        self._start_at = clock() + delay
        log.error("the outbox relay %s; restarting it in %.1f s", cause, delay)
