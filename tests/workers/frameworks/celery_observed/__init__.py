"""An application that records what its hooks and monitoring integrations see, on Redis or on taskd.

Every call has the keyword argument `label`, which identifies it on both systems.
"""

import os
import signal
import time
from datetime import datetime, timedelta, timezone

from celery import Celery
from celery.exceptions import Ignore
from celery.schedules import crontab

from . import hooks, monitoring

app = Celery("observed")
if url := os.environ.get("OBSERVED_REDIS"):
    app.conf.update(broker_url=url, result_backend=url)
else:
    app.conf.broker_transport = "taskd_worker.celery:Transport"
    app.conf.result_backend = "taskd_worker.celery:Backend"

monitoring.enable_sentry()
if os.environ.get("OBSERVED_OPENTELEMETRY"):
    monitoring.enable_opentelemetry()


def entry(label, task, schedule, **options):
    """Returns an entry that is due when `celery beat` starts."""
    call = {"task": task, "kwargs": {"label": f"beat-{label}"}, "options": options}
    return {**call, "schedule": schedule, "last_run_at": datetime(2020, 1, 1, tzinfo=timezone.utc)}


if os.environ.get("OBSERVED_BEAT"):
    leap_day = crontab(minute=0, hour=0, day_of_month=29, month_of_year=2)
    app.conf.beat_schedule = {
        "frequent": entry("frequent", "add", 1),
        "crontab": entry("crontab", "remove", leap_day),
        "interval": entry("interval", "spawn", timedelta(days=365), headers={"tenant": "operator"}),
        "failing": entry("failing", "fail", leap_day, expires=3600),
        "retrying": entry("retrying", "retry", leap_day),
    }


@app.task(name="wait")
def wait(label):
    while not os.path.exists("open"):
        time.sleep(0.05)


@app.task(name="add")
def add(*_, label):
    return label


@app.task(name="remove", acks_late=True)
def remove(*_, label):
    return label


@app.task(name="spawn")
def spawn(*_, label):
    add.delay(label=f"{label}.child")
    return label


@app.task(name="replace", bind=True)
def replace(self, *_, label):
    return self.replace(remove.si(label=label))


@app.task(name="fail")
def fail(*_, label):
    raise ValueError(label)


@app.task(name="ignore")
def ignore(*_, label):
    raise Ignore


@app.task(name="retry", bind=True)
def retry(self, *_, label):
    if self.request.retries < 2:
        raise self.retry(exc=KeyError(label), countdown=0)
    return label


@app.task(name="amend", bind=True)
def amend(self, *_, label, is_amended=False):
    if not is_amended:
        raise self.retry(kwargs={"label": label, "is_amended": True}, countdown=0)
    return label


@app.task(name="exhaust", autoretry_for=[ValueError], max_retries=1, default_retry_delay=0.1)
def exhaust(*_, label):
    raise ValueError(label)


@app.task(name="overrun", soft_time_limit=1)
def overrun(*_, label):
    time.sleep(600)


@app.task(name="hang", time_limit=2)
def hang(*_, label):
    monitoring.flush()
    time.sleep(600)


@app.task(name="terminate", bind=True)
def terminate(self, *_, label):
    monitoring.flush()
    app.control.revoke(self.request.id, terminate=True)
    time.sleep(600)


@app.task(name="crash")
def crash(*_, label):
    monitoring.flush()
    os.kill(os.getpid(), signal.SIGKILL)


@app.task(name="inline_errback")
def inline_errback(request, error, _traceback, label):
    hooks.record_signal("errback", request.id, label=label, error=repr(error))


@app.task(name="queued_errback", bind=True)
def queued_errback(_self, *_, label):
    """Celery publishes a bound errback instead of calling it."""
