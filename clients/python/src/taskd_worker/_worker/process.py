"""The supervisor's view of one process that runs application code."""

from __future__ import annotations

import enum
import itertools
import json
import math
import os
import selectors
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Any

from . import channel, children, guard, telemetry
from .channel import Key, Message
from .peer import Peer

# The time that a fork parent has to report an exit status. The exit is then handled without it.
_STATUS_SECONDS = 2.0

_serials = itertools.count()


class Role(enum.Enum):
    REGULAR = enum.auto()
    """One of the configured number of handler processes."""
    EXTRA = enum.auto()
    """A handler process that is started on demand, for a dedicated kind or for one isolated attempt."""
    PARENT = enum.auto()
    """The process that imports the application and forks the process pool."""


class Process:
    """A process that leads its own process group."""

    def __init__(
        self,
        role: Role,
        config: dict[str, Any],
        parent: Process | None,
        selector: selectors.BaseSelector,
        on_message: Callable[[Process, Message], None],
    ) -> None:
        """Starts an interpreter, or requests a fork from `parent`. Raises `OSError`."""
        self.role = role
        self.parent = parent
        self.serial = next(_serials)
        self.position: int = config.get("position", 0)
        """Numbers the processes of the process pool. A replacement has the number of its predecessor."""
        self.kind: str | None = config.get("kind")
        """The only kind that a dedicated process runs."""
        self.pid = 0
        """Zero until a forked process has sent its ID."""
        self.capacity: int = config["concurrency"]
        self.attempts: set[Key] = set()
        self.decisions: set[Key] = set()
        """The attempts that occupy decision slots."""
        self.versions: dict[str, int] = {}
        """The version of each workflow that the process has imported."""
        self.reads_references = False
        """False if the process has imported an SDK of release 0.6."""
        self.sends_logs = False
        """True if the attempts have live logs."""
        self.served = 0
        """The number of attempts that the process has been given."""
        self.stopping = 0
        """The number of attempts that have been asked to stop."""
        self.tolerance = 0.0
        """The disconnect tolerance in seconds. It is zero unless the process runs its first attempt alone."""
        self.ready = False
        """True while the process accepts work."""
        self.has_started = False
        """True if the process has ever been ready."""
        self.retired = False
        """True if the process will never accept work again."""
        self.outdated = False
        """True if the process accepts work only until its replacement is ready."""
        self.tainted = False
        """True if a finished attempt may have left code running."""
        self.exiting = False
        """True if the supervisor has requested the exit."""
        self.killed = False
        """True if the supervisor has killed the process on purpose."""
        self.is_dead = False
        """True if the process group has been sent SIGKILL, for any reason."""
        self.error: str | None = None
        self.dump = ""
        """The output of `faulthandler`, after `close`."""
        self.started_at = guard.clock()
        self.deadline = math.inf
        """The time limit of the current state: starting, idle, exiting or dead."""
        self._guard_deadline = math.inf
        self._popen: subprocess.Popen[bytes] | None = None
        with ExitStack() as ours, ExitStack() as theirs:
            sock, their_socket = socket.socketpair()
            ours.enter_context(sock)
            theirs.enter_context(their_socket)
            their_guard, self._guard = _pipe(theirs, ours)
            self._dump, their_dump = _pipe(ours, theirs)
            self._children = children.Children(children.create_file())
            ours.callback(os.close, self._children.descriptor)
            descriptors = [their_socket.fileno(), their_guard, their_dump, self._children.descriptor]
            if parent:
                place = (self.position, self.kind, config["skips_hooks"])
                parent.peer.send_descriptors(descriptors, "fork", self.serial, config["incidents"], *place)
            else:
                self._popen = subprocess.Popen(
                    [sys.executable, "-m", f"{__package__}.child", json.dumps([config, descriptors])],
                    stdin=subprocess.DEVNULL,
                    pass_fds=descriptors,
                    start_new_session=True,
                )
                self.pid = self._popen.pid
            self._descriptors = ours.pop_all()
        self.peer: Peer = Peer(selector, sock, lambda message: on_message(self, message), self._kill_group)

    @property
    def task_count(self) -> int:
        return len(self.attempts) - len(self.decisions)

    def set_lease(self, deadline: float, lag: float = 0) -> None:
        """Tells the guard when to kill the process, unless its deadline is at most `lag` earlier."""
        if not deadline - lag <= self._guard_deadline <= deadline:
            try:
                os.write(self._guard, guard.DEADLINE.pack(deadline))
                self._guard_deadline = deadline
            except OSError:
                # The guard was killed or is stuck.
                self.outdated = True

    def signal(self, number: int) -> None:
        if self.pid and not self.is_dead:
            with suppress(ProcessLookupError, PermissionError):
                os.kill(self.pid, number)

    def kill(self) -> None:
        self.killed = self.exiting = True
        self._kill_group()

    def request_exit(self, seconds: float) -> None:
        if not self.exiting and not self.is_dead:
            self.exiting, self.retired, self.ready = True, True, False
            self.deadline = guard.clock() + seconds
            if not self.attempts:
                self.set_lease(math.inf)
            self.peer.finish()

    def has_vanished(self) -> bool:
        """Returns true if a forked process that was killed can no longer run a handler."""
        if not self.pid or not self.peer.is_open:
            return True
        try:
            os.kill(self.pid, 0)
        except OSError:
            return True
        return False

    def close(self, code: int | None) -> None:
        """Kills the rest of the group after the process has exited, and delivers its last messages."""
        if self._popen:
            self._popen.returncode = code
        self._kill_group()
        self.peer.close()
        telemetry.remove_live_gauges(self.pid)
        with self._descriptors, suppress(BlockingIOError):
            self.dump = os.read(self._dump, channel.READ_BYTES).decode(errors="replace").strip()

    def _kill_group(self) -> None:
        if self.is_dead:
            return
        self.is_dead, self.retired, self.ready = True, True, False
        self.deadline = guard.clock() + _STATUS_SECONDS if self.parent else math.inf
        # The guard is a member, so the group's ID cannot be reused before this signal.
        if self.pid:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(self.pid, signal.SIGKILL)
            self._children.kill()
        else:
            self.set_lease(0)


def describe_exit(code: int | None) -> str:
    if code is None:
        return "exited"
    if code >= 0:
        return f"exited with code {code}"
    with suppress(ValueError):
        return f"was killed by {signal.Signals(-code).name}"
    return f"was killed by signal {-code}"


def _pipe(reader: ExitStack, writer: ExitStack) -> tuple[int, int]:
    ends = os.pipe()
    for owner, end in zip((reader, writer), ends, strict=True):
        owner.callback(os.close, end)
        os.set_blocking(end, False)
    return ends
