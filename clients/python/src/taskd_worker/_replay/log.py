"""Withholds the log records that a workflow function repeats in each replay."""

from __future__ import annotations

import functools
import logging
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from .._log import logger as sdk_logger

# Bounds the records that a replay retains in case it fails.
_WITHHELD_MAX = 100

_Filter = Callable[[logging.Logger, logging.LogRecord], bool]

_admits: ContextVar[_Filter | None] = ContextVar("taskd_worker.log_filter", default=None)


@contextmanager
def once(is_repeating: Callable[[], bool]) -> Iterator[None]:
    """Withholds records while `is_repeating` returns true.

    If the block fails while that is still the case, the last ones are logged after all. A workflow that is
    suspended in old code, as after a faulty deployment, would otherwise have no log.
    """
    withheld: deque[tuple[logging.Logger, logging.LogRecord]] = deque(maxlen=_WITHHELD_MAX)
    is_open = True

    def admits(logger: logging.Logger, record: logging.LogRecord) -> bool:
        # Background work can inherit the filter, and outlast the block.
        if not is_open or logger is sdk_logger() or not is_repeating():
            return True
        withheld.append((logger, record))
        return False

    _install()
    token = _admits.set(admits)
    try:
        yield
    except Exception:
        is_open = False
        if is_repeating():
            for logger, record in withheld:
                logger.handle(record)
        raise
    finally:
        is_open = False
        _admits.reset(token)


@functools.cache
def _install() -> None:
    original = logging.Logger.handle

    @functools.wraps(original)
    def handle(self: logging.Logger, record: logging.LogRecord) -> None:
        admits = _admits.get()
        if admits is None or admits(self, record):
            original(self, record)

    # A filter applies to only one logger or handler, and `dictConfig` can replace it.
    setattr(logging.Logger, original.__name__, handle)
