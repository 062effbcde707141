"""Proxies for HTTP and RPC that lose responses, limit request bodies and simulate a network partition."""

import asyncio
import contextlib
import math
import re
import socket
import threading
import time
from collections.abc import Callable

CONTENT_LENGTH = re.compile(rb"^content-length: *(\d+)", re.IGNORECASE | re.MULTILINE)
INTERIM = re.compile(rb"HTTP/1\.1 1\d\d ")
TOO_LARGE = b"HTTP/1.1 413 Content Too Large\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
TIMED_OUT = b"HTTP/1.1 504 Gateway Timeout\r\nContent-Length: 0\r\n\r\n"


async def read_response(reader: asyncio.StreamReader) -> tuple[bytes, bytes]:
    """Returns the head and the body of a response that is not streamed. An interim response has no body."""
    head = await reader.readuntil(b"\r\n\r\n")
    if INTERIM.match(head):
        return head, b""
    length = CONTENT_LENGTH.search(head)
    return head, await (reader.readexactly(int(length[1])) if length else reader.read())


class Proxy:
    """Forwards to a loopback port. If `drop` accepts a response's body, closes the connection instead."""

    def __init__(self, upstream_port: int, drop: Callable[[bytes], bool] = lambda _: False) -> None:
        self.dropped = 0
        # The size of all forwarded requests and responses, with their heads.
        self.forwarded_bytes = 0
        self.body_bytes_max = math.inf
        # Changes the body of each response. None replaces the response with status 504.
        self.rewrite: Callable[[bytes], bytes | None] = lambda body: body
        # Returns the time for which a part of a request is held back, in seconds.
        self.delay: Callable[[bytes], float] = lambda _: 0
        self._upstream_port = upstream_port
        self._drop = drop
        self._silent_until = 0.0
        self._closing = threading.Event()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        self._thread = threading.Thread(target=lambda: asyncio.run(self._serve()))
        self._thread.start()

    def partition(self, seconds: float) -> None:
        """Delays all traffic for this long, without closing connections. The delayed requests arrive late."""
        self._silent_until = time.monotonic() + seconds

    def heal(self) -> None:
        self._silent_until = 0.0

    def close(self) -> None:
        self._closing.set()
        self._thread.join()

    async def _serve(self) -> None:
        server = await asyncio.start_server(self._connect, sock=self._listener)
        await asyncio.to_thread(self._closing.wait)
        server.close()

    async def _connect(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        with contextlib.closing(client), contextlib.suppress(OSError, asyncio.CancelledError):
            responses, server = await asyncio.open_connection("127.0.0.1", self._upstream_port)
            directions = [
                asyncio.create_task(self._forward_requests(requests, server, client)),
                asyncio.create_task(self._forward_responses(responses, client)),
            ]
            try:
                await asyncio.wait(directions, return_when=asyncio.FIRST_COMPLETED)
                await self._reachable()
            finally:
                server.close()
                for direction in directions:
                    direction.cancel()
                await asyncio.gather(*directions, return_exceptions=True)

    async def _forward_requests(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, client: asyncio.StreamWriter
    ) -> None:
        while data := await reader.read(1 << 16):
            await self._reachable()
            if seconds := self.delay(data):
                await asyncio.sleep(seconds)
            if (length := CONTENT_LENGTH.search(data)) and int(length[1]) > self.body_bytes_max:
                client.write(TOO_LARGE)
                # Closing the connection with unread data would reset it.
                while await reader.read(1 << 16):
                    pass
                return
            self.forwarded_bytes += len(data)
            writer.write(data)
            await writer.drain()

    async def _forward_responses(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            head, body = await read_response(reader)
            await self._reachable()
            if INTERIM.match(head):
                self.forwarded_bytes += len(head)
                writer.write(head)
                continue
            if self._drop(body):
                self.dropped += 1
                return
            if (changed := self.rewrite(body)) is None:
                writer.write(TIMED_OUT)
            else:
                self.forwarded_bytes += len(head) + len(changed)
                writer.write(CONTENT_LENGTH.sub(b"content-length: %d" % len(changed), head) + changed)
            await writer.drain()

    async def _reachable(self) -> None:
        while time.monotonic() < self._silent_until:
            await asyncio.sleep(0.05)


class RpcProxy(Proxy):
    """Forwards to a node's RPC port. A body is one frame of MessagePack, and requests have no size limit."""

    def __init__(self, upstream_port: int, drop: Callable[[bytes], bool] = lambda _: False) -> None:
        super().__init__(upstream_port, drop)
        self.url = self.url.removeprefix("http://")

    async def _forward_responses(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            body = await reader.readexactly(int.from_bytes(await reader.readexactly(4), "big"))
            await self._reachable()
            if self._drop(body) or (changed := self.rewrite(body)) is None:
                self.dropped += 1
                return
            self.forwarded_bytes += 4 + len(changed)
            writer.write(len(changed).to_bytes(4, "big") + changed)
            await writer.drain()
