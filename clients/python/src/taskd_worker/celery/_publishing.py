"""Submits Celery's messages as tasks.

The outbox cannot find a free slot. A message whose ID may have been used therefore passes through it in an
*envelope*: an internal task that submits the message.
"""

from __future__ import annotations

import sys
import time
import uuid
from types import FrameType
from typing import Any

from kombu.exceptions import EncodeError

from .._context import Context
from .._encoding import json as _json
from .._errors import Fail, RequestError
from .._log import logger
from .._outbox import admission
from . import _codec, _delivery, _options, _propagation, _records, _revocation, _slots, _states, _vacancies
from ._cluster import INTERNAL_PRIORITY, INTERNAL_RETRIES, Cluster, Json, display_name, is_transient, now_ms
from ._message import Message

# Waiting longer for room in the cluster would occupy the workers that have to make it.
_ENVELOPE_SECONDS = 2.0

_CALLS = {"send_task", "apply", "apply_async"}


def publish(cluster: Cluster, message: Message) -> None:
    """Submits a message, unless it is a retry of the running task, whose handler decides how to continue."""
    connection = message.properties.pop("taskd_outbox", None)
    if (delivery := _delivery.of(message.id)) and delivery.message and delivery.message.task == message.task:
        # Celery does not pass unknown options on to a retry.
        if options := delivery.message.properties.get("taskd_options"):
            message.properties.setdefault("taskd_options", options)
        if delivery.retry is None and message.retries == delivery.message.retries + 1:
            delivery.retry = message
            return
    message.headers = _propagation.outgoing(message.headers)
    _states.share_outcome(cluster)
    connection = cluster.open_transaction() if connection is None else connection
    if _is_id_generated():
        _submit_first(cluster, message, connection)
    elif connection is None:
        append(cluster, message)
    else:
        cluster.submit(uuid.uuid4().hex, _envelope(cluster, message), connection)


def append(cluster: Cluster, message: Message) -> None:
    """Submits a message in the next free slot of its ID."""
    _append(cluster, message, _task(cluster, message), _is_rerun())


def has_successor(cluster: Cluster, celery_id: str, id: str) -> bool:
    """Returns true if the task `id` has published its retry or its replacement."""
    for slot in reversed(_slots.scan(cluster, {celery_id: 0})[celery_id]):
        if slot.id == id:
            break
        if _fields_of(cluster, cluster.view(slot.id)).get("predecessor", {}).get("id") == id:
            return True
    return False


def run_envelope(cluster: Cluster, backend: Any, context: Context) -> None:
    payload = _json.loads(context._start["payload"])
    cluster = cluster.until(time.monotonic() + _ENVELOPE_SECONDS)
    message = Message.decode(context._start["payload"])
    fields, is_rerun = payload.pop("task"), payload.pop("is_rerun") or context.attempt > 1
    try:
        with _revocation.applying_since(cluster, message.id, payload.pop("added_ms")):
            _append(cluster, message, {**fields, "payload": _codec.dumps(payload)}, is_rerun)
    except (EncodeError, RequestError) as error:
        if is_transient(error):
            raise
        backend.mark_as_failure(message.id, error)
        raise Fail(f"cannot publish {message.task}[{message.id}]: {error}") from None


def _is_id_generated() -> bool:
    """Returns true inside a call of `Task.apply_async` without an ID. The message does not reveal that."""
    frame: FrameType | None = sys._getframe(1)
    is_innermost = True
    while frame:
        name = frame.f_code.co_name
        if name in _CALLS and frame.f_globals.get("__name__") in ("celery.app.base", "celery.app.task"):
            # The innermost call is `send_task`.
            if not is_innermost:
                return name == "apply_async" and not frame.f_locals["task_id"]
            is_innermost = False
        frame = frame.f_back
    return False


def _is_rerun() -> bool:
    delivery = _delivery.current()
    return delivery is not None and delivery.context.attempt > 1


def _task(cluster: Cluster, message: Message) -> Json:
    app, definition = _options.definition_of(message.task)
    message.token = _delivery.next_token(message.id)
    if (delivery := _delivery.of(message.id)) and (message.is_continuation or message is delivery.message):
        message.predecessor = {"id": delivery.context.id, "added": delivery.added}
    message.assumes_acks_late = None if definition else bool(app.conf.task_acks_late)
    fields = _options.fields(cluster, message, app, definition)
    return {**fields, "payload": _codec.limited(message.encode(), f"the message for {message.task}")}


def _envelope(cluster: Cluster, message: Message) -> Json:
    task = _task(cluster, message)
    admission.check({"worker": True, **task})
    payload = _json.loads(task.pop("payload"))
    # Messages that share a lock, or else an ID, keep their order.
    order = _slots.task_id(cluster, str(task.get("lock") or message.id))
    return {
        "kind": cluster.envelope_kind,
        "name": display_name(f"publish {message.task}"),
        "priority": INTERNAL_PRIORITY,
        "retries": INTERNAL_RETRIES,
        "lock": [f"{cluster.envelope_kind}/{order}"],
        "payload": _codec.limited(
            {**payload, "task": task, "added_ms": now_ms(), "is_rerun": _is_rerun()},
            f"the message for {message.task}",
        ),
    }


def _submit_first(cluster: Cluster, message: Message, connection: Any) -> None:
    """Submits a message with a new ID, which needs no search for a slot."""
    id, task = _slots.task_id(cluster, message.id), _task(cluster, message)
    if cluster.submit(id, {**task, "fifo": True}, connection):
        cluster.latest_message = (message.id, time.monotonic())
    elif (view := cluster.view(id)) and _fields_of(cluster, view).get("token") != message.token:
        # The message has several queues, or a signal handler has revoked it.
        _append(cluster, message, task, False)


def _append(cluster: Cluster, message: Message, task: Json, is_rerun: bool) -> None:
    cluster.latest_message = ("", 0)
    # The key identifies the publication even after its task has been purged or superseded.
    key = _slots.task_id(cluster, f"{message.token} of {message.id}")
    task = {**task, "idempotency_key": key, "fifo": True}
    for vacancy in _vacancies.search(cluster, message.id, _records.state_key(message.id)):
        if last := vacancy.last:
            view = cluster.view(last.id) or {}
            # The submission would find the key too, but would make the slot's ID an alias.
            if _fields_of(cluster, view).get("token") == message.token or (is_rerun and cluster.has_key(key)):
                return
            if view and _revocation.blocks_publication(cluster, last.id, view):
                logger().warning(
                    "discarding %s[%s], because its ID has been revoked", message.task, message.id
                )
                _revocation.announce(
                    cluster, f"discarded {last.id} {message.token}", last.id, task["payload"]
                )
                return
        # If a response was lost, the client's repeated request finds its own task in the slot.
        if vacancy.take(task) or cluster.has_key(key):
            return


def _fields_of(cluster: Cluster, view: Json | None) -> Json:
    payload = _json.loads(cluster.payload_of(view) or "{}")
    return dict(payload.get("celery", {}))
