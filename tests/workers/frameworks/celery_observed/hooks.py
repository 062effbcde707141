"""Passes a tenant from task to task in a header, and records Celery's signals."""

from celery import signals

from .journal import record

# As in many applications, the tenant remains active after its task.
context = {"tenant": None}

REQUEST = "args correlation_id delivery_info eta expires group group_index headers ignore_result kwargs"
REQUEST += " parent_id retries root_id shadow stamps timelimit"


def record_signal(name, id, **fields):
    record(name, id, {**fields, "tenant": context["tenant"]})


@signals.before_task_publish.connect
def attach_tenant(headers, body, routing_key, **_):
    headers.setdefault("tenant", context["tenant"])
    fields = {"task": headers["task"], "retries": headers["retries"], "routing_key": routing_key}
    record_signal("before_task_publish", headers["id"], label=body[1].get("label"), **fields)


@signals.after_task_publish.connect
def published(headers, **_):
    record_signal("after_task_publish", headers["id"], headers=sorted(headers))


@signals.task_received.connect
def received(request, **_):
    record("task_received", request.id, {"task": request.name})


@signals.task_prerun.connect
def activate_tenant(task, task_id, **_):
    context["tenant"] = task.request.get("tenant")
    fields = {name: task.request.get(name) for name in REQUEST.split()}
    record_signal("task_prerun", task_id, task=task.name, **fields)


@signals.task_success.connect
def succeeded(sender, result, **_):
    record_signal("task_success", sender.request.id, result=result)


@signals.task_retry.connect
def retried(request, reason, **_):
    record_signal("task_retry", request.id, reason=str(reason))


@signals.task_failure.connect
def failed(task_id, exception, **_):
    record_signal("task_failure", task_id, type=type(exception).__name__, error=str(exception))


@signals.task_internal_error.connect
def failed_internally(task_id, exception, **_):
    record_signal("task_internal_error", task_id, error=repr(exception))


@signals.task_postrun.connect
def finished(task_id, state, **_):
    record_signal("task_postrun", task_id, state=state)


@signals.task_revoked.connect
def revoked(request, terminated, signum, expired, **_):
    fields = {"terminated": terminated, "signum": signum, "expired": expired}
    record_signal("task_revoked", request.id, header=request.get("tenant"), **fields)


def record_lifecycle(signal, **_):
    record(signal.name, None, {"sent": True})


for name in signals.__all__:
    if name.startswith(("beat_", "celeryd_", "worker_")):
        getattr(signals, name).connect(record_lifecycle)
