"""Reports the result of a reload to `taskd-worker reload`.

A signal has no response. The command therefore connects to an abstract socket of the supervisor before it
sends SIGHUP. The supervisor accepts connections only when a reload begins, and responds when it ends.
"""

from __future__ import annotations

import os
import signal
import socket
import struct
import sys
from contextlib import suppress

from .pool import Pool
from .process import Process, Role

_RESULT_SECONDS = 600.0
_BACKLOG = 16

# A response is one of these, and the cause of a failure follows it. The command may belong to a later
# release than the supervisor, so they must not change.
_LOADED = b"+"
_FAILED = b"-"
_CAUSE_BYTES_MAX = 8192

_CREDENTIALS = struct.Struct("iII")


class Reloads:
    """The supervisor's side: the commands that are waiting, and the reload that they wait for."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self._listener: socket.socket | None = None
        self._waiters: list[socket.socket] = []
        self._old: set[Process] = set()

    def listen(self) -> None:
        """Call this once SIGHUP has a handler. If the socket is unavailable, the signal still works."""
        if sys.platform != "linux":
            return
        listener = socket.socket(socket.AF_UNIX)
        try:
            listener.bind(_address(os.getpid()))
            listener.listen(_BACKLOG)
        except OSError:
            listener.close()
        else:
            listener.setblocking(False)
            self._listener = listener

    def begin(self) -> None:
        """Call this before the reload reads any file. It replaces a reload that is in progress."""
        with suppress(OSError):
            # The kernel queues one connection more than the backlog.
            for _ in range(_BACKLOG + 1):
                if self._listener:
                    self._admit(self._listener.accept()[0])
        if self._waiters:
            self._old = {*self._pool.processes, *self._pool.parents}

    def advance(self) -> None:
        """Reports a success once only new processes accept work."""
        if not self._waiters:
            return
        ready = [process for process in self._pool.processes if process.ready]
        if self._pool.start_error:
            self.fail(self._pool.start_error)
        elif any(process.role is Role.REGULAR for process in ready) and all(map(self._is_new, ready)):
            self._respond(_LOADED)

    def on_crash(self, process: Process, message: str) -> None:
        if not process.has_started and process.role is not Role.EXTRA and self._is_new(process):
            self.fail(message)

    def fail(self, cause: str) -> None:
        # The end of a traceback names the error.
        self._respond(_FAILED + cause.encode(errors="replace")[-_CAUSE_BYTES_MAX:])

    def close(self) -> None:
        self.fail("the worker is shutting down")
        if self._listener:
            self._listener.close()

    def _admit(self, waiter: socket.socket) -> None:
        # Other users cannot send the signal, and must not read the cause of a failure.
        if _peer(waiter)[1] not in (0, os.geteuid()):
            waiter.close()
            return
        waiter.setblocking(False)
        self._waiters.append(waiter)
        if len(self._waiters) > _BACKLOG:
            self._waiters.pop(0).close()

    def _is_new(self, process: Process) -> bool:
        return process not in self._old and process.parent not in self._old

    def _respond(self, response: bytes) -> None:
        for waiter in self._waiters:
            with waiter, suppress(OSError):
                waiter.send(response)
        self._waiters.clear()
        self._old.clear()


def run(pid: int) -> int:
    """Runs `taskd-worker reload`, and returns the exit code."""
    try:
        response = _request(pid)
    except TimeoutError:
        problem = f"worker {pid} has not loaded the app within {_RESULT_SECONDS:g} s"
    except ConnectionRefusedError:
        problem = f"process {pid} is not a running Python worker of release 0.7 or later"
    except OSError as error:
        problem = f"cannot reload worker {pid}: {error.strerror or error}"
    else:
        if response == _LOADED:
            return 0
        problem = response[1:].decode(errors="replace") or f"worker {pid} has closed the connection"
    print(f"taskd-worker: {problem}", file=sys.stderr)
    return 1


def _request(pid: int) -> bytes:
    with socket.socket(socket.AF_UNIX) as sock:
        sock.settimeout(_RESULT_SECONDS)
        # A connection stays queued until the next reload, even if the signal is not permitted.
        os.kill(pid, 0)
        try:
            # SIGHUP would terminate most other processes.
            sock.connect(_address(pid))
        except BlockingIOError:
            # The reload also empties the queue.
            os.kill(pid, signal.SIGHUP)
            raise OSError("too many commands are waiting for a result; try again") from None
        if _peer(sock)[0] != pid:
            raise OSError("another process owns its socket")
        os.kill(pid, signal.SIGHUP)
        with sock.makefile("rb") as stream:
            return stream.read(len(_FAILED) + _CAUSE_BYTES_MAX)


def _address(pid: int) -> str:
    # Containers that share a network can have the same process IDs.
    return f"\0taskd-worker/reload/{os.stat('/proc/self/ns/pid').st_ino}/{pid}"


def _peer(sock: socket.socket) -> tuple[int, int]:
    """Returns the IDs of the peer's process and user."""
    assert sys.platform == "linux"
    credentials = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    pid, uid, _ = _CREDENTIALS.unpack(credentials)
    return pid, uid
