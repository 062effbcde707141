"""Forks the processes of the process pool on request, and reports their exit statuses."""

from __future__ import annotations

import os
import select
import signal
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from .._log import logger
from . import channel, guard
from .channel import Incident
from .fork_safety import Inheritance

# The channel, the guard's pipe, the pipe for `faulthandler` and the file of subprocesses.
_DESCRIPTORS_PER_PROCESS = 4

# More than the pending requests can carry.
_DESCRIPTORS_MAX = 64


class Forked(NamedTuple):
    descriptors: list[int]
    incidents: list[Incident]
    inheritance: Inheritance
    position: int = 0
    kind: str | None = None
    skips_hooks: bool = False


def serve(sock: socket.socket, startup_hook: str, timer: Callable[[], float] | None) -> Forked | None:
    """Returns in each new process, with signals blocked. Returns None in the parent when it should exit."""
    inheritance = Inheritance(startup_hook)
    sender, decoder = channel.Sender(sock), channel.Decoder()
    serials: dict[int, int] = {}
    received: list[int] = []
    wakeups, waker = socket.socketpair()
    waker.setblocking(False)
    poller = select.poll()
    poller.register(sock, select.POLLIN)
    poller.register(wakeups, select.POLLIN)
    previous = signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.set_wakeup_fd(waker.fileno(), warn_on_full_buffer=False)
    sender.send("ready", None)
    try:
        while True:
            # A thread for the timer could hold a lock during a fork.
            if not (events := dict(poller.poll(timer() * 1000 if timer else None))):
                continue
            if wakeups.fileno() in events:
                wakeups.recv(channel.READ_BYTES)
                _reap(serials, sender)
                continue
            data, arrived, _, _ = socket.recv_fds(sock, channel.READ_BYTES, _DESCRIPTORS_MAX)
            if not data:
                return None
            received += arrived
            # A supervisor of release 0.5 that has reloaded this code sends only the first three fields.
            for _, serial, incidents, *place in decoder.feed(data):
                descriptors = [received.pop(0) for _ in range(_DESCRIPTORS_PER_PROCESS)]
                pid = _fork()
                if pid == 0:
                    return Forked(descriptors, incidents, inheritance, *place)
                if pid:
                    serials[pid] = serial
                for descriptor in descriptors:
                    os.close(descriptor)
    except ConnectionError:
        return None
    finally:
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGCHLD, previous or signal.SIG_DFL)
        for descriptor in [wakeups.detach(), waker.detach(), *received]:
            os.close(descriptor)


def flush_output() -> None:
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError, AttributeError):
            stream.flush()


def _fork() -> int | None:
    flush_output()
    try:
        return guard.fork()
    except OSError as error:
        logger().error("cannot fork a handler process: %s", error)
        return None


def _reap(serials: dict[int, int], sender: channel.Sender) -> None:
    # Other children belong to the application.
    for pid in list(serials):
        exited, status = os.waitpid(pid, os.WNOHANG)
        if exited:
            sender.send("exited", serials.pop(pid), os.waitstatus_to_exitcode(status))
