"""The subprocesses of attempts, in a file that a handler process shares with its guard and the supervisor.

A subprocess can move to a process group with its own ID, for example with `start_new_session=True`. Whichever
process kills the handler's group reads this file, and also kills those groups.

The file is an array of process IDs. The handler process fills the entries that are zero, and negates an entry
when its attempt has ended. Only the guard clears entries, which it does long before an ID can be reused.
"""

from __future__ import annotations

import os
import signal
import struct
import tempfile
import threading
from collections.abc import Collection, Iterable
from contextlib import suppress

from .logs import log

_ENTRY = struct.Struct("i")

# Sufficient for 65,536 running subprocesses.
_FILE_BYTES_MAX = 256 * 1024


def create_anonymous_file(name: str) -> int:
    """Returns the descriptor of an empty file, which is in memory if possible. Raises `OSError`."""
    with suppress(AttributeError, OSError):
        return os.memfd_create(name)  # type: ignore[attr-defined, unused-ignore]
    with tempfile.TemporaryFile() as file:
        return os.dup(file.fileno())


def create_file() -> int:
    try:
        return create_anonymous_file("taskd-children")
    except OSError as error:
        log.warning("cannot track subprocesses that leave their process group: %s", error)
        return os.open(os.devnull, os.O_RDWR)


def kill_groups(pids: Iterable[int]) -> None:
    for pid in pids:
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(pid, signal.SIGKILL)


def exists(pid: int) -> bool:
    """Returns true if a process or a process group has this ID."""
    for target in (pid, -pid):
        try:
            os.kill(target, 0)
        except ProcessLookupError:
            continue
        except PermissionError:
            pass
        return True
    return False


class Children:
    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        self._writer = os.getpid()
        self._lock = threading.RLock()

    def __contains__(self, pid: int) -> bool:
        return pid in map(abs, self._read())

    def add(self, pid: int) -> None:
        # A process that a handler has forked does not share the lock.
        if os.getpid() == self._writer:
            with self._lock:
                self._write([*self._read(), 0].index(0), pid)

    def release(self, pids: Collection[int]) -> None:
        """Lets these processes outlive the handler process if they have left its group."""
        with self._lock:
            for index, pid in enumerate(self._read()):
                if pid in pids:
                    self._write(index, -pid)

    def purge(self) -> None:
        for index, pid in enumerate(self._read()):
            if pid and not exists(abs(pid)):
                self._write(index, 0)

    def kill(self) -> None:
        kill_groups(pid for pid in self._read() if pid > 0)

    def _read(self) -> list[int]:
        return [pid for (pid,) in _ENTRY.iter_unpack(os.pread(self.descriptor, _FILE_BYTES_MAX, 0))]

    def _write(self, index: int, pid: int) -> None:
        os.pwrite(self.descriptor, _ENTRY.pack(pid), index * _ENTRY.size)
