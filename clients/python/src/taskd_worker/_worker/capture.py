"""Observes the log records and the output of attempts.

Both are sent to the supervisor, where they survive a crash of the handler process. The output of a workflow
function is also treated like its log records, which a replay withholds.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import BinaryIO

from .._client.transport import replaying
from . import offloading, streams
from .logs import log
from .work import Work, current

_FORMATTER = logging.Formatter("%(asctime)s %(levelname)s %(name)s: %(message)s")

_COLORS = re.compile(rb"\x1b\[[0-9;]*m")

# True while the handlers of a log record run. Whatever they write to a stream is a copy of that record.
_is_logging = ContextVar("taskd_worker.is_logging", default=False)


class _ReplayedOutput(logging.Logger):
    """Passes output through `Logger.handle`, where a replay withholds records. A message is a function."""

    def callHandlers(self, record: logging.LogRecord) -> None:
        if callable(record.msg):
            record.msg()


_replayed_output = _ReplayedOutput("taskd_worker.output")


def install(send: Callable[[Work, BinaryIO | None, bytes], None] | None, *, with_output: bool) -> None:
    """Starts observing the log records, and optionally the output. Without `send`, nothing is stored.

    `send` receives the attempt, the stream or None for a log record, and the data.
    """

    def call_handlers(
        original: Callable[..., None], logger: logging.Logger, record: logging.LogRecord
    ) -> None:
        # The application's handlers come first, because their filters may redact the record.
        token = _is_logging.set(True)
        try:
            original(logger, record)
        finally:
            _is_logging.reset(token)
        if send and logger is not log and (work := current()):
            try:
                line = _FORMATTER.format(record) + "\n"
            except Exception:  # noqa: BLE001 - logging never raises for a malformed record
                return
            send(work, None, line.encode(errors="backslashreplace"))

    def write(buffer: BinaryIO, data: bytes) -> None:
        buffer.write(data)
        if send and data and (work := current()):
            send(work, buffer, _COLORS.sub(b"", data))

    def write_replayed(buffer: BinaryIO, data: bytes) -> None:
        write(buffer, data)
        # If the data was withheld, its stream will not flush it.
        if b"\n" in data:
            buffer.flush()

    def on_output(buffer: BinaryIO, data: bytes) -> None:
        if _is_logging.get():
            buffer.write(data)
        elif replaying.get():
            message = partial(write_replayed, buffer, data)
            _replayed_output.handle(logging.LogRecord("", logging.INFO, "", 0, message, None, None))
        else:
            write(buffer, data)

    # A handler would be removed by `dictConfig`, and would miss loggers that do not propagate.
    offloading.wrap(logging.Logger, "callHandlers", call_handlers)
    if with_output:
        streams.observe(on_output)
