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
    number = _slots.end(cluster, key)
    while not _slots.submit(cluster, key, number, task):
        number += 1


def read(cluster: Cluster, slot: _slots.Slot) -> Json | None:
    """Returns the value in a slot, or None if it has been purged or is only a link."""
    payload = (cluster.view(slot.id) or {}).get("spec", {}).get("payload")
    value: Json | None = _json.loads(payload) if payload else None
    return value


def mark(cluster: Cluster, key: str) -> None:
    """Stores a record without a value. It counts for as long as the cluster retains the IDs of tasks."""
    cluster.submit(_slots.task_id(cluster, key), _task(cluster, key, "{}"))


def is_any_marked(cluster: Cluster, keys: Iterable[str]) -> bool:
    return _slots.is_any_used(cluster, [_slots.task_id(cluster, key) for key in keys])


def _task(cluster: Cluster, key: str, payload: str) -> Json:
    name = display_name(key)
    return {"kind": cluster.record_kind, "name": name, "priority": INTERNAL_PRIORITY, "payload": payload}
