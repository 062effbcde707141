"""Adds to `celery_shop` what established applications have: a tenant, bootsteps and monitoring."""

import billiard
import click
from celery import Celery, Task, beat, bootsteps, signals

from .celery_shop import app, record, wait_for

second = Celery("second", broker="redis://broker.invalid", set_as_current=False)
current = {}


@signals.before_task_publish.connect
def attach(sender, headers, **_):
    headers.update(tenant=current.get("tenant"), region=current.get("region"), message=headers["id"])
    if "account" in current:
        headers["account"] = current["account"]


@signals.task_prerun.connect
def activate(task, **_):
    current["tenant"] = app.tasks[task.name].request.get("tenant")
    # Nothing resets an account.
    if account := app.tasks[task.name].request.get("account"):
        current["account"] = account


@signals.task_revoked.connect
def note_revocation(**_):
    record(f"revoked as {current.get('tenant')}")


class Regional(Task):
    """Only this class activates a region, and nothing resets it."""

    def before_start(self, *_):
        current["region"] = self.request.get("region")


@app.task(name="shop.headers", bind=True, base=Regional)
def report_headers(self, *names):
    return [self.request.get(name) for name in names]


@app.task(name="shop.note_tenant", bind=True)
def note_tenant(self, event):
    record(f"{event} {[self.request.get(name) for name in ('tenant', 'region', 'monitor')]}")


@app.task(name="shop.alert_operators")
def alert_operators(request, error, traceback):
    current.update(tenant="operators", region="hq")
    note_tenant.delay("alerted")


@app.task(name="shop.slow_errback")
def slow_errback(request, error, traceback):
    record("slow errback")
    wait_for("errback")


@signals.worker_process_init.connect
def note_index(**_):
    record(f"index {billiard.current_process().index}")


class Probe(bootsteps.StartStopStep):
    requires = ("celery.worker.components:Timer",)

    def __init__(self, worker, interval, **_):
        self.interval = interval

    def start(self, worker):
        worker.timer.call_repeatedly(self.interval, record, (f"probe {worker.hostname}",), priority=10)

    def stop(self, worker):
        record("probe stopped")


class Listener(bootsteps.ConsumerStep):
    pass


app.user_options["worker"].add(click.Option(["--interval"], default=0.1))
app.steps["worker"].add(Probe)
app.steps["consumer"].add(Listener)
apply_entry = beat.Scheduler.apply_entry


def monitored(scheduler, entry, **options):
    entry.options.setdefault("headers", {})["monitor"] = entry.name
    apply_entry(scheduler, entry, **options)


beat.Scheduler.apply_entry = monitored
