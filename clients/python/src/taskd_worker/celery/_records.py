"""Stores data that no attempt returns, such as the state of a task that has not been published.

A *record* is the payload of a task that does nothing. It is readable as soon as it is submitted, and the
cluster retains it like a result.
"""

from __future__ import annotations

from collections.abc import Iterable

from .. import _json
from . import _codec, _slots
from ._cluster import INTERNAL_PRIORITY, Cluster, Json, display_name


def state_key(celery_id: str) -> str:
    return f"state of {celery_id}"


def append(cluster: Cluster, key: str, value: Json) -> None:
    """Replaces the value of `key`. Raises `EncodeError` if it is too large."""
    task = _task(cluster, key, _codec.limited(value, f"the {key}"))
    last = _slots.last(cluster, key)
    number = last.number + 1 if last else 0
    while not cluster.submit(_slots.task_id(cluster, key, number), task):
        number += 1


def read(cluster: Cluster, slot: _slots.Slot) -> Json | None:
    """Returns the value in a slot, or None if it has been purged."""
    view = cluster.view(slot.id)
    value: Json | None = _json.loads(view["spec"]["payload"]) if view else None
    return value


def mark(cluster: Cluster, key: str) -> None:
    """Stores a record without a value. It counts for as long as the cluster retains the IDs of tasks."""
    cluster.submit(_slots.task_id(cluster, key), _task(cluster, key, "{}"))


def is_any_marked(cluster: Cluster, keys: Iterable[str]) -> bool:
    return any(_slots.scan(cluster, dict.fromkeys(keys, 0)).values())


def _task(cluster: Cluster, key: str, payload: str) -> Json:
    name = display_name(key)
    return {"kind": cluster.record_kind, "name": name, "priority": INTERNAL_PRIORITY, "payload": payload}
