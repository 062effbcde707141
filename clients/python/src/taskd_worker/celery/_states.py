"""Stores and reads Celery's states of tasks.

A state is stored as an *entry*: its status, its time, and the metadata in the result serializer's format.

| State                                         | Location                   |
|-----------------------------------------------|----------------------------|
| The last state of a task that returns         | The result of its task     |
| Progress, a retry or a failure                | The checkpoint of its task |
| Any other, or one that exceeds the checkpoint | A record                   |

The cluster stores a running task's checkpoint only every 5 s, so its progress message repeats a small state.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from celery import states
from celery.exceptions import BackendStoreError, TaskRevokedError, WorkerLostError

from .._encoding import json as _json
from .._errors import RequestError
from .._log import logger
from . import _codec, _delivery, _records, _revocation, _slots
from ._cluster import Cluster, Json, now_ms
from ._delivery import Delivery
from ._records import FINAL, FORGOTTEN
from ._slots import Slot

# The time that the failure callback has to report a crash or a timeout, which may lead to a retry. After it,
# readers derive the failure from the task.
_CALLBACK_MS = 60_000

# The text that replaces an exception fits into a checkpoint, even if all of it is escaped.
_SUMMARY_BYTES_MAX = 400


class State(NamedTuple):
    meta: Json
    """Celery's metadata. An exception is in its encoded form."""
    slots: list[Slot]
    """The tasks of the Celery ID."""
    is_expired: bool

    @property
    def is_ready(self) -> bool:
        return self.meta["status"] in states.READY_STATES

    @property
    def unfinished(self) -> Slot | None:
        return self.slots[-1] if self.slots and self.slots[-1].outcome is None else None

    @property
    def next_start(self) -> int | None:
        """The first slot that can still make a state ready, so that the purge of others has no effect."""
        if not self.slots:
            return None
        last = self.slots[-1]
        return last.number + 1 if last.has_succeeded else last.number


def entry_of(backend: Any, meta: Json) -> Json:
    return {
        "status": meta["status"],
        "at": now_ms(),
        **_codec.pack(backend.encode(meta), backend.content_type),
    }


def meta_of(backend: Any, entry: Json) -> Json:
    meta: Json = backend.decode(_codec.unpack(entry))
    return meta


def progress_message(entry: Json, meta: Json) -> str:
    if "json" in entry:
        return json.dumps({entry["status"]: entry["json"]["result"]})
    return f"{meta['status']} {meta['result']!r}"


def save_checkpoint(cluster: Cluster, delivery: Delivery, **fields: object) -> None:
    """Saves the delivery's entry with `fields`. Raises `ValueError` if the fields alone are too large."""
    assert delivery.message is not None
    # `attempt` is the last attempt whose retry the headers include.
    fields = {"attempt": delivery.context.attempt - 1, "headers": delivery.changed_headers, **fields}
    for entry in (delivery.entry, delivery.short_entry or delivery.entry):
        with suppress(TypeError, ValueError):
            delivery.context.save_checkpoint({**fields, "entry": entry})
            return
    delivery.context.save_checkpoint(fields)
    if delivery.entry:
        _records.append_state(cluster, delivery.message.id, delivery.entry)


def save_failure(cluster: Cluster, backend: Any, delivery: Delivery, error: str) -> None:
    """Saves the entry of a final failure. If it needs a record that is rejected, saves only `error`."""
    delivery.changed_headers = {}
    fields = {"attempt": delivery.context.attempt, "final": True}
    try:
        save_checkpoint(cluster, delivery, **fields)
    except RequestError as problem:
        logger().error("cannot store the exception of the task %s: %s", delivery.context.id, problem)
        text = _json.shortened(f"cannot store the task's exception: {error}", _SUMMARY_BYTES_MAX)
        kept = {key: value for key, value in (delivery.entry or {}).items() if key in ("at", "hidden")}
        entry = {**_derived(backend, states.FAILURE, BackendStoreError(text)), **kept}
        delivery.context.save_checkpoint({**fields, "entry": entry})


def share_outcome(cluster: Cluster) -> None:
    """Makes the running task's outcome readable before its attempt ends, for errbacks and hooks' tasks."""
    delivery = _delivery.current()
    # A chord must see the added members along with the outcome.
    if not (delivery and delivery.message and delivery.entry) or delivery.is_shared or delivery.added:
        return
    if delivery.entry["status"] in states.READY_STATES:
        _records.append_state(cluster, delivery.message.id, delivery.entry)
        delivery.is_shared = True


def read(
    cluster: Cluster,
    backend: Any,
    starts: Mapping[str, int],
    record_starts: Mapping[str, int] | None = None,
    *,
    progress: bool = True,
    hidden: bool = False,
    archived: bool = False,
) -> dict[str, State]:
    """Returns the state of each Celery ID, ignoring the tasks and the records before the given slots.

    `progress` includes the states of unfinished tasks, and `hidden` the ignored and forgotten results.
    `archived` includes generated IDs that only the archive has, if that is available.
    """
    keys = {_records.state_key(id): (record_starts or {}).get(id, 0) for id in starts}
    slots = _slots.scan(cluster, {**starts, **keys})
    unknown = (id for id in starts if not (starts[id] or slots[id] or slots[_records.state_key(id)]))
    if archived and (old := list(filter(_slots.is_random, unknown))):
        with suppress(RequestError):
            old_keys = dict.fromkeys([*old, *map(_records.state_key, old)], 0)
            archive = cluster.with_archive()
            slots.update(
                {key: _newest(archive, each) for key, each in _slots.scan(archive, old_keys).items()}
            )
    found = {}
    for id in starts:
        tasks, records = slots[id], slots[_records.state_key(id)]
        own = _own_entry(cluster, backend, id, tasks, progress)
        is_purged = any(slot.is_purged for slot in (tasks or records)[-1:])
        record = _last_record(cluster, records, hidden)
        if own and record and record["status"] != states.PENDING and _is_tombstone(cluster, tasks):
            # As in Celery, a stored state remains until the revoked message is published.
            own = None
        elif record and record["next_slot"] < _slots.end(tasks) and (record["status"] in FINAL or is_purged):
            # A new message supersedes the outcome of an earlier one.
            record = None
        elif own and record and record["forgotten_at"] and record["next_slot"] == _slots.end(tasks):
            own = own if own["at"] > record["forgotten_at"] else None
        entry = _latest(
            *(each if each and (hidden or not each.get("hidden")) else None for each in (own, record))
        )
        meta = meta_of(backend, entry) if entry else {"status": states.PENDING, "result": None}
        found[id] = State(meta, tasks, is_purged and meta["status"] not in states.READY_STATES)
    return found


def _last_record(cluster: Cluster, slots: list[Slot], ignores_forget: bool) -> Json | None:
    for slot in reversed(slots):
        record = _records.read(cluster, slot)
        if not (record and ignores_forget):
            return record
        if record["status"] != FORGOTTEN:
            return {**record, "forgotten_at": None}
    return None


def _newest(archive: Cluster, slots: list[Slot]) -> list[Slot]:
    """Returns the archived slot that was submitted last, because a sequence can have started again."""
    if len(slots) < 2:
        return slots
    return sorted(slots, key=lambda slot: (archive.view(slot.id) or {}).get("submitted_ms", 0))[-1:]


def _latest(own: Json | None, record: Json | None) -> Json | None:
    """Chooses between the entry that a task has stored for itself, and one that was stored for it."""
    if own and record and record["status"] != FORGOTTEN:
        is_final = own["status"] in states.READY_STATES and record["status"] not in states.READY_STATES
        if is_final or own["status"] == states.SUCCESS:
            return own
    latest = max(filter(None, (record, own)), key=lambda entry: int(entry["at"]), default=None)
    return None if latest and latest["status"] == FORGOTTEN else latest


def _own_entry(
    cluster: Cluster, backend: Any, celery_id: str, tasks: list[Slot], progress: bool
) -> Json | None:
    if (delivery := _delivery.of(celery_id)) and delivery.entry:
        return delivery.entry
    if not tasks or tasks[-1].is_purged:
        return None
    _, id, outcome = tasks[-1]
    if outcome is None:
        return _progress_entry(cluster, tasks) if progress else None
    if outcome.get("unavailable") == "forbidden":
        raise RequestError(
            f"cannot read the result of task {celery_id}, which another token has published: "
            "use one token for the publishers and the workers of an application",
            403,
        )
    if outcome["state"] == "cancelled":
        return _derived(backend, states.REVOKED, TaskRevokedError("revoked"))
    if outcome["state"] == "succeeded":
        result = cluster.result_of(outcome)
        return result if "status" in result else None
    if not (view := cluster.view(id)):
        return None
    checkpoint, error = _checkpoint(view), outcome.get("error") or {}
    if checkpoint.get("final") and outcome["state"] == "failed":
        entry: Json | None = checkpoint.get("entry")
        return entry
    # The callback does not report a failure of the worker itself, such as a lost payload.
    is_final = outcome["state"] == "failed" and error.get("type") == "taskd_worker.Fail"
    if not is_final and now_ms() - view.get("finished_ms", 0) < _CALLBACK_MS:
        return None
    return _derived(backend, states.FAILURE, WorkerLostError(error.get("message") or outcome["state"]))


def _progress_entry(cluster: Cluster, tasks: list[Slot]) -> Json | None:
    view = cluster.view(tasks[-1].id) or {}
    entry: Json = _checkpoint(view).get("entry") or {}
    message = (view.get("progress") or {}).get("message") or ""
    if "json" in entry and message.startswith("{"):
        # A truncated message is not valid JSON.
        with suppress(ValueError):
            [(status, result)] = json.loads(message).items()
            entry = {**entry, "status": status, "json": {**entry["json"], "status": status, "result": result}}
    if not entry and len(tasks) > 1:
        # The previous task may have published this one as its retry.
        entry = cluster.result_of(tasks[-2].outcome)
    # A ready state is that of an earlier execution.
    return entry if "status" in entry and entry["status"] not in states.READY_STATES else None


def _is_tombstone(cluster: Cluster, tasks: list[Slot]) -> bool:
    """Returns true if the last slot was taken by the revocation of a task that was not yet published."""
    if not tasks or (tasks[-1].outcome or {}).get("state") != "cancelled":
        return False
    spec = (cluster.view(tasks[-1].id) or {}).get("spec", {})
    return bool(spec.get("kind") == cluster.record_kind and spec["name"] != _revocation.PLACEHOLDER)


def _derived(backend: Any, status: str, error: Exception) -> Json:
    """Returns an entry that any ready record overrides."""
    meta = {"status": status, "result": backend.prepare_exception(error), "traceback": None, "children": []}
    return {**entry_of(backend, meta), "at": 0}


def _checkpoint(view: Json) -> Json:
    checkpoint: Json = _json.loads(view.get("checkpoint") or "{}")
    return checkpoint
