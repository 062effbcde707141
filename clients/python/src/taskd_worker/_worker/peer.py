"""The supervisor's end of a channel. No method blocks."""

from __future__ import annotations

import os
import selectors
import socket
import struct
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress

from . import channel
from .channel import Message

_DESCRIPTOR = struct.Struct("i")
_ANCILLARY_BYTES = socket.CMSG_LEN(_DESCRIPTOR.size)


class Peer:
    def __init__(
        self,
        selector: selectors.BaseSelector,
        sock: socket.socket,
        on_message: Callable[[Message], None],
        on_close: Callable[[], None],
    ) -> None:
        self.undelivered = False
        """True if the process certainly exited without reading the last message."""
        self._selector = selector
        self._socket = sock
        self._on_message = on_message
        self._on_close = on_close
        self._decoder = channel.Decoder()
        self._output = bytearray()
        self._descriptor: int | None = None
        self._events = selectors.EVENT_READ
        sock.setblocking(False)
        selector.register(sock, self._events, self._on_event)

    @property
    def is_open(self) -> bool:
        return bool(self._events)

    def send(self, *message: object) -> None:
        """Queues a message. The slots of the process bound the size of the queue."""
        self._output += channel.encode(*message)
        self._flush()

    def send_descriptors(self, descriptors: Sequence[int], *message: object) -> None:
        """Sends descriptors with the first byte of a message, or raises `OSError`."""
        if self._output:
            raise BlockingIOError("the process is not reading its messages")
        data = channel.encode(*message)
        self._output += data[socket.send_fds(self._socket, [data], descriptors) :]
        self._flush()

    def take_descriptor(self) -> int | None:
        """Returns the descriptor that the process has passed, if any. The caller closes it."""
        descriptor, self._descriptor = self._descriptor, None
        return descriptor

    def finish(self) -> None:
        """Signals the end of the messages, upon which the process exits."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_WR)

    def close(self) -> None:
        """Delivers the remaining messages, and closes the socket."""
        while self._events and self._read():
            pass
        self._watch(0)
        self._socket.close()
        if (descriptor := self.take_descriptor()) is not None:
            os.close(descriptor)

    def _on_event(self, events: int) -> None:
        if events & selectors.EVENT_WRITE:
            self._flush()
        if events & selectors.EVENT_READ and self._events:
            self._read()

    def _read(self) -> bool:
        try:
            data, ancillary, _, _ = self._socket.recvmsg(channel.READ_BYTES, _ANCILLARY_BYTES)
            # The descriptor is missing if this process has too many open files.
            if ancillary and len(ancillary[0][2]) == _DESCRIPTOR.size:
                (self._descriptor,) = _DESCRIPTOR.unpack(ancillary[0][2])
        except BlockingIOError:
            return False
        except OSError as error:
            # Linux resets a Unix socket only if its other end is closed with unread data.
            self.undelivered |= isinstance(error, ConnectionResetError) and sys.platform == "linux"
            data = b""
        if not data:
            self._watch(0)
            self._on_close()
        for message in self._decoder.feed(data):
            self._on_message(message)
        return bool(data)

    def _flush(self) -> None:
        if not self._events:
            return
        try:
            del self._output[: self._socket.send(self._output)]
        except BlockingIOError:
            pass
        except OSError:
            self.undelivered |= bool(self._output)
            self._output.clear()
        self._watch(selectors.EVENT_READ | (selectors.EVENT_WRITE if self._output else 0))

    def _watch(self, events: int) -> None:
        if events != self._events:
            if events:
                self._selector.modify(self._socket, events, self._on_event)
            else:
                self._selector.unregister(self._socket)
            self._events = events
