"""Finds the other members of a handler process's group."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress

_PS_SECONDS_MAX = 5.0


def members() -> set[int] | None:
    """Returns the IDs of the running processes in this process group, or None if they cannot be listed."""
    try:
        return set(_from_proc() if sys.platform == "linux" else _from_ps())
    except (OSError, ValueError, subprocess.SubprocessError):
        return None


def is_member(pid: int) -> bool:
    """Returns true if the process is running in this process group."""
    with suppress(ProcessLookupError, FileNotFoundError, PermissionError):
        if os.getpgid(pid) == os.getpgrp():
            if sys.platform != "linux":
                return pid in (members() or {pid})
            with open(f"/proc/{pid}/stat", "rb") as stat:
                return not stat.read().rpartition(b") ")[2].startswith(b"Z")
    return False


def _from_proc() -> Iterator[int]:
    return filter(is_member, (int(name) for name in os.listdir("/proc") if name.isdecimal()))


def _from_ps() -> Iterator[int]:
    command = ["/bin/ps", "-A", "-o", "pid=", "-o", "pgid=", "-o", "state="]
    output = subprocess.check_output(command, text=True, timeout=_PS_SECONDS_MAX, start_new_session=True)
    for pid, group, state in map(str.split, output.splitlines()):
        if int(group) == os.getpgrp() and not state.startswith("Z"):
            yield int(pid)
