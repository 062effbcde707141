"""Standard streams whose output can be observed, such as that of `print`, loguru and structlog.

Libraries retain the stream that they find on import. The streams are therefore replaced before the import of
the application, although only the application determines whether they are observed.
"""

from __future__ import annotations

import io
import sys
from collections.abc import Callable
from typing import Any, BinaryIO

# Receives the real buffer and the data in the context of the writer, and is responsible for writing them.
Observer = Callable[[BinaryIO, bytes], None]


class _Buffer(io.BufferedIOBase):
    """Forwards to the buffer of a real stream, which therefore keeps its order with other users."""

    def __init__(self, target: Any) -> None:
        self.observer: Observer | None = None
        self._target = target

    def __getattr__(self, name: str) -> Any:
        return getattr(self._target, name)

    def write(self, data: Any) -> int:
        if self.observer is None:
            self._target.write(data)
        else:
            self.observer(self._target, bytes(memoryview(data)))
        return memoryview(data).nbytes

    def flush(self) -> None:
        self._target.flush()

    def fileno(self) -> int:
        return int(self._target.fileno())

    def isatty(self) -> bool:
        return bool(self._target.isatty())

    def writable(self) -> bool:
        return True


_buffers: list[_Buffer] = []

# If the application wraps a buffer in a stream of its own, collecting the old stream would close that buffer.
_streams: list[io.TextIOWrapper] = []


def install() -> None:
    for name in ("stdout", "stderr"):
        original = getattr(sys, name)
        if not isinstance(original, io.TextIOWrapper):
            continue
        original.reconfigure(line_buffering=True)
        buffer: Any = _Buffer(original.buffer)
        # Pending text would reach the buffer in the context of whichever attempt writes next.
        stream = io.TextIOWrapper(
            buffer, original.encoding, original.errors, line_buffering=True, write_through=True
        )
        stream.mode = "w"  # type: ignore[misc, unused-ignore]
        _buffers.append(buffer)
        _streams.extend([original, stream])
        setattr(sys, name, stream)


def observe(observer: Observer) -> None:
    for buffer in _buffers:
        buffer.observer = observer
