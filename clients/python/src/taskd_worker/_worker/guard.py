"""Ensures that handlers stop even if the supervisor cannot stop them."""

import math
import os
import select
import signal
import struct
import sys
import time
import warnings
from contextlib import suppress
from typing import NoReturn

from .children import Children

# The end of the lease, as the supervisor writes it to the guard's pipe.
DEADLINE = struct.Struct("d")

# Timeouts do not count the time for which the machine is suspended, so the clock is read at this interval.
CLOCK_CHECK_SECONDS = 0.25

_PR_SET_PDEATHSIG = 1

_ALL_SIGNALS = signal.valid_signals()

# On macOS, CLOCK_MONOTONIC includes suspension.
_CLOCK: int = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def clock() -> float:
    """Returns the time in seconds on a clock that includes suspension and that all processes share."""
    return time.clock_gettime(_CLOCK)


def signal_on_parent_death(number: int) -> None:
    """Asks Linux to send a signal to this process when its parent exits."""
    if sys.platform == "linux":
        with suppress(ImportError, OSError, AttributeError):
            import ctypes

            ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(number), 0, 0, 0)


def fork() -> int:
    """Forks a process in which all signals are blocked, so that it runs no inherited signal handler."""
    mask, pid = signal.pthread_sigmask(signal.SIG_BLOCK, _ALL_SIGNALS), None
    try:
        with warnings.catch_warnings():
            # Threads are reported once at startup, with their names.
            warnings.simplefilter("ignore", DeprecationWarning)
            pid = os.fork()
        return pid
    finally:
        if pid != 0:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def start(pipe: int, channel: int, children: Children) -> None:
    """Forks a process that kills this process group when `pipe` is closed or its last deadline passes.

    A thread could not do this while a handler holds the GIL. The parent-death signal is not sufficient
    either: it exists only on Linux, and does not reach the subprocesses of a handler.
    """
    if fork() == 0:
        try:
            os.close(channel)
            _watch(pipe, children)
        finally:
            kill_own_group(children)
    os.close(pipe)


def kill_own_group(children: Children) -> NoReturn:
    try:
        children.kill()
    finally:
        os.killpg(0, signal.SIGKILL)
    os._exit(1)


def _watch(pipe: int, children: Children) -> None:
    deadline = math.inf
    poller = select.poll()
    poller.register(pipe, select.POLLIN)
    while True:
        children.purge()
        if poller.poll(max(min(deadline - clock(), CLOCK_CHECK_SECONDS), 0) * 1000):
            data = os.read(pipe, 512 * DEADLINE.size)
            if not data:
                return
            (deadline,) = DEADLINE.unpack(data[-DEADLINE.size :])
        elif clock() >= deadline:
            return
