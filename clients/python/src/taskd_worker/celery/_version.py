"""Checks the release of Celery, because the package uses its internals."""

import inspect
import pkgutil
import re

import celery
from celery.exceptions import ImproperlyConfigured

from .._log import warn_once

_OLDEST, _NEWEST = "5.4", "5.7"

# Internal functions, with the parameters that the package passes or reads from their frames.
_INTERNALS = {
    "celery._state:_get_active_apps": "",
    "celery._state:_set_task_join_will_block": "blocks",
    "celery.app.task:Task.apply_async": "task_id",
    "celery.app.trace:build_tracer": "name task loader hostname app",
    "celery.app.trace:setup_worker_optimizations": "app hostname",
    "celery.app.trace:trace_task": "task uuid args kwargs request",
    "celery.backends.base:Backend._call_task_errbacks": "request exc traceback",
    "celery.backends.base:Backend._get_result_meta": "result state traceback request",
    "celery.backends.base:Backend.apply_chord": "header_result_args body",
    "celery.bootsteps:Blueprint._finalize_steps": "steps",
    "celery.canvas:_chord.run": "header",
    "celery.fixups.django:DjangoWorkerFixup.on_worker_process_init": "",
    "celery.utils.functional:_regen": "it",
    "celery.worker.request:Request": "message hostname app task on_reject utc",
    "celery.worker.request:Request._announce_revoked": "reason terminated signum expired",
    "celery.worker.request:Request.on_accepted": "pid time_accepted",
    "celery.worker.request:Request.on_failure": "exc_info",
    "celery.worker.request:Request.on_success": "failed__retval__runtime",
    "celery.worker.request:Request.on_timeout": "soft timeout",
}


def check(version: str) -> None:
    if _minor(version) < _minor(_OLDEST):
        raise ImproperlyConfigured(f"taskd-worker requires Celery {_OLDEST} or later, but found {version}")
    if _minor(version) > _minor(_NEWEST):
        tested = f"this version of taskd-worker is tested with Celery {_OLDEST} to {_NEWEST}"
        if changed := [name for name in _INTERNALS if not _is_intact(name)]:
            raise ImproperlyConfigured(f"{tested}, and Celery {version} has changed {', '.join(changed)}")
        warn_once(f"{tested}; Celery {version} has passed only a check of its internal interfaces")


def _minor(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)[:2]]


def _is_intact(name: str) -> bool:
    try:
        parameters = inspect.signature(pkgutil.resolve_name(name)).parameters
    except (AttributeError, ImportError, TypeError):
        return False
    expected = _INTERNALS[name].split()
    return [each for each in parameters if each in expected] == expected


check(celery.__version__)
