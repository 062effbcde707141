"""Submits Celery's messages as tasks.

The outbox cannot find a free slot. A message whose ID may have been used therefore passes through it in an
*envelope*: an internal task that submits the message.
"""

from __future__ import annotations

import sys
import time
import traceback
import uuid
from itertools import islice
from typing import Any

from .. import _json
from .._context import Context
from .._errors import Fail, RequestError
from .._log import logger
from .._outbox import admission
from . import _codec, _delivery, _options, _revocation, _slots, _states
from ._cluster import INTERNAL_PRIORITY, INTERNAL_RETRIES, Cluster, Json, display_name, is_transient, now_ms
from ._message import Message

# Waiting longer for room in the cluster would occupy the workers that have to make it.
_ENVELOPE_SECONDS = 2.0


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
    _states.share_outcome(cluster)
    connection = cluster.open_transaction() if connection is None else connection
    if connection is None:
        append(cluster, message)
    elif _is_id_generated():
        cluster.submit(_slots.task_id(cluster, message.id), _task(cluster, message), connection)
    else:
        cluster.submit(uuid.uuid4().hex, _envelope(cluster, message), connection)


def append(cluster: Cluster, message: Message) -> None:
    """Submits a message in the next free slot of its ID."""
    _append(cluster, message, _task(cluster, message))


def run_envelope(cluster: Cluster, backend: Any, context: Context) -> None:
    message, payload = Message.decode(context._start["payload"]), _json.loads(context._start["payload"])
    fields, added_ms = payload.pop("task"), payload.pop("added_ms")
    cluster = cluster.until(time.monotonic() + _ENVELOPE_SECONDS)
    try:
        with _revocation.applying_since(cluster, message.id, added_ms):
            _append(cluster, message, {**fields, "payload": _codec.dumps(payload)})
    except RequestError as error:
        if is_transient(error):
            raise
        backend.mark_as_failure(message.id, error)
        raise Fail(f"cannot publish {message.task}[{message.id}]: {error}") from None


def _is_id_generated() -> bool:
    """Returns true inside a call of `Task.apply_async` without an ID. The message does not reveal that."""
    calls = (
        frame
        for frame, _ in traceback.walk_stack(sys._getframe())
        if frame.f_globals.get("__name__") in ("celery.app.base", "celery.app.task")
        and frame.f_code.co_name in ("send_task", "apply", "apply_async")
    )
    # The innermost call is `send_task`.
    caller = next(islice(calls, 1, None), None)
    return bool(caller and caller.f_code.co_name == "apply_async" and not caller.f_locals["task_id"])


def _task(cluster: Cluster, message: Message) -> Json:
    app, definition = _options.definition_of(message.task)
    message.token = _delivery.next_token(message.id)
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
            {**payload, "task": task, "added_ms": now_ms()}, f"the message for {message.task}"
        ),
    }


def _append(cluster: Cluster, message: Message, task: Json) -> None:
    # A random ID is usually unused, which saves a request.
    is_new = _slots.is_random(message.id) and not _delivery.of(message.id)
    # The last slot may have this message or a revocation.
    number = 0 if is_new else max(_slots.end(cluster, message.id) - 1, 0)
    while not _slots.submit(cluster, message.id, number, task):
        view = cluster.view(taken := _slots.task_id(cluster, message.id, number))
        if view and _token_of(view) == message.token:
            return
        if view and _revocation.blocks_publication(cluster, taken, view):
            logger().warning("discarding %s[%s], because its ID has been revoked", message.task, message.id)
            _revocation.announce(cluster, f"discarded {taken} {message.token}", taken, task["payload"])
            return
        number = max(number + 1, _slots.end(cluster, message.id) - 1)
    cluster.latest_message = (message.id if is_new and number == 0 else "", time.monotonic())


def _token_of(view: Json) -> object:
    payload = _json.loads(view.get("spec", {}).get("payload") or "{}")
    return payload.get("celery", {}).get("token")
