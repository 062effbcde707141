"""Finds the other members of a handler process's group, and the attempts that they belong to."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress

from .channel import Key

_PS_SECONDS_MAX = 5.0

# The attempt that has started each process, or None for a service. Descendants have the same owner.
_owners: dict[int, Key | None] = {}


def assign(pid: int, owner: Key | None) -> None:
    for other in _owners.copy():
        if not _is_in_group(other):
            _owners.pop(other, None)
    _owners[pid] = owner


def may_belong_to(attempt: Key) -> bool:
    """Returns false if every process of the group is known to have another owner."""
    # One listing can miss both a process that forks and exits, and its child.
    for _ in range(2):
        if (parents := members()) is None:
            return True
        owners = {**_owners, **dict.fromkeys(_multiprocessing_services())}
        parents.pop(os.getpid(), None)
        if any(owners[p] == attempt if p in owners else parents[p] not in parents for p in parents):
            return True
    return False


def members() -> dict[int, int] | None:
    """Returns the running processes of this group with their parents, or None if they cannot be listed."""
    try:
        return dict(_from_proc() if sys.platform == "linux" else _from_ps())
    except (OSError, ValueError, subprocess.SubprocessError):
        return None


def _multiprocessing_services() -> Iterator[int]:
    with suppress(KeyError, AttributeError):
        yield sys.modules["multiprocessing.resource_tracker"]._resource_tracker._pid
        yield sys.modules["multiprocessing.forkserver"]._forkserver._forkserver_pid


def _is_in_group(pid: int) -> bool:
    with suppress(ProcessLookupError, PermissionError):
        return os.getpgid(pid) == os.getpgrp()
    return False


def _from_proc() -> Iterator[tuple[int, int]]:
    for pid in filter(_is_in_group, (int(name) for name in os.listdir("/proc") if name.isdecimal())):
        with suppress(ProcessLookupError, FileNotFoundError), open(f"/proc/{pid}/stat", "rb") as stat:
            state, parent, *_ = stat.read().rpartition(b") ")[2].split()
            if state != b"Z":
                yield pid, int(parent)


def _from_ps() -> Iterator[tuple[int, int]]:
    command = ["/bin/ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid=", "-o", "state="]
    output = subprocess.check_output(command, text=True, timeout=_PS_SECONDS_MAX, start_new_session=True)
    for pid, parent, group, state in map(str.split, output.splitlines()):
        if int(group) == os.getpgrp() and not state.startswith("Z"):
            yield int(pid), int(parent)
