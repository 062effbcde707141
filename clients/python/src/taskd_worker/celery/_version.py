"""Rejects untested releases of Celery, because the worker uses its internals."""

import celery
from celery.exceptions import ImproperlyConfigured

SUPPORTED = ("5.6", "5.7")

if ".".join(celery.__version__.split(".")[:2]) not in SUPPORTED:
    raise ImproperlyConfigured(
        f"this version of taskd-worker supports Celery {' and '.join(SUPPORTED)}, but Celery "
        f"{celery.__version__} is installed: run `pip install 'taskd-worker[celery]'`"
    )
