"""Derives the parts of an outbox's identity that SQL cannot provide. See `outbox_id` in the definition."""

import functools
import hashlib
import os
import re
import socket
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

# Containers share it with their host, while the clones of a machine have their own.
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")

_LOCAL_NAME = re.compile(
    r"[/@]|(localhost[\w.]*|127\.[\d.]+|0\.0\.0\.0|\[?::1\]?|host\.\w+\.internal):", re.IGNORECASE
)
# A name such as `db` belongs to one machine in Docker Compose, but not in Kubernetes.
_SHORT_NAME = re.compile(r"[\w-]+:\d+/")

_POD_SUFFIX = re.compile(r"-[a-z\d]{6,10}-[a-z\d]{5}$")
_CONTAINER_NAME = re.compile(r"[a-f\d]{12}")


def of_file(token: str, file: str) -> str:
    """Returns `TABLE.SERVER`. The path belongs to the first part, like the name of a PostgreSQL database."""
    server = ""
    with suppress(OSError):
        status = os.stat(file)
        server = f"{status.st_dev}/{status.st_ino}/{_read(_BOOT_ID)}"
    return f"{_hash(token + os.path.realpath(file))[:32]}.{_hash(server)[:16]}"


def on_hosts(id: str, hosts: Sequence[str]) -> str:
    """Returns an ID that is the same on all servers of one URL, because a failover changes the name."""
    return f"{id.partition('.')[0]}.{_hash(','.join(hosts))[:16]}"


def is_local(name: str) -> bool:
    """Returns true if the name of a PostgreSQL outbox can refer to another server on another machine."""
    is_short = _SHORT_NAME.match(name) and not _is_kubernetes()
    return bool(is_short or _LOCAL_NAME.match(name))


@functools.cache
def of_machine() -> tuple[str, ...]:
    """Returns one identifier that survives a reboot, and one that survives the replacement of a container."""
    values = (_stable_name(), _read(_BOOT_ID))
    return tuple(_hash(value)[:16] for value in values if value)


def _stable_name() -> str:
    """Avoids the generated host names of containers, which change with each deployment."""
    host = socket.gethostname()
    if _is_kubernetes():
        return _POD_SUFFIX.sub("", host)
    if _CONTAINER_NAME.fullmatch(host):
        return _read(Path("/sys/class/dmi/id/product_uuid")) or host
    return host + _read(Path("/etc/machine-id"))


def _is_kubernetes() -> bool:
    return "KUBERNETES_SERVICE_HOST" in os.environ


def _read(file: Path) -> str:
    with suppress(OSError, ValueError):
        return file.read_text()
    return ""


def _hash(text: str) -> str:
    return hashlib.sha256(os.fsencode(text)).hexdigest()
