"""Logging for the supervisor, which must not block if nothing reads its standard error."""

import logging
import os
import queue
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

FORMAT = "%(asctime)s %(levelname)s %(name)s[%(process)d]: %(message)s"

# Further lines are dropped while standard error is blocked.
_LINES_MAX = 1000

_FLUSH_SECONDS_MAX = 1.0

log = logging.getLogger("taskd_worker")


class _Handler(logging.Handler):
    def __init__(self) -> None:
        super().__init__()
        self.lines: queue.Queue[bytes] = queue.Queue(_LINES_MAX)

    def emit(self, record: logging.LogRecord) -> None:
        with suppress(queue.Full):
            self.lines.put_nowait(f"{self.format(record)}\n".encode(errors="backslashreplace"))

    def write_lines(self) -> None:
        while line := self.lines.get():
            with suppress(OSError):
                while line:
                    line = line[os.write(2, line) :]


@contextmanager
def in_background(level: str) -> Iterator[None]:
    handler = _Handler()
    handler.setFormatter(logging.Formatter(FORMAT))
    log.addHandler(handler)
    log.setLevel(level)
    writer = threading.Thread(target=handler.write_lines, name="log", daemon=True)
    writer.start()
    try:
        yield
    finally:
        log.removeHandler(handler)
        with suppress(queue.Full):
            handler.lines.put_nowait(b"")
        writer.join(_FLUSH_SECONDS_MAX)
