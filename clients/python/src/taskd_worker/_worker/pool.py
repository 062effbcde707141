"""The supervisor's handler processes."""

from __future__ import annotations

import json
import math
import os
import selectors
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from . import channel, guard
from .channel import Key, Message
from .logs import log

# The delay before a crashed process is replaced doubles with each crash, between these bounds.
_RESTART_SECONDS_MIN = 0.05
_RESTART_SECONDS_MAX = 10.0

# A process that has run for this long, or has finished an attempt, resets the delay.
_STABLE_SECONDS = 30.0


class Process:
    """A handler process, which leads its own process group."""

    def __init__(self, pool: Pool, config: dict[str, Any]) -> None:
        self.attempts: set[Key] = set()
        self.stopping = 0
        """The number of attempts that have been asked to stop."""
        self.ready = False
        self.killed = False
        """True if the supervisor has killed the process on purpose."""
        self.error: str | None = None
        self.stable_at = guard.clock() + _STABLE_SECONDS
        self._pool = pool
        self._decoder = channel.Decoder()
        self._output = bytearray()
        self._events = selectors.EVENT_READ
        self._guard_deadline = math.inf
        self._socket, theirs = socket.socketpair()
        guard_fd, self._guard = os.pipe()
        try:
            config = {**config, "channel_fd": theirs.fileno(), "guard_fd": guard_fd}
            self.popen = subprocess.Popen(
                [sys.executable, "-m", f"{__package__}.child", json.dumps(config)],
                stdin=subprocess.DEVNULL,
                pass_fds=(theirs.fileno(), guard_fd),
                start_new_session=True,
            )
        except OSError:
            self._socket.close()
            os.close(self._guard)
            raise
        finally:
            theirs.close()
            os.close(guard_fd)
        self._socket.setblocking(False)
        os.set_blocking(self._guard, False)
        pool.selector.register(self._socket, self._events, self._on_event)

    def send(self, *message: object) -> None:
        """Queues a message. The slots of the process bound the size of the queue."""
        self._output += channel.encode(*message)
        self._flush()

    def set_deadline(self, deadline: float, tolerance: float = 0) -> None:
        """Tells the guard when to kill the process, unless its deadline is at most `tolerance` earlier."""
        if not deadline - tolerance <= self._guard_deadline <= deadline:
            with suppress(OSError):
                os.write(self._guard, guard.DEADLINE.pack(deadline))
                self._guard_deadline = deadline

    def kill(self) -> None:
        self.killed = True
        self._kill_group()

    def request_exit(self) -> None:
        self.killed, self.ready = True, False
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_WR)

    def close(self) -> None:
        """Kills the rest of the group after the process has exited, and delivers its last messages."""
        self._kill_group()
        while self._events and self._read():
            pass
        self._watch(0)
        self._socket.close()
        os.close(self._guard)

    def _kill_group(self) -> None:
        self.ready = False
        # The guard is a member, so the group's ID cannot be reused before this signal.
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self.popen.pid, signal.SIGKILL)

    def _on_event(self, events: int) -> None:
        if events & selectors.EVENT_WRITE:
            self._flush()
        if events & selectors.EVENT_READ and self._events:
            self._read()

    def _read(self) -> bool:
        try:
            data = self._socket.recv(channel.READ_BYTES)
        except BlockingIOError:
            return False
        except OSError:
            data = b""
        if not data:
            self._watch(0)
            self._kill_group()
        for message in self._decoder.feed(data):
            self._pool.on_message(self, message)
        return bool(data)

    def _flush(self) -> None:
        if not self._events:
            return
        try:
            del self._output[: self._socket.send(self._output)]
        except BlockingIOError:
            pass
        except OSError:
            self._output.clear()
        self._watch(selectors.EVENT_READ | (selectors.EVENT_WRITE if self._output else 0))

    def _watch(self, events: int) -> None:
        if events != self._events:
            if events:
                self._pool.selector.modify(self._socket, events, self._on_event)
            else:
                self._pool.selector.unregister(self._socket)
            self._events = events


class Pool:
    """Keeps a number of handler processes running."""

    def __init__(
        self,
        selector: selectors.BaseSelector,
        size: int,
        config: dict[str, Any],
        on_message: Callable[[Process, Message], None],
    ) -> None:
        self.selector = selector
        self.on_message = on_message
        self.processes: dict[int, Process] = {}
        self._config = config
        self._concurrency: int = config["concurrency"]
        self._restarts = [0.0] * size
        self._delay = 0.0
        self._replacing = True

    def slots(self) -> int:
        return self._concurrency * sum(process.ready for process in self.processes.values())

    def choose(self) -> Process | None:
        """Returns the least loaded process with a free slot, avoiding those that may soon be killed."""
        best = None
        for process in self.processes.values():
            if process.ready and len(process.attempts) < self._concurrency:
                load = (process.stopping, len(process.attempts))
                if best is None or load < (best.stopping, len(best.attempts)):
                    best = process
        return best

    def advance(self, now: float) -> float:
        """Starts the processes that are due, and returns the time at which the next one is."""
        if self._restarts and self._restarts[0] <= now:
            del self._restarts[0]
            try:
                process = Process(self, self._config)
                self.processes[process.popen.pid] = process
            except OSError as error:
                log.error("cannot start a handler process: %s", error)
                self._replace(now, crashed=True)
        return self._restarts[0] if self._restarts else math.inf

    def remove(self, process: Process, now: float) -> None:
        """Schedules a replacement for a process that has exited."""
        del self.processes[process.popen.pid]
        process.close()
        if now >= process.stable_at:
            self._delay = 0
        self._replace(now, crashed=not process.killed)

    def stop_replacing(self) -> None:
        self._replacing = False
        self._restarts.clear()

    def _replace(self, now: float, crashed: bool) -> None:
        if crashed:
            self._delay = min(max(2 * self._delay, _RESTART_SECONDS_MIN), _RESTART_SECONDS_MAX)
        if self._replacing:
            self._restarts = sorted([*self._restarts, now + self._delay if crashed else now])
