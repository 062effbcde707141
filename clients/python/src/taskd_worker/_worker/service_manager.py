"""Notifies the service manager that has started the worker; see sd_notify(3)."""

import os
import socket

from .logs import log

_SEND_SECONDS = 1.0


def notify_ready() -> None:
    if not (address := os.environ.get("NOTIFY_SOCKET")):
        return
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
            sock.settimeout(_SEND_SECONDS)
            sock.sendto(b"READY=1", "\0" + address[1:] if address.startswith("@") else address)
    except OSError as error:
        log.warning("cannot notify the service manager: %s", error)
