"""The recent output of attempts, and how much of it the leader has. There is no I/O.

See docs/reference/worker-protocol.md.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence
from itertools import islice
from typing import Any

from .channel import Key
from .journal import TAIL_BYTES_MAX, Chunk, boundary

# The protocol's limits for one request.
REQUEST_BYTES_MAX = 256 * 1024
PIECES_MAX = 1024

_BYTES_MAX = 16 * 1024 * 1024

# The tails of ended attempts are retained for a new leader.
_ENDED_SECONDS = 60.0
_ENDED_MAX = 4096


class Tail:
    """The last bytes of one channel."""

    __slots__ = ("data", "is_log", "is_wanted", "key", "next", "start")

    def __init__(self, key: Key, is_log: bool) -> None:
        self.key = key
        self.is_log = is_log
        self.data = bytearray()
        self.start = 0
        """The offset of `data` in the channel."""
        self.next = 0
        """The offset from which the leader expects more."""
        self.is_wanted = True
        """False if the bytes are only counted."""

    @property
    def size(self) -> int:
        return self.start + len(self.data)

    def unsent(self) -> int:
        return self.size - max(self.next, self.start)

    def piece(self, bytes_max: int) -> tuple[dict[str, Any], int]:
        """Returns the next piece, and the size of its text. The last character can cross `bytes_max`."""
        first = boundary(self.data, max(self.next - self.start, 0))
        data = self.data[first : boundary(self.data, first + bytes_max)]
        piece = {
            "attempt": {"task": self.key[0], "number": self.key[1]},
            "channel": "log" if self.is_log else "stream",
            "offset": self.start + first,
            "text": data.decode(),
        }
        if self.start and not first:
            piece["oldest"] = True
        return piece, len(data)


class Tails:
    def __init__(self) -> None:
        self._attempts: dict[Key, dict[bool, Tail]] = {}
        # The time at which each ended attempt is forgotten.
        self._ended: OrderedDict[Key, float] = OrderedDict()
        # The tails that need a piece, in the order of their turns.
        self._due: dict[Tail, None] = {}
        self._sent: list[Tail] = []
        self._bytes = 0

    def __bool__(self) -> bool:
        return bool(self._attempts)

    @property
    def is_due(self) -> bool:
        return bool(self._due)

    def start(self, key: Key) -> None:
        """Forgets the attempt of an earlier task with the same ID."""
        if key in self._ended:
            self._forget(key)

    def append(self, chunk: Chunk) -> None:
        """Adds output of a running attempt."""
        key, is_log, skipped, data = chunk
        if not data:
            return
        channels = self._attempts.setdefault(key, {})
        if (tail := channels.get(is_log)) is None:
            tail = channels[is_log] = Tail(key, is_log)
        if skipped:
            self._trim(tail, 0)
            tail.start += skipped
        if not tail.is_wanted:
            tail.start += len(data)
            return
        tail.data += data
        self._bytes += len(data)
        self._due[tail] = None
        if len(tail.data) > TAIL_BYTES_MAX:
            self._trim(tail, TAIL_BYTES_MAX)
        if self._bytes > _BYTES_MAX:
            self._evict()

    def end(self, key: Key, now: float) -> bytes:
        """Records the end of an attempt, and returns the JSON member with its sizes, if it has written."""
        if (channels := self._attempts.get(key)) is None:
            return b""
        log_bytes, stream_bytes = (channels[each].size if each in channels else 0 for each in (True, False))
        self._ended[key] = now + _ENDED_SECONDS
        if len(self._ended) > _ENDED_MAX:
            self._forget(next(iter(self._ended)))
        return b',"output":{"log_bytes":%d,"stream_bytes":%d}' % (log_bytes, stream_bytes)

    def expire(self, now: float) -> None:
        while self._ended and now >= next(iter(self._ended.values())):
            self._forget(next(iter(self._ended)))

    def probe_all(self) -> None:
        """Makes a piece of every tail due, so that a new leader reports what it lacks."""
        for channels in self._attempts.values():
            self._due.update((tail, None) for tail in channels.values() if tail.is_wanted)

    def request(self, bytes_max: int) -> tuple[list[dict[str, Any]], int]:
        """Returns the next pieces and their total size. Each gets an equal share, unless it needs less."""
        self._sent = sorted(islice(self._due, min(PIECES_MAX, bytes_max // 256)), key=Tail.unsent)
        pieces, size = [], 0
        for index, tail in enumerate(self._sent):
            del self._due[tail]
            # A character has up to three more bytes.
            piece, count = tail.piece((bytes_max - size) // (len(self._sent) - index) - 3)
            pieces.append(piece)
            size += count
        return pieces, size

    def accept(self, offsets: Sequence[int | None]) -> None:
        """Applies the response to the latest request. Raises `ValueError` if it has another length."""
        for tail, offset in zip(self._sent, offsets, strict=True):
            if offset is None:
                self._discard(tail)
                continue
            tail.next = min(offset, tail.size)
            if tail.is_wanted and tail.next < tail.size:
                self._due[tail] = None
        self._sent = []

    def failed(self) -> None:
        """Records that the latest request has no usable response."""
        self._due.update((tail, None) for tail in self._sent if tail.is_wanted)
        self._sent = []

    def _evict(self) -> None:
        """Forgets ended attempts that the leader has received, and then shortens the largest tails."""
        # An eviction visits all tails, so it frees more than one write needs.
        goal = _BYTES_MAX - _BYTES_MAX // 16
        for key in list(self._ended):
            if self._bytes <= goal:
                return
            if not any(tail.unsent() for tail in self._attempts[key].values()):
                self._forget(key)
        tails = [tail for channels in self._attempts.values() for tail in channels.values()]
        bytes_max = max((len(tail.data) for tail in tails), default=0)
        while self._bytes > goal:
            bytes_max = bytes_max * 7 // 8
            for tail in tails:
                if len(tail.data) > bytes_max and self._bytes > goal:
                    self._trim(tail, bytes_max)

    def _forget(self, key: Key) -> None:
        del self._ended[key]
        for tail in self._attempts.pop(key).values():
            self._discard(tail)

    def _discard(self, tail: Tail) -> None:
        self._trim(tail, 0)
        tail.is_wanted = False
        self._due.pop(tail, None)

    def _trim(self, tail: Tail, bytes_max: int) -> None:
        count = boundary(tail.data, len(tail.data) - bytes_max)
        del tail.data[:count]
        tail.start += count
        self._bytes -= count
