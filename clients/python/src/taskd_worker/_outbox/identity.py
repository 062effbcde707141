"""Derives the IDs of outboxes that SQL alone cannot identify. See `outbox_id` in the definition."""

import hashlib
import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

# Containers share it with their host, while the clones of a machine have their own.
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


def of_file(token: str, file: str) -> str:
    """Returns `TABLE.SERVER`. The path belongs to the first part, like the name of a PostgreSQL database."""
    server = ""
    with suppress(OSError):
        status = os.stat(file)
        server = f"{status.st_dev}/{status.st_ino}/"
        server += _BOOT_ID.read_text()
    return f"{_hash(token + os.path.realpath(file))[:32]}.{_hash(server)[:16]}"


def on_hosts(id: str, hosts: Sequence[str]) -> str:
    """Returns an ID that is the same on all servers of one URL, because a failover changes the name."""
    return f"{id.partition('.')[0]}.{_hash(','.join(hosts))[:16]}"


def _hash(text: str) -> str:
    return hashlib.sha256(os.fsencode(text)).hexdigest()
