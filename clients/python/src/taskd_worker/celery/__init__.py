"""Runs Celery applications on taskd: the values of `CELERY_LOADER`, `broker_transport` and `result_backend`.

Celery stays in the process. This package replaces the broker, the result store, beat and `celery worker`.
"""

from . import _version  # noqa: F401 - the check must precede the imports of Celery's internals
from ._backend import Backend
from ._loader import Loader
from ._transport import Transport

__all__ = ["Backend", "Loader", "Transport"]
