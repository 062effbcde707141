"""Interrupts a worker's publications after the cluster has accepted their tasks."""

import os
from pathlib import Path

from taskd_worker import RequestError
from taskd_worker.celery._cluster import Cluster

from .celery_shop import record

submit = Cluster.submit


def interrupt_pins(cluster, id, task, connection=None):
    if task.get("name", "").startswith("pin for"):
        if Path("crash").exists() and cluster.has_published:
            os._exit(1)
        if Path("full").exists():
            record("rejected")
            raise RequestError("the task log is full", 429)
    return submit(cluster, id, task, connection)


def reject_batch(cluster, tasks):
    cluster.has_published = any(task["kind"] != cluster.record_kind for task in tasks.values())
    return {}


Cluster.has_published = False
Cluster.submit, Cluster.submit_all = interrupt_pins, reject_batch
