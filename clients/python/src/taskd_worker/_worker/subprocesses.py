"""Finds the running subprocesses of a handler process."""

import os
import subprocess
import sys
from collections.abc import Collection, Iterator
from contextlib import suppress

from .children import Children, exists

PS_COMMAND = ("/bin/ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid=", "-o", "state=")
_PS_SECONDS_MAX = 5.0


def is_running(pid: int, children: Children) -> bool:
    """Returns true if a subprocess, or any member of a group that it has created, may still be running."""
    if not exists(pid):
        return False
    own_group = os.getpgrp()
    # The ID may have been reused.
    if pid not in children and _group(pid) != own_group:
        return False
    # One listing can miss both a process that forks and exits, and its child.
    for _ in range(2):
        if (listed := members(own_group)) is None or pid in listed or members(pid) != {}:
            return True
    return False


def has_orphan(known: Collection[int]) -> bool:
    """Returns true if this group may have a new member whose parent has exited, as after `sleep 9 &`."""
    for _ in range(2):
        if (parents := members(os.getpgrp())) is None:
            return True
        if any(parents[pid] not in parents and pid not in known for pid in parents):
            return True
    return False


def members(group: int) -> dict[int, int] | None:
    """Returns the running processes of a group with their parents, or None if they cannot be listed."""
    try:
        return dict(_from_proc(group) if sys.platform == "linux" else _from_ps(group))
    except (OSError, ValueError, subprocess.SubprocessError):
        return None


def _group(pid: int) -> int | None:
    with suppress(ProcessLookupError, PermissionError):
        return os.getpgid(pid)
    return None


def _from_proc(group: int) -> Iterator[tuple[int, int]]:
    for pid in (int(name) for name in os.listdir("/proc") if name.isdecimal() and _group(int(name)) == group):
        with suppress(ProcessLookupError, FileNotFoundError), open(f"/proc/{pid}/stat", "rb") as stat:
            state, parent, *_ = stat.read().rpartition(b") ")[2].split()
            if state != b"Z":
                yield pid, int(parent)


def _from_ps(group: int) -> Iterator[tuple[int, int]]:
    output = subprocess.check_output(PS_COMMAND, text=True, timeout=_PS_SECONDS_MAX, start_new_session=True)
    for pid, parent, its_group, state in map(str.split, output.splitlines()):
        if int(its_group) == group and not state.startswith("Z"):
            yield int(pid), int(parent)
