"""Stores data that no attempt returns, such as the state of a task that has not been published.

A *record* is the payload of a task that does nothing. It is readable as soon as it is submitted, and the
cluster retains it like a result.
"""

from __future__ import annotations

from collections.abc import Iterable

from celery import states

from .._encoding import json as _json
from .._errors import RequestError
from . import _codec, _slots, _vacancies
from ._cluster import INTERNAL_PRIORITY, Cluster, Json, display_name

# The status of the entry that `AsyncResult.forget` stores.
FORGOTTEN = "FORGOTTEN"

# The statuses that can replace the outcome of a task.
FINAL = {*states.READY_STATES, FORGOTTEN}


def state_key(celery_id: str) -> str:
    return f"state of {celery_id}"


def append(cluster: Cluster, key: str, value: Json, **options: object) -> None:
    """Replaces the value of `key`. Raises `EncodeError` if it is too large."""
    task = {**_task(cluster, key, _codec.limited(value, f"the {key}")), **options}
    for vacancy in _vacancies.search(cluster, key):
        if vacancy.take(task):
            return


def append_all(cluster: Cluster, keys: Iterable[str], value: Json, **options: object) -> None:
    """Like `append`, but the keys that have no value yet share their requests."""
    found = _slots.scan(cluster, dict.fromkeys(keys, 0))
    tasks = {
        _slots.task_id(cluster, key): {**_task(cluster, key, _codec.dumps(value)), **options}
        for key in found
        if not found[key]
    }
    is_new = cluster.submit_all(tasks) if tasks else {}
    for key in found:
        if not is_new.get(_slots.task_id(cluster, key)):
            append(cluster, key, value, **options)


def append_state(cluster: Cluster, celery_id: str, entry: Json) -> None:
    """Stores a state with `next_slot`, the number from which the ID's messages are newer."""
    key = state_key(celery_id)
    for vacancy in _vacancies.search(cluster, key, celery_id):
        value = {**entry, "next_slot": _slots.end(vacancy.related)}
        previous = read(cluster, vacancy.last) if vacancy.last and vacancy.related else None
        if not previous or previous["next_slot"] != value["next_slot"]:
            previous = {"status": states.PENDING}
        # Later states must not reveal the outcome again.
        value["forgotten_at"] = entry["at"] if entry["status"] == FORGOTTEN else previous.get("forgotten_at")
        task = _task(cluster, key, _codec.limited(value, f"the {key}"))
        if vacancy.related and (entry["status"] in FINAL or value["forgotten_at"]):
            # A running task can have shared its outcome.
            slot = vacancy.related[-1]
            succeeds = slot.has_succeeded if slot.outcome else previous["status"] == states.SUCCESS
            is_stored = _take_as_dependent(vacancy, task, {slot.id: "failure" if succeeds else "success"})
        else:
            is_stored = vacancy._replace(related=[]).take(task)
        if is_stored:
            return


def read(cluster: Cluster, slot: _slots.Slot) -> Json | None:
    """Returns the value in a slot, or None if it has been purged or is only a link."""
    payload = cluster.payload_of(cluster.view(slot.id))
    value: Json | None = _json.loads(payload) if payload else None
    return value


def mark(cluster: Cluster, key: str) -> None:
    """Stores a record without a value. It counts for as long as the cluster retains the IDs of tasks."""
    cluster.submit(_slots.task_id(cluster, key), _task(cluster, key, "{}"))


def is_any_marked(cluster: Cluster, keys: Iterable[str]) -> bool:
    return _slots.is_any_used(cluster, [_slots.task_id(cluster, key) for key in keys])


def _take_as_dependent(vacancy: _vacancies.Vacancy, task: Json, after: Json) -> bool:
    """Submits a record that `after` cancels, so that it is retained as long as that dependency."""
    try:
        return vacancy.take({**task, "after": after})
    except RequestError as error:
        # The ID has just expired, or is that of a row of the outbox.
        if error.status != 400:
            raise
    return vacancy.take(task)


def _task(cluster: Cluster, key: str, payload: str) -> Json:
    name = display_name(key)
    return {"kind": cluster.record_kind, "name": name, "priority": INTERNAL_PRIORITY, "payload": payload}
