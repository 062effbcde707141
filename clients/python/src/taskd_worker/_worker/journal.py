"""Passes the output of attempts from a handler process to the supervisor, through shared memory.

A write appends a record to a page. It needs no system call, keeps the GIL, and survives a crash. The process
sends the page's content through the channel and starts the next page when the page is full, when an attempt
that has written ends, and at the first write after `WATCH_SECONDS`. For that time after each such message,
the supervisor polls the current page, and later skips what it has already found there.

The checksum of a record starts from the number of its page. The supervisor therefore needs no lock to
recognize a record that is incomplete, or that belongs to an earlier or a later page. The pages alternate
between two buffers, so a page remains readable while its message is being sent.
"""

from __future__ import annotations

import mmap
import os
import struct
import threading
from collections.abc import Callable
from typing import NamedTuple
from zlib import crc32

from .channel import Key, Sender
from .children import create_anonymous_file
from .guard import clock

WATCH_SECONDS = 1.0

# The protocol's limit for the tail of a channel. Earlier bytes of a larger write would never be sent.
TAIL_BYTES_MAX = 1024 * 1024

# A multiple of the page size of every platform.
_PAGE_BYTES = 64 * 1024

# A record consists of a header, a source and data. The header has the checksum and the size of the other two.
_HEADER = struct.Struct("II")

# The task ID, the attempt number, and whether the channel is the log.
_SOURCE = struct.Struct("32sI?")

# The source, the number of bytes that are omitted before the data, and the data.
_Part = tuple[bytes, int, bytes]


class Chunk(NamedTuple):
    """The next bytes of one channel. They are complete UTF-8."""

    key: Key
    is_log: bool
    skipped: int
    """The number of bytes that are omitted before `data`."""
    data: bytes


class Writer:
    """The side of the handler process. Threads, signal handlers and finalizers can all write."""

    def __init__(self, sender: Sender, uninterrupted: Callable[..., None]) -> None:
        """`uninterrupted` calls a function, and postpones a request to stop until it has returned."""
        self._sender = sender
        self._uninterrupted = uninterrupted
        self._lock = threading.RLock()
        self._buffers: list[mmap.mmap] = []
        self._number = 0
        self._watched_until = 0.0
        self._is_turning = False
        # The writes that did not fit into a page, and belong to the next message.
        self._extra: list[_Part] = []

    def write(self, key: Key, is_log: bool, data: bytes) -> None:
        source = _SOURCE.pack(key[0].encode(), key[1], is_log)
        if not self._append(source, data):
            skipped = boundary(data, max(len(data) - TAIL_BYTES_MAX, 0))
            self._uninterrupted(self._send, (source, skipped, data[skipped:]))
        # The time is read after the write, so that the supervisor's last poll cannot precede the write.
        elif clock() >= self._watched_until:
            self._uninterrupted(self._send)

    def queue_page(self) -> None:
        """Makes all output precede the next message of the sender."""
        with self._lock:
            if self._buffers and self._buffers[self._number % 2].tell():
                self._turn_page()

    def _append(self, source: bytes, data: bytes) -> bool:
        if not self._buffers or len(data) > _PAGE_BYTES:
            return False
        body = source + data
        while True:
            number = self._number
            record = _HEADER.pack(crc32(body, number), len(body)) + body
            with self._lock:
                # Another thread or a signal handler may have turned the page.
                if number == self._number:
                    try:
                        self._buffers[number % 2].write(record)
                    except ValueError:
                        return False
                    return True

    def _send(self, *extra: _Part) -> None:
        with self._lock:
            self._extra += extra
            if self._is_turning:
                # The interrupted call sends the text. Waiting for the sender with the lock could deadlock.
                return
            self._turn_page()
        # Other threads can continue to write while this one waits for the supervisor.
        self._sender.drain()

    def _turn_page(self) -> None:
        while not self._is_turning:
            self._is_turning = True
            try:
                self._replace_page()
            finally:
                self._is_turning = False
            if not self._extra:
                return

    def _replace_page(self) -> None:
        self._watched_until = clock() + WATCH_SECONDS
        number = self._number
        full = self._buffers[number % 2] if self._buffers else None
        if full:
            self._buffers[(number + 1) % 2].seek(0)
        self._number += 1
        extra, self._extra = self._extra, []
        try:
            if not full:
                self._share_buffers()
            self._queue(number, full, extra)
        except BaseException:
            # A signal handler of the application has raised, for example for an alarm.
            self._queue(number, full, extra)
            raise

    def _queue(self, number: int, page: mmap.mmap | None, extra: list[_Part]) -> None:
        texts = _parse(page, 0, page.tell())[0] if page else {}
        self._sender.queue("output", number, [*((source, 0, data) for source, data in texts.items()), *extra])

    def _share_buffers(self) -> None:
        """Creates the buffers. After a failure, the next write becomes a message as well, and tries again."""
        try:
            descriptor = create_anonymous_file("taskd-output")
        except OSError:
            return
        try:
            # Writing to an unallocated part of a mapping would crash the process if the disk is full.
            os.write(descriptor, bytes(2 * _PAGE_BYTES))
            self._buffers = [mmap.mmap(descriptor, _PAGE_BYTES, offset=start) for start in (0, _PAGE_BYTES)]
        except (OSError, ValueError):
            os.close(descriptor)
        else:
            self._sender.attach(descriptor)


class Reader:
    """The side of the supervisor. It returns each byte once, from the shared memory or from a message."""

    def __init__(self) -> None:
        self._memory: mmap.mmap | None = None
        self._number = self._position = 0
        # The number of bytes of each source that polls have found in the current page.
        self._found: dict[bytes, int] = {}

    def attach(self, descriptor: int) -> None:
        """Maps the buffers, and closes the descriptor. Raises `OSError`, after which only messages count."""
        try:
            self._memory = mmap.mmap(descriptor, 2 * _PAGE_BYTES, access=mmap.ACCESS_READ)
        finally:
            os.close(descriptor)

    def accept(self, number: int, parts: list[_Part]) -> list[Chunk]:
        """Returns the rest of a page from its message, unless the message is a repetition."""
        if number < self._number:
            return []
        found = self._found if number == self._number else {}
        self._begin(number + 1)
        return [_chunk(source, skipped, data[found.pop(source, 0) :]) for source, skipped, data in parts]

    def poll(self) -> list[Chunk]:
        if self._memory is None:
            return []
        start = self._number % 2 * _PAGE_BYTES
        texts, end = _parse(self._memory, start + self._position, start + _PAGE_BYTES, self._number)
        self._position = end - start
        for source, data in texts.items():
            self._found[source] = self._found.get(source, 0) + len(data)
        return [_chunk(source, 0, data) for source, data in texts.items()]

    def close(self) -> list[Chunk]:
        """Returns what a process has written before its exit, possibly in the middle of a message."""
        chunks = self.poll()
        if self._memory is None:
            return chunks
        # If the start of the current page has been overwritten, the next page may not continue the text.
        self._begin(self._number)
        if self.poll():
            self._begin(self._number + 1)
            chunks += self.poll()
        self._memory.close()
        return chunks

    def _begin(self, number: int) -> None:
        self._number = number
        self._position = 0
        self._found = {}


def boundary(data: bytes | bytearray, position: int) -> int:
    """Returns the first position from `position` at which a character of the UTF-8 text begins."""
    while position < len(data) and data[position] & 0xC0 == 0x80:
        position += 1
    return position


def _chunk(source: bytes, skipped: int, data: bytes) -> Chunk:
    task, number, is_log = _SOURCE.unpack(source)
    return Chunk((task.decode(), number), is_log, skipped, data)


def _parse(
    memory: mmap.mmap, position: int, end: int, number: int | None = None
) -> tuple[dict[bytes, bytes], int]:
    """Returns the data of each source, and the end of the last record. `number` enables the checksums."""
    texts: dict[bytes, list[bytes]] = {}
    while (start := position + _HEADER.size) <= end:
        checksum, size = _HEADER.unpack_from(memory, position)
        if not _SOURCE.size <= size <= end - start:
            break
        body = memory[start : start + size]
        if number is not None and crc32(body, number) != checksum:
            break
        texts.setdefault(body[: _SOURCE.size], []).append(body[_SOURCE.size :])
        position = start + size
    return {source: b"".join(parts) for source, parts in texts.items()}, position
