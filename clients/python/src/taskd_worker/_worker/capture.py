"""Sends the log records of attempts to the supervisor, where they survive a crash of the handler process."""

from __future__ import annotations

import logging
from collections.abc import Callable

from . import offloading
from .channel import TEXT_BYTES_MAX
from .logs import log
from .work import current

_FORMATTER = logging.Formatter("%(asctime)s %(levelname)s %(name)s: %(message)s")


def install(send: Callable[..., None]) -> None:
    def call_handlers(
        original: Callable[..., None], logger: logging.Logger, record: logging.LogRecord
    ) -> None:
        # The application's handlers come first, because their filters may redact the record.
        original(logger, record)
        if logger is not log and (work := current()):
            try:
                line = _FORMATTER.format(record) + "\n"
            except Exception:  # noqa: BLE001 - logging never raises for a malformed record
                return
            send("log", work.key, line[-TEXT_BYTES_MAX:].encode(errors="backslashreplace"))

    # A handler would be removed by `dictConfig`, and would miss loggers that do not propagate.
    offloading.wrap(logging.Logger, "callHandlers", call_handlers)
