"""Runs the relay of an app's outbox in a process of its own, so that it shares no failure with handlers."""

from __future__ import annotations

import json
import math
import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import suppress
from typing import Any

from .._backoff import Backoff
from .._outbox import sql
from .._outbox.relay import Relay
from . import loading
from .guard import clock
from .logs import log
from .process import describe_exit

_RESTART_SECONDS_MIN = sql.seconds("restart_min_ms")
_RESTART_SECONDS_MAX = sql.seconds("restart_max_ms")
_STOP_SECONDS = sql.seconds("stop_ms")


class RelayProcess:
    """The supervisor's view of the process, which exits when its standard input is closed."""

    def __init__(self, config: dict[str, Any], name: str) -> None:
        self.is_wanted = False
        self._arguments = json.dumps([config, name])
        self._process: subprocess.Popen[bytes] | None = None
        self._start_at = 0.0
        self._backoff = Backoff(_RESTART_SECONDS_MIN, _RESTART_SECONDS_MAX)
        self._kill_at = math.inf

    def advance(self, now: float) -> None:
        if self._process and now >= self._kill_at:
            # `Popen.kill` could reap the process before the supervisor does.
            os.kill(self._process.pid, signal.SIGKILL)
        elif self._process and not self.is_wanted:
            self.stop()
        elif not self._process and self.is_wanted and now >= self._start_at:
            self._start_at, self._kill_at = now + _RESTART_SECONDS_MIN, math.inf
            command = [sys.executable, "-m", __name__, self._arguments]
            try:
                self._process = subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True)
            except OSError as error:
                self._back_off(f"cannot be started: {error}")

    def stop(self) -> None:
        """Ends the current process. If a relay is still wanted, another one replaces it."""
        if self._process and self._process.stdin:
            self._process.stdin.close()
            self._kill_at = min(self._kill_at, clock() + _STOP_SECONDS)

    def reaped(self, pid: int, code: int) -> None:
        if self._process and self._process.pid == pid:
            if self._kill_at == math.inf and code:
                self._back_off(describe_exit(code))
            self.stop()
            self._process.returncode, self._process = code, None

    def close(self) -> None:
        self.stop()
        if self._process:
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(max(self._kill_at - clock(), 0))
            self._process.kill()

    def _back_off(self, cause: str) -> None:
        if clock() - self._start_at > _RESTART_SECONDS_MAX:
            self._backoff.reset()
        delay = self._backoff.next_delay()
        self._start_at = clock() + delay
        log.error("the outbox relay %s; restarting it in %.1f s", cause, delay)


def run(config: dict[str, Any], name: str, stops: list[object]) -> None:
    """Relays until a signal arrives or `stops` has an element. Raises `LoadError`."""
    outbox, settings = loading.load_outbox(config)
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda number, _: stops.append(number))
    relay = Relay(outbox._table, settings, outbox._window, name, is_dev=bool(config["dev_url"]))
    relay.run(lambda: bool(stops))


def _main(config: dict[str, Any], name: str) -> None:
    stops: list[object] = []
    lifeline = os.dup(0)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)

    def follow_supervisor() -> None:
        stops.append(os.read(lifeline, 1))
        time.sleep(_STOP_SECONDS)
        os._exit(0)

    threading.Thread(target=follow_supervisor, daemon=True).start()
    signal.signal(signal.SIGHUP, lambda *_: None)
    try:
        run(config, name, stops)
    except loading.LoadError as error:
        sys.exit(f"taskd-worker: {error}")
    # Threads that the application has started must not delay the exit.
    os._exit(0)


if __name__ == "__main__":
    _main(*json.loads(sys.argv.pop()))
