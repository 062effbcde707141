"""A nonblocking HTTP/1.1 connection, shared by the blocking client, the async client and the worker.

`http.client` would take several times as long per request, and cannot be driven by an event loop.
"""

from __future__ import annotations

import functools
import select
import socket
import ssl
from typing import Any, NamedTuple

from .._encoding import json as _json
from .._endpoints import Endpoint
from .._errors import RequestError

_HEAD_BYTES_MAX = 64 * 1024

# Far above the largest response of a node. It only protects against a server that is not a node.
_BODY_BYTES_MAX = 1024 * 1024 * 1024

_READ_BYTES = 64 * 1024

_NO_OUTPUT = memoryview(b"")

_HINTS = {
    401: "check the token in TASKD_BEARER or in the connection file",
    403: "check TASKD_BEARER and the grants in the cluster's access rules",
}


class Response(NamedTuple):
    status: int
    body: bytes

    def json(self) -> dict[str, Any]:
        """Returns the body. Raises `OSError` if it is not a JSON object, like other protocol errors."""
        try:
            value = _json.loads(self.body.decode())
        except ValueError:
            value = None
        if not isinstance(value, dict):
            raise OSError("the response is not a JSON object")
        return value

    def error(self, endpoint: Endpoint) -> RequestError:
        """Describes an unsuccessful response."""
        code = None
        try:
            problem = self.json()
            detail, code = str(problem["detail"]), problem.get("code")
        except (OSError, KeyError):
            detail = " ".join(self.body[:200].decode(errors="replace").split()) or "no details"
        hint = f" ({_HINTS[self.status]})" if self.status in _HINTS else ""
        message = f"{endpoint.url} responded with status {self.status}: {detail}{hint}"
        error = RequestError(message, self.status)
        error._code = code
        return error

    def is_transient(self) -> bool:
        return self.status >= 500 or self.status in (408, 429)


class Connection:
    """Sends one request at a time. Call `advance` whenever the socket is ready."""

    def __init__(self, endpoint: Endpoint, sock: socket.socket) -> None:
        self.endpoint = endpoint
        self.socket = sock
        self.wants_write = False
        self.reusable = True
        self.requests = 0
        self.idle_since = 0.0
        self._output = _NO_OUTPUT
        self._parser = Parser()

    def __del__(self) -> None:
        # An app has no `close`, so its pool ends with the garbage collector.
        self.socket.close()

    def close(self) -> None:
        self.socket.close()

    def send(
        self, method: str, path: str, body: bytes, idempotency_key: str | None = None, is_binary: bool = False
    ) -> None:
        self.requests += 1
        self._parser = Parser()
        self._output = memoryview(self.endpoint.encode(method, path, body, idempotency_key, is_binary))
        self._write()

    def advance(self) -> Response | None:
        """Returns the response if it is complete. Raises `OSError` if the connection has failed."""
        if self._output:
            self._write()
            return None
        self.wants_write = False
        return self._read()

    def early_response(self) -> Response | None:
        """Returns the response of a node that has stopped reading the request, if there is one."""
        response = self._read() if self._output else None
        if response:
            self.reusable = False
        return response

    def _read(self) -> Response | None:
        while True:
            try:
                data = self.socket.recv(_READ_BYTES)
            except (BlockingIOError, ssl.SSLWantReadError):
                return None
            except ssl.SSLWantWriteError:
                self.wants_write = True
                return None
            if response := self._parser.feed(data):
                self.reusable = self.reusable and self._parser.keep_alive
                return response

    def wait(self, timeout: float) -> bool:
        """Returns true if the socket becomes ready within `timeout`."""
        # Windows lacks `poll`, and eventlet removes it. Elsewhere, `select` rejects high descriptors.
        if hasattr(select, "poll"):
            poller = select.poll()
            poller.register(self.socket, select.POLLOUT if self.wants_write else select.POLLIN)
            return bool(poller.poll(timeout * 1000))
        readers, writers = ([], [self.socket]) if self.wants_write else ([self.socket], [])
        return any(select.select(readers, writers, [], timeout))

    def is_quiet(self) -> bool:
        """Returns false if an idle connection has been closed or has received data."""
        try:
            self.socket.recv(1)
        except OSError as error:
            return isinstance(error, BlockingIOError | ssl.SSLWantReadError)
        return False

    def _write(self) -> None:
        self.wants_write = False
        try:
            while self._output:
                # An empty slice would retain the whole request.
                self._output = self._output[self.socket.send(self._output) :] or _NO_OUTPUT
        except (BlockingIOError, ssl.SSLWantWriteError):
            self.wants_write = True
        except ssl.SSLWantReadError:
            pass
        except OSError:
            # A node can reject a request without reading its body. Reading returns the reason, or fails too.
            self._output = _NO_OUTPUT
            self.reusable = False


class Parser:
    """Parses one response incrementally."""

    def __init__(self) -> None:
        self.keep_alive = True
        self._buffer = bytearray()
        self._status = 0
        self._length: int | None = None
        self._chunks: bytearray | None = None

    def feed(self, data: bytes) -> Response | None:
        """Consumes `data`, which is empty at the end of the stream."""
        self._buffer += data
        try:
            response = self._parse(at_end=not data)
        except ValueError:
            raise OSError("the response is not valid HTTP") from None
        if response is None and not data:
            raise ConnectionResetError("the connection was closed before the response was complete")
        if len(self._buffer) + len(self._chunks or b"") > _BODY_BYTES_MAX:
            raise OSError("the response is too large")
        if response:
            # An idle connection must not retain a large value.
            self._buffer, self._chunks = bytearray(), None
        return response

    def _parse(self, at_end: bool) -> Response | None:
        buffer = self._buffer
        # Informational responses, which a proxy may send, are skipped.
        while self._status < 200:
            end = buffer.find(b"\r\n\r\n")
            if end < 0:
                if not b"HTTP/1.".startswith(buffer[:7]) or len(buffer) > _HEAD_BYTES_MAX:
                    raise ValueError
                return None
            self._status, self.keep_alive, is_chunked, self._length = _parse_head(bytes(buffer[: end + 2]))
            self._chunks = bytearray() if is_chunked else None
            del buffer[: end + 4]
        if self._chunks is not None:
            return self._parse_chunks(self._chunks)
        if self._length is None:
            self.keep_alive = False
            return Response(self._status, bytes(buffer)) if at_end else None
        if len(buffer) < self._length:
            return None
        del buffer[self._length :]
        return Response(self._status, bytes(buffer))

    def _parse_chunks(self, body: bytearray) -> Response | None:
        buffer = self._buffer
        while (line := buffer.find(b"\r\n")) >= 0:
            size = int(buffer[:line].partition(b";")[0], 16)
            if size < 0:
                raise ValueError
            if size == 0:
                return Response(self._status, bytes(body)) if buffer.find(b"\r\n\r\n", line) >= 0 else None
            if len(buffer) < line + size + 4:
                break
            body += buffer[line + 2 : line + 2 + size]
            del buffer[: line + size + 4]
        return None


# A node's responses to similar requests have the same head for one second.
@functools.lru_cache(maxsize=16)
def _parse_head(head: bytes) -> tuple[int, bool, bool, int | None]:
    """Returns the status, whether the connection stays open, whether the body is chunked, and its length."""
    if not head.startswith(b"HTTP/1."):
        raise ValueError
    head = head.lower()
    keep_alive = head.startswith(b"http/1.1") and b"close" not in _header(head, b"\nconnection:")
    is_chunked = b"chunked" in _header(head, b"\ntransfer-encoding:")
    length = b"" if is_chunked else _header(head, b"\ncontent-length:")
    return int(head[9:12]), keep_alive, is_chunked, int(length) if length else None


def _header(head: bytes, name: bytes) -> bytes:
    start = head.find(name)
    return head[start + len(name) : head.find(b"\r", start)] if start >= 0 else b""
