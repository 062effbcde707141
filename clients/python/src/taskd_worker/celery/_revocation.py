"""Revokes tasks, whether they are waiting, running or not yet published."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from celery import states
from celery.utils.functional import maybe_list

from .. import _json
from .._errors import RequestError
from . import _codec, _records, _slots
from ._cluster import INTERNAL_PRIORITY, Cluster, Json, display_name, now_ms
from ._message import Message

# Celery's workers also discard messages with a revoked ID for three hours.
_REVOKED_MS = 3 * 3_600_000

# A tombstone only has to wait until it is cancelled.
_TOMBSTONE_DELAY = "1h"


def revoke(cluster: Cluster, celery_id: str, terminate: bool) -> None:
    while True:
        slot = _slots.last(cluster, celery_id)
        if slot and slot.outcome is None:
            _cancel(cluster, celery_id, slot.id, terminate)
            return
        if slot and slot.outcome and not _may_continue(slot.outcome):
            if slot.outcome["state"] == "cancelled":
                _records.mark(cluster, _cancellation_key(slot.id))
            return
        # A cancelled task in the next slot makes the publisher discard the message.
        number = slot.number + 1 if slot else 0
        name = display_name(_revocation_key(celery_id))
        tombstone = {"kind": cluster.record_kind, "name": name, "delay": _TOMBSTONE_DELAY}
        if id := _slots.submit(cluster, celery_id, number, tombstone):
            cluster.request("POST", f"/v1/tasks/{id}/cancel", {})
            return
        if _slots.last(cluster, celery_id) == slot:
            # The slot is taken, but invisible while the archive is unavailable.
            _cancel(cluster, celery_id, _slots.task_id(cluster, celery_id, number), terminate)
            return


def revoke_stamps(cluster: Cluster, stamps: Mapping[str, Any]) -> None:
    for key in _stamp_keys(stamps):
        _records.mark(cluster, key)


def is_revoked(cluster: Cluster, message: Message) -> bool:
    """Checks the revocations that cannot cancel a task. It sends no request for an ordinary message."""
    keys = _stamp_keys(message.headers.get("stamps") or {})
    if message.retries:
        keys.append(_revocation_key(message.id))
    return bool(keys) and _records.is_any_marked(cluster, keys)


def blocks_publication(cluster: Cluster, id: str, view: Json) -> bool:
    """Returns true if the task was recently revoked. Any other cancellation leaves its ID usable."""
    if view["state"] != "cancelled" or now_ms() - view.get("finished_ms", 0) >= _REVOKED_MS:
        return False
    is_tombstone = view.get("spec", {}).get("kind") == cluster.record_kind
    return is_tombstone or _records.is_any_marked(cluster, [_announcement_key(id), _cancellation_key(id)])


def announce(cluster: Cluster, id: str, message: Message, terminated: bool = False) -> None:
    """Makes a worker send `task_revoked` and update the result backend when the task `id` is cancelled."""
    task = {
        "kind": cluster.callback_kind,
        "name": display_name(f"revoked {message.task}"),
        "label": cluster.label(message.queue),
        "priority": INTERNAL_PRIORITY,
        "after": {id: "always"},
        "payload": _codec.dumps({**message.encode(), "terminated": terminated}),
    }
    cluster.submit(_slots.task_id(cluster, _announcement_key(id)), task)


def _cancel(cluster: Cluster, celery_id: str, id: str, terminate: bool) -> None:
    view = cluster.view(id)
    if view is None:
        raise RequestError(f"cannot revoke task {celery_id}: it belongs to another owner", 403)
    is_running = view["state"] == "running"
    if is_running and not terminate:
        _records.mark(cluster, _revocation_key(celery_id))
        return
    if view["state"] == "cancelling":
        _records.mark(cluster, _cancellation_key(id))
        return
    try:
        cluster.request("POST", f"/v1/tasks/{id}/cancel", {})
    except RequestError as error:
        if error.status != 409:
            raise
        return
    # A row of the outbox has no payload, and neither has a tombstone.
    if payload := view.get("spec", {}).get("payload"):
        announce(cluster, id, Message.decode(payload), is_running)
    else:
        _records.mark(cluster, _cancellation_key(id))


def _may_continue(outcome: Json) -> bool:
    """Returns true if a finished task may have replaced itself with one that is not yet published."""
    status = _json.loads(outcome.get("result") or "{}").get("status")
    return outcome["state"] == "succeeded" and status not in states.READY_STATES


def _revocation_key(celery_id: str) -> str:
    return f"revocation of {celery_id}"


def _announcement_key(id: str) -> str:
    return f"announcement of {id}"


def _cancellation_key(id: str) -> str:
    """Marks a cancelled task as revoked if it has no announcement."""
    return f"cancellation of {id}"


def _stamp_keys(stamps: Mapping[str, Any]) -> list[str]:
    return [f"revocation of {name}={value}" for name in stamps for value in maybe_list(stamps[name]) or ()]
