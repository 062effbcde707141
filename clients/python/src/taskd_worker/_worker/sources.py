"""Watches the Python files of a project for `taskd-worker dev`.

Polling needs no dependency, and also works in the shared directories of containers and virtual machines.
"""

from __future__ import annotations

import importlib.util
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from .logs import log

_POLL_SECONDS = 0.3

# Bounds the cost of a scan in a directory that is not a project, such as a home directory.
_ENTRIES_MAX = 20_000

_IGNORED = frozenset({"__pycache__", "node_modules", "site-packages"})

# The modification time and the size of each file.
Snapshot = dict[str, tuple[int, int]]


@contextmanager
def watching(on_change: Callable[[str], None]) -> Iterator[None]:
    """Calls `on_change` in another thread with one of the changed files, once the changes have paused."""
    stopped = threading.Event()
    initial, is_complete = _scan()
    if not is_complete:
        log.warning(
            "the directory has more than %d files: some changes will not reload the app", _ENTRIES_MAX
        )
    thread = threading.Thread(target=_watch, args=(initial, stopped, on_change), name="sources", daemon=True)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join(_POLL_SECONDS)


def _watch(loaded: Snapshot, stopped: threading.Event, on_change: Callable[[str], None]) -> None:
    previous = loaded
    while not stopped.wait(_POLL_SECONDS):
        current, is_complete = _scan()
        changed = {path for path, _ in current.items() ^ loaded.items()}
        if not is_complete:
            # Other files can move a source across the limit.
            changed &= current.keys() & loaded.keys()
        if changed and current == previous:
            for path in changed:
                # A task's subprocess could mistake timestamp-based bytecode for that of a later edit.
                with suppress(OSError):
                    os.remove(importlib.util.cache_from_source(os.path.abspath(path)))
            loaded = current
            on_change(os.path.normpath(min(changed)))
        previous = current


def _scan() -> tuple[Snapshot, bool]:
    """Returns the sources below the working directory, nearest first, and false if that is not all."""
    snapshot: Snapshot = {}
    directories, count = [os.curdir], 0
    for directory in directories:
        for entry in _entries(directory):
            count += 1
            if count > _ENTRIES_MAX:
                return snapshot, False
            with suppress(OSError):
                if entry.is_dir(follow_symlinks=False):
                    directories.append(entry.path)
                elif entry.name.endswith(".py"):
                    status = entry.stat()
                    snapshot[entry.path] = (status.st_mtime_ns, status.st_size)
    return snapshot, True


def _entries(directory: str) -> list[os.DirEntry[str]]:
    is_environment = os.path.exists(os.path.join(directory, "pyvenv.cfg"))
    if directory == os.curdir or not is_environment:
        with suppress(OSError), os.scandir(directory) as entries:
            return [each for each in entries if not each.name.startswith(".") and each.name not in _IGNORED]
    return []
