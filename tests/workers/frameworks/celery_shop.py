"""A Celery application. Its tasks append their events to the file `events` in the working directory."""

import contextlib
import json
import os
import signal
import sqlite3
import time
from pathlib import Path

from celery import Celery, Task, signals
from celery.exceptions import SoftTimeLimitExceeded
from celery.schedules import crontab
from celery.worker.request import Request

app = Celery("shop")
app.conf.update(
    broker_transport="taskd_worker.celery:Transport",
    result_backend="taskd_worker.celery:Backend",
    broker_transport_options={"name": "shop", "priorities": "redis"},
    task_routes={"shop.mail": "mail"},
    timezone="Europe/Berlin",
)
app.conf.update(json.loads(os.environ.get("SHOP_SETTINGS", "{}")))
if database := os.environ.get("SHOP_DATABASE"):
    app.conf.broker_transport_options["outbox"] = lambda: sqlite3.connect(database)
if "SHOP_BEAT" in os.environ:
    app.conf.beat_schedule = {
        "Every second": {"task": "shop.note", "schedule": 1, "args": ["tick"]},
        "weekdays": {"task": "shop.note", "schedule": crontab("*/30", 7, "mon-fri"), "args": ["morning"]},
    }


def record(event):
    with open("events", "a") as file:
        file.write(f"{event}\n")


def wait_for(gate):
    while not Path(gate).exists():
        time.sleep(0.02)


class OutOfStock(Exception):
    pass


class AuditedRequest(Request):
    def on_timeout(self, soft, timeout):
        super().on_timeout(soft, timeout)
        record(f"timeout {self.id} soft={soft}")


class Audited(Task):
    Request = AuditedRequest

    def on_retry(self, exc, task_id, args, kwargs, einfo):
        record(f"on_retry {task_id}")


@signals.task_failure.connect
def on_failure(task_id, exception, **_):
    record(f"task_failure {task_id} {type(exception).__name__}")


@signals.task_revoked.connect
def on_revoked(request, terminated, expired, signum, **_):
    record(f"signal {request.id} {int(signum or 0)}")
    record(f"task_revoked {request.id} terminated={terminated} expired={expired}")


for name in (
    "worker_init",
    "worker_ready",
    "worker_process_init",
    "worker_process_shutdown",
    "worker_shutdown",
):
    getattr(signals, name).connect(lambda name=name, **_: record(name), weak=False)


@app.task(name="shop.add")
def add(x, y):
    return x + y


@app.task(name="shop.echo")
def echo(value):
    return value


@app.task(name="shop.publish")
def publish(value, id):
    echo.apply_async([value], task_id=id)


@app.task(name="shop.note", ignore_result=True)
def note(event):
    record(event)
    return event


@app.task(name="shop.mail")
def mail():
    return "sent"


@app.task(name="shop.pid")
def pid():
    return os.getpid()


@app.task(name="shop.fill")
def fill(size):
    return "x" * size


@app.task(name="shop.fail")
def fail(*args):
    raise OutOfStock(*args)


@app.task(name="shop.errback")
def errback(request, exc, traceback):
    record(f"errback {request.id} {type(exc).__name__}")


@app.task(name="shop.flaky", bind=True, base=Audited, autoretry_for=(OutOfStock,), max_retries=2)
def flaky(self, failures, countdown=0):
    if self.request.retries < failures:
        self.default_retry_delay = countdown
        raise OutOfStock(self.request.retries)
    return self.request.retries


@app.task(name="shop.count_down", bind=True, max_retries=float("inf"))
def count_down(self, number):
    if number:
        raise self.retry((number - 1,), countdown=0)
    return self.request.retries


@app.task(name="shop.extend_and_retry", bind=True)
def extend_and_retry(self):
    if not self.request.retries:
        self.add_to_chord(echo.s("added"))
        raise self.retry(countdown=0)
    return "retried"


@app.task(name="shop.hold", bind=True, base=Audited)
def hold(self, gate, meta=None):
    record(f"start {gate}")
    if meta:
        self.update_state(state="STARTED")
        wait_for(f"{gate}-started")
        self.update_state(state="PROGRESS", meta=meta)
    wait_for(gate)
    return gate


class DeferredSoftLimit(Request):
    """Keeps the soft limit from interrupting a slow process before its task has started."""

    def on_accepted(self, *args):
        super().on_accepted(*args)
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGVTALRM])


@app.task(name="shop.catch_soft_limit", soft_time_limit=0.1, Request=DeferredSoftLimit)
def catch_soft_limit():
    try:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGVTALRM])
        wait_for("never")
    except SoftTimeLimitExceeded:
        return "soft"


@app.task(name="shop.catch_all", time_limit=0.3)
def catch_all():
    with contextlib.suppress(BaseException):
        wait_for("never")


@app.task(name="shop.hold_late", acks_late=True)
def hold_late(gate):
    record(f"start {gate}")
    wait_for(gate)
    return gate


@app.task(name="shop.poll", bind=True)
def poll(self, gate, then="retry"):
    record(f"start {gate}")
    wait_for(gate)
    if then == "replace":
        return self.replace(poll.s(gate))
    raise self.retry((gate, "retry"), countdown=0)


@app.task(name="shop.fail_slowly", on_failure=lambda self, exc, id, args, *_: wait_for(args[0]))
def fail_slowly(gate):
    raise OutOfStock(gate)


@app.task(name="shop.terminate_self", bind=True)
def terminate_self(self, other_id):
    request = app.backend._cluster.request

    def until_interrupted(method, path, *rest):
        response = request(method, path, *rest)
        wait_for("never" if path.endswith(f"{self.request.id.replace('-', '')}/cancel") else ".")
        return response

    app.backend._cluster.request = until_interrupted
    app.control.revoke([self.request.id, other_id], terminate=True)


@app.task(name="shop.read_state")
def read_state(id):
    record(f"state {id} {app.AsyncResult(id).state}")


def crash_once(tag):
    record(f"start {tag}")
    if not Path(tag).exists():
        Path(tag).touch()
        os.kill(os.getpid(), signal.SIGKILL)
    return tag


crash = app.task(name="shop.crash")(crash_once)
crash_late = app.task(name="shop.crash_late", acks_late=True)(crash_once)


@app.task(name="shop.crash_after_publishing", acks_late=True)
def crash_after_publishing(tag, child_id, gate="."):
    note.apply_async([f"child {tag}"], task_id=child_id)
    wait_for(gate)
    return crash_once(tag)


@app.task(name="shop.limited", rate_limit="120/m", taskd_options={"lock": "shop.account/{account}"})
def limited(account, amount=1):
    return account
