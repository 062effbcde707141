"""Finds the nodes of the cluster and connects to them."""

from __future__ import annotations

import ipaddress
import os
import re
import socket
import ssl
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from . import _connection_file
from ._connection_file import ConnectionFile

DEV_DIRECTORY = ".taskd"
DEV_CONFIG = "taskd.toml"
DEV_SOCKET = "taskd.sock"

_DEFAULT_URL = "http://127.0.0.1:10680"

# The certificate of every node is valid for this name.
_NODE_NAME = "node.taskd"

# The size of `sun_path` on Linux, without the terminator.
_SOCKET_PATH_BYTES_MAX = 107


class Settings(NamedTuple):
    """Connection settings. Missing values are read from the environment on first use."""

    url: str | None
    token: str | None
    ca_file: str | None
    ca: str | None = None
    """The certificates of the connection file, which `ca_file` overrides."""
    server_name: str | None = None
    is_resolved: bool = False
    """True if the environment and the connection file no longer apply."""

    def resolved(self) -> Settings:
        """Returns the settings with the values from the environment and the connection file."""
        if self.is_resolved:
            return self
        get = os.environ.get
        file = _connection_file.read(path) if (path := get(_connection_file.VARIABLE)) else ConnectionFile()
        return Settings(
            self.url or get("TASKD_URL") or file.urls,
            (get("TASKD_BEARER") or file.token) if self.token is None else self.token,
            self.ca_file or get("TASKD_CA_FILE") or None,
            file.ca,
            file.server_name,
            is_resolved=True,
        )

    def endpoints(self) -> list[Endpoint]:
        """Raises `ValueError` if the settings are invalid."""
        urls, token, ca_file, ca, server_name, _ = self.resolved()
        token = (token or "").strip()
        if not (token.isascii() and token.isprintable()):
            raise ValueError("invalid bearer token: expected printable ASCII characters")
        # A comma can also be part of the path of a socket.
        parts = re.split(r",\s*(?=https?:|unix:)", urls.strip(" ,")) if urls else [_dev_url()]
        return [Endpoint(url.strip(), token, ca_file, ca, server_name) for url in parts]

    def has_url(self) -> bool:
        """Returns false if the settings lead to a development node or to the default address."""
        return bool(self.url or os.environ.get("TASKD_URL") or os.environ.get(_connection_file.VARIABLE))


class Endpoint:
    """The address of one node or load balancer."""

    def __init__(
        self, url: str, token: str, ca_file: str | None, ca: str | None = None, server_name: str | None = None
    ) -> None:
        self.url = url
        self._tls: ssl.SSLContext | None = None
        # The certificate must be valid for one of these. The one that was accepted last comes first.
        self._names: list[str] = []
        self._address: str | tuple[str, int]
        if url.startswith("unix:") and url[5:].strip("/"):
            if not hasattr(socket, "AF_UNIX"):
                raise ValueError(f"invalid taskd URL {url!r}: this platform has no Unix sockets")
            self._address = url[7:] if url.startswith("unix:///") else url[5:]
            host, self._prefix = "localhost", ""
        else:
            parts = urlsplit(url)
            if "@" in parts.netloc:
                raise ValueError("invalid taskd URL: pass the token in TASKD_BEARER, not in the URL")
            is_plain = url.isascii() and url.isprintable() and not re.search("[ ,?#]", url)
            if parts.scheme not in ("http", "https") or not parts.hostname or not is_plain:
                raise ValueError(
                    f"invalid taskd URL {url!r}: expected http://HOST:PORT, https://HOST:PORT or unix:PATH"
                )
            try:
                port = parts.port
            except ValueError:
                raise ValueError(
                    f"invalid taskd URL {url!r}: the port must be a number up to 65535"
                ) from None
            self._address = (parts.hostname, port or (443 if parts.scheme == "https" else 80))
            host, self._prefix = parts.netloc, parts.path.rstrip("/")
            if parts.scheme == "https":
                self._tls = _tls_context(ca_file, ca)
                self._names = _accepted_names(parts.hostname, server_name, bool(ca_file or ca))
        authorization = f"Authorization: Bearer {token}\r\n" if token else ""
        self._headers = f"Host: {host}\r\n{authorization}Content-Type: application/json\r\n"
        self._binary_headers = f"Host: {host}\r\n{authorization}Content-Type: application/octet-stream\r\n"

    def encode(
        self, method: str, path: str, body: bytes, idempotency_key: str | None = None, is_binary: bool = False
    ) -> bytes:
        """Returns a complete HTTP request."""
        headers = self._binary_headers if is_binary else self._headers
        if idempotency_key:
            headers += f"Idempotency-Key: {idempotency_key}\r\n"
        head = f"{method} {self._prefix}{path} HTTP/1.1\r\n{headers}Content-Length: {len(body)}\r\n\r\n"
        return head.encode() + body

    def connect(self, timeout: float) -> socket.socket:
        """Returns a nonblocking socket. The call itself blocks, and `timeout` does not apply to DNS."""
        names, deadline = self._names, time.monotonic() + timeout
        try:
            return self._connect(names[0] if names else None, timeout)
        except ssl.SSLError as error:
            # OpenSSL verifies one name in each handshake, so the second name needs a second connection.
            if len(names) < 2 or (remaining := deadline - time.monotonic()) <= 0:
                raise
            try:
                sock = self._connect(names[1], remaining)
            except ssl.SSLError:
                raise error from None
        self._names = names[::-1]
        return sock

    def _connect(self, name: str | None, timeout: float) -> socket.socket:
        if isinstance(self._address, str):
            sock = socket.socket(socket.AF_UNIX)
        else:
            try:
                sock = socket.create_connection(self._address, timeout)
            except UnicodeError as error:
                raise OSError(f"invalid host name: {error}") from None
        try:
            if isinstance(self._address, str):
                sock.settimeout(timeout)
                with _short_path(self._address) as path:
                    sock.connect(path)
            else:
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                if self._tls:
                    sock = self._tls.wrap_socket(sock, server_hostname=name)
            sock.setblocking(False)
        except BaseException:
            sock.close()
            raise
        return sock


def _accepted_names(host: str, server_name: str | None, has_own_ca: bool) -> list[str]:
    if server_name:
        return list(dict.fromkeys([server_name, host]))
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return [host]
    # Only a CA that was chosen for the cluster can vouch for its nodes.
    return [host, _NODE_NAME] if has_own_ca else [host]


def _tls_context(ca_file: str | None, ca: str | None) -> ssl.SSLContext:
    try:
        return ssl.create_default_context(cafile=ca_file, cadata=None if ca_file else ca)
    except OSError as error:
        raise ValueError(f"cannot load the CA file {ca_file}: {error}") from None


def _dev_url() -> str:
    # Windows can see the directory of a development node in WSL or in a container, but cannot use its socket.
    if not hasattr(os, "geteuid"):
        return _DEFAULT_URL
    with suppress(OSError):
        start = Path.cwd()
        for parent in (start, *start.parents):
            directory = parent / DEV_DIRECTORY
            # A directory that another user created, for example in /tmp, must not receive tasks.
            if os.path.exists(directory / DEV_CONFIG) and directory.lstat().st_uid == os.geteuid():
                return f"unix:{directory / DEV_SOCKET}"
    return _DEFAULT_URL


@contextmanager
def _short_path(path: str) -> Iterator[str]:
    """Yields an equivalent path that fits into a socket address."""
    if sys.platform == "linux" and len(os.fsencode(path)) > _SOCKET_PATH_BYTES_MAX:
        directory = os.open(os.path.dirname(path), os.O_PATH)
        try:
            yield f"/proc/self/fd/{directory}/{os.path.basename(path)}"
        finally:
            os.close(directory)
    else:
        yield path
