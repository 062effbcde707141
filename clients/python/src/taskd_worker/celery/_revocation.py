"""Revokes tasks, whether they are waiting, running or not yet published.

A revocation applies to the current slot of an ID and to all unfinished ones. For each, it leaves a *marker*:
a task whose ID derives from the slot's. A cancelled task without a marker was cancelled by other means, and
does not affect later messages.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from celery import states
from celery.utils.functional import maybe_list

from .._errors import RequestError
from .._log import warn_once
from . import _delivery, _records, _slots, _vacancies
from ._cluster import INTERNAL_PRIORITY, Cluster, Json, display_name, now_ms
from ._message import Message

WAITING = ("queued", "scheduled", "retrying")

# The name of a task that takes the ID of a revoked row of the outbox.
PLACEHOLDER = "revoked row"

# Celery's workers also discard messages with a revoked ID for three hours.
_REVOKED_MS = 3 * 3_600_000

# The IDs that share requests, and the size of the payloads at which their markers are submitted early.
_BATCH_IDS = 200
_BATCH_CHARACTERS = 512 * 1024


def revoke_all(cluster: Cluster, celery_ids: Sequence[str], terminate: bool) -> None:
    # A task that terminates itself must do so last.
    celery_ids = sorted(celery_ids, key=lambda id: _delivery.of(id) is not None)
    for start in range(0, len(celery_ids), _BATCH_IDS):
        batch = celery_ids[start : start + _BATCH_IDS]
        if cluster.app._outbox:
            # A message in an envelope has no slot yet. The delay keeps the record from being purged.
            _records.append_all(cluster, map(_time_key, batch), {"at": now_ms()}, delay=f"{_REVOKED_MS}ms")
        revoked = _revoke_waiting(cluster, batch)
        for celery_id in batch:
            if celery_id not in revoked:
                _revoke(cluster, celery_id, terminate)


def _revoke_waiting(cluster: Cluster, celery_ids: Sequence[str]) -> set[str]:
    """Revokes the IDs whose only unfinished task is waiting, with one request each, and returns them."""
    cancelled: dict[str, list[str]] = {}
    markers: dict[str, Json] = {}
    try:
        for celery_id, slots in _slots.scan(cluster, dict.fromkeys(celery_ids, 0)).items():
            unfinished = [slot.number for slot in slots if not slot.outcome]
            if len(slots) != _slots.end(slots) or unfinished != [len(slots) - 1]:
                continue
            id = slots[-1].id
            if view := _cancel(cluster, id, "cancel-waiting"):
                if payload := cluster.payload_of(view):
                    markers[_slots.task_id(cluster, _marker_key(id))] = _announcement(cluster, id, payload)
                    cancelled[celery_id] = [slot.id for slot in slots]
                else:
                    # This is a tombstone, or a leader of release 0.5 has omitted a large payload.
                    _revoke_task(cluster, id, False)
            if sum(len(marker["payload"]) for marker in markers.values()) > _BATCH_CHARACTERS:
                _submit_markers(cluster, markers)
    finally:
        _submit_markers(cluster, markers)
    # A publisher can have taken the next slot before the marker existed.
    found = _slots.scan(cluster, dict.fromkeys(cancelled, 0))
    return {key for key, ids in cancelled.items() if [slot.id for slot in found[key]] == ids}


def _submit_markers(cluster: Cluster, markers: dict[str, Json]) -> None:
    accepted = cluster.submit_all(markers) if markers else {}
    for id in markers.keys() - accepted.keys():
        cluster.submit(id, markers[id])
    markers.clear()


def _revoke(cluster: Cluster, celery_id: str, terminate: bool) -> None:
    # In the opposite order, both steps would miss a task that is superseded between them.
    _revoke_current(cluster, celery_id, terminate)
    for id in _slots.unfinished_predecessors(cluster, celery_id):
        _revoke_task(cluster, id, terminate)


@contextmanager
def applying_since(cluster: Cluster, celery_id: str, since_ms: int) -> Iterator[None]:
    """Applies the revocations since the given time to a message that the block publishes."""

    def is_requested() -> bool:
        slot = _slots.last(cluster, _time_key(celery_id))
        record = _records.read(cluster, slot) if slot else None
        return bool(record and record["at"] >= since_ms)

    if is_requested():
        vacancies = _vacancies.search(cluster, celery_id, _records.state_key(celery_id))
        tombstone = _tombstone(cluster, f"tombstone of {celery_id}")
        _revoke_task(cluster, next(each.id for each in vacancies if each.take(tombstone)), False)
    yield
    if is_requested():
        _revoke_current(cluster, celery_id, False)


def _revoke_current(cluster: Cluster, celery_id: str, terminate: bool) -> None:
    revoked = None
    # A retry or a publisher can take the next slot in the meantime.
    while (id := _target(cluster, celery_id)) and id != revoked:
        _revoke_task(cluster, id, terminate)
        revoked = id


def revoke_stamps(cluster: Cluster, stamps: Mapping[str, Any]) -> None:
    for key in _stamp_keys(stamps):
        _records.mark(cluster, key)


def is_revoked(cluster: Cluster, id: str, message: Message, has_retried: bool) -> bool:
    """Checks the revocations that cannot cancel the task. It sends no request for an ordinary message."""
    keys = _stamp_keys(message.headers.get("stamps") or {})
    if has_retried:
        keys.append(_marker_key(id))
    elif message.is_continuation:
        keys.append(_marker_key(_slots.previous(id)))
    if message.predecessor:
        keys.append(_marker_key(message.predecessor["id"]))
    return bool(keys) and _records.is_any_marked(cluster, keys)


def blocks_publication(cluster: Cluster, id: str, view: Json) -> bool:
    """Returns true if a recent revocation has cancelled the task."""
    is_recent = view["state"] == "cancelled" and now_ms() - view.get("finished_ms", 0) < _REVOKED_MS
    return is_recent and _records.is_any_marked(cluster, [_marker_key(id)])


def announce(cluster: Cluster, key: str, id: str, payload: str) -> None:
    """Makes a worker send `task_revoked` and update the result backend if the task `id` ends as cancelled."""
    cluster.submit(_slots.task_id(cluster, key), _announcement(cluster, id, payload))


def _announcement(cluster: Cluster, id: str, payload: str) -> Json:
    message = Message.decode(payload)
    return {
        "kind": cluster.callback_kind,
        "name": display_name(f"revoked {message.task}"),
        "label": cluster.label(message.queue),
        "priority": INTERNAL_PRIORITY,
        "after": {id: "always"},
        "payload": payload,
    }


def _target(cluster: Cluster, celery_id: str) -> str | None:
    """Returns the task to revoke, which is a new tombstone if the message is not published yet."""
    for vacancy in _vacancies.search(cluster, celery_id, _records.state_key(celery_id)):
        slot = vacancy.last
        if slot and slot.outcome is None:
            return slot.id
        if slot and slot.outcome and not _may_continue(cluster, slot.outcome):
            if slot.outcome["state"] == "cancelled":
                # An interrupted revocation may have cancelled it.
                _mark(cluster, slot.id, cluster.view(slot.id) or {})
            break
        if vacancy.take(_tombstone(cluster, f"tombstone of {celery_id}")):
            return vacancy.id
    return None


def _tombstone(cluster: Cluster, name: str) -> Json:
    return {"kind": cluster.record_kind, "name": display_name(name), "delay": f"{_REVOKED_MS}ms"}


def _revoke_task(cluster: Cluster, id: str, terminate: bool) -> None:
    view = cluster.view(id)
    if view and "spec" not in view:
        # A relay may be submitting this row. The cluster accepts either its task or the placeholder.
        cluster.submit(id, _tombstone(cluster, PLACEHOLDER))
        view = cluster.view(id)
    if view is None:
        raise RequestError(f"cannot revoke task {id}: it belongs to another owner", 403)
    if cluster.app._outbox and view["spec"].get("name") == PLACEHOLDER:
        # The row could otherwise become due after the placeholder's ID has expired.
        cluster.app._outbox._table.cancel(id)
    if view["spec"]["kind"] == cluster.record_kind and view["spec"].get("name") != PLACEHOLDER:
        # This marker waits, so that neither it nor the tombstone is purged before the message is published.
        hold = {**_tombstone(cluster, f"hold on {id}"), "after": {id: "always"}}
        cluster.submit(_slots.task_id(cluster, _marker_key(id)), hold)
    if terminate:
        if (delivery := _delivery.current()) and delivery.context.id == id:
            # The cancellation interrupts this call.
            _mark(cluster, id, view)
        _cancel(cluster, id, "cancel")
    else:
        _cancel_waiting(cluster, id)
    _mark(cluster, id, view)


def _mark(cluster: Cluster, id: str, view: Json) -> None:
    # A tombstone has no payload.
    if payload := cluster.payload_of(view):
        announce(cluster, _marker_key(id), id, payload)
    else:
        _records.mark(cluster, _marker_key(id))


def _cancel_waiting(cluster: Cluster, id: str) -> None:
    """Cancels a task, unless it is running or has finished."""
    attempts = None
    while not _cancel(cluster, id, "cancel-waiting"):
        view = cluster.view(id)
        if view is None or view["state"] not in WAITING:
            return
        if view["attempt_count"] == attempts:
            # The task was waiting throughout, so the node (404) or its leader (409) lacks the operation.
            warn_once("before taskd 0.5, revoke terminates a task that starts during the call")
            _cancel(cluster, id, "cancel")
            return
        attempts = view["attempt_count"]


def _cancel(cluster: Cluster, id: str, route: str) -> Json | None:
    """Returns the task, or None if it is unknown or cannot be cancelled in this way."""
    try:
        return cluster.request("POST", f"/v1/tasks/{id}/{route}", {})
    except RequestError as error:
        if error.status not in (404, 409):
            raise
        return None


def _may_continue(cluster: Cluster, outcome: Json) -> bool:
    """Returns true if a finished task may have replaced itself with one that is not yet published."""
    status = cluster.result_of(outcome).get("status")
    return outcome["state"] == "succeeded" and status not in states.READY_STATES


def _marker_key(id: str) -> str:
    return f"revocation of {id}"


def _time_key(celery_id: str) -> str:
    return f"latest revocation of {celery_id}"


def _stamp_keys(stamps: Mapping[str, Any]) -> list[str]:
    return [f"revocation of {name}={value}" for name in stamps for value in maybe_list(stamps[name]) or ()]
