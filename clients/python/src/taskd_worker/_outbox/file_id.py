"""Derives the ID of an outbox in a SQLite file. See `outbox_id` in the definition."""

import hashlib
import os
from contextlib import suppress
from pathlib import Path

# Containers share it with their host, while the clones of a machine have their own.
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


def of(token: str, file: str) -> str:
    """Returns `TABLE.SERVER`. The path belongs to the first part, like the name of a PostgreSQL database."""
    server = ""
    with suppress(OSError):
        status = os.stat(file)
        server = f"{status.st_dev}/{status.st_ino}/"
        server += _BOOT_ID.read_text()
    return f"{_hash(token + os.path.realpath(file))[:32]}.{_hash(server)[:16]}"


def _hash(text: str) -> str:
    return hashlib.sha256(os.fsencode(text)).hexdigest()
