"""Keeps imports from using the cached bytecode of a source file that has been replaced.

By default, Python compares only a source's size and its modification time in whole seconds. Both can survive
a quick second edit, or a deployment whose files have a fixed timestamp. The application's bytecode must
therefore contain the hash of its source (PEP 552), which every Python process then checks.
"""

import _imp
import os
from contextlib import suppress
from importlib.machinery import SourceFileLoader
from importlib.util import MAGIC_NUMBER, source_from_cache

from . import origin

# The beginning of bytecode whose hash Python checks.
_CHECKED = MAGIC_NUMBER + b"\3\0\0\0"

# This hash does not match, so the loader compiles the source, and caches the result with the correct hash.
_MISMATCH = _CHECKED + bytes(8)

_read = SourceFileLoader.get_data


def require_hashes(started_at: float) -> None:
    """Applies to all later imports. `started_at` is the Unix time of the worker's start."""

    def get_data(self: SourceFileLoader, path: str) -> bytes:
        # The loader also reads sources and package data.
        if not (source := _source_of(path)):
            return _read(self, path)
        with suppress(OSError):
            data = _read(self, path)
            if data.startswith(_CHECKED):
                return data
            # Installers keep the bytecode of libraries consistent. It is often read-only, so rejecting it
            # would slow down each start.
            module = {"__name__": getattr(self, "name", ""), "__file__": source}
            if not origin.is_application(module) and _is_unchanged(source, path, started_at):
                return data
        return _MISMATCH

    # With `--check-hash-based-pycs never`, the loader would try to run the empty bytecode.
    if _imp.check_hash_based_pycs != "never":
        SourceFileLoader.get_data = get_data  # type: ignore[assignment, method-assign]


def _source_of(path: str) -> str | None:
    try:
        return source_from_cache(path) if str(path).endswith(".pyc") else None
    except ValueError:
        return None


def _is_unchanged(source: str, cache: str, started_at: float) -> bool:
    # In an image or an RPM, all bytecode is older than the unpacked sources.
    return os.stat(source).st_ctime < max(started_at, os.stat(cache).st_mtime)
