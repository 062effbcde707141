"""The logger for messages about tasks."""

import functools
import logging

_logger = logging.getLogger("taskd_worker")


def logger() -> logging.Logger:
    # By default, `dictConfig` and `fileConfig` disable all existing loggers, and they can run at any time.
    _logger.disabled = False
    return _logger


@functools.lru_cache(maxsize=1024)
def warn_once(message: str) -> None:
    """Logs a problem that would otherwise be repeated for every task."""
    logger().warning("%s", message)
