"""Makes a worker's requests fail as they do while the task log is nearly full."""

import json
from pathlib import Path

from taskd_worker import Context, RequestError
from taskd_worker.celery._cluster import Cluster

save_checkpoint, submit = Context.save_checkpoint, Cluster.submit


def save_unless_a_retry_grows(context, value):
    if value.get("final") or len(json.dumps(value)) <= 64:
        save_checkpoint(context, value)


def reject_records_and_the_first_echo(cluster, id, task, connection=None):
    is_first_echo = task["kind"].endswith(".echo") and not Path("rejected").exists()
    if is_first_echo:
        Path("rejected").touch()
    if is_first_echo or task["kind"] == cluster.record_kind:
        raise RequestError("the task log is full", 429)
    return submit(cluster, id, task, connection)


Context.save_checkpoint = save_unless_a_retry_grows
Cluster.submit = reject_records_and_the_first_echo
# The tasks of a rejected batch are submitted individually.
Cluster.submit_all = lambda cluster, tasks: {}
