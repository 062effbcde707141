"""Submits Celery's messages as tasks."""

from __future__ import annotations

import time
from typing import Any

from .. import _json
from .._log import logger
from . import _codec, _delivery, _options, _revocation, _slots, _states
from ._cluster import Cluster, Json
from ._message import Message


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
    append(cluster, message, cluster.open_transaction() if connection is None else connection)


def append(cluster: Cluster, message: Message, connection: Any = None) -> None:
    """Submits a message in the next free slot of its ID, or adds it to the outbox on `connection`."""
    app, definition = _options.definition_of(message.task)
    message.token = _delivery.next_token(message.id)
    message.assumes_acks_late = None if definition else bool(app.conf.task_acks_late)
    task = _options.fields(cluster, message, app, definition)
    task["payload"] = _codec.limited(message.encode(), f"the message for {message.task}")
    # An ID that Celery has just generated is unused, which saves a request.
    is_new = _slots.is_random(message.id) and not _delivery.of(message.id)
    number = 0 if is_new else _slots.end(cluster, message.id)
    if number and connection is None:
        # The last slot may have this message or a revocation. The outbox would not report that it is taken.
        number -= 1
    while not _slots.submit(cluster, message.id, number, task, connection):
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
