"""An application's connection to the cluster, and the names that it uses there."""

from __future__ import annotations

import copy
import functools
import hashlib
import math
import re
import sys
import time
import traceback
import uuid
from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from typing import Any

from celery.exceptions import ImproperlyConfigured
from kombu.exceptions import EncodeError

from .. import _context, _kinds
from .._app import App
from .._client import transfers
from .._client.transport import Request
from .._edition import Defaults, defaults_of
from .._encoding import json as _json
from .._encoding import references
from .._errors import RequestError
from .._log import warn_once
from .._outbox import Outbox, admission, rows
from . import _codec

# The keys of `broker_transport_options`.
OPTIONS = ("name", "url", "token", "ca_file", "priorities", "outbox", "beat", "edition")

# The time for which a task or a waiting client retries a request. Abandoning it would break a chain.
OUTAGE_SECONDS = 300.0

# The internal tasks are short, and other work waits for them.
INTERNAL_PRIORITY = 100

# A join or an envelope fails only if the cluster is unavailable or full, so it has the maximum.
INTERNAL_RETRIES = 1000

# The time after which a publisher tries again an option that the cluster has rejected before its upgrade.
_UPGRADE_SECONDS = 300.0

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,31}")
_NOT_IN_KIND = re.compile(r"[^A-Za-z0-9._-]")

Json = dict[str, Any]


# The timeout of the current publication, and whether it may be retried. They do not apply inside a task.
publication: ContextVar[tuple[float | None, bool]] = ContextVar("publication", default=(None, True))


class Cluster:
    def __init__(
        self,
        name: str = "celery",
        url: str | None = None,
        token: str | None = None,
        ca_file: str | None = None,
        priorities: str | None = None,
        outbox: Any = None,
        beat: bool = True,
        edition: str | None = None,
    ) -> None:
        if not (isinstance(name, str) and _NAME.fullmatch(name)):
            raise ValueError(f"invalid name {name!r}: expected up to 32 letters, digits, '.', '_' or '-'")
        if priorities not in (None, "redis", "rabbitmq"):
            raise ValueError(f'invalid priorities {priorities!r}: expected "redis" or "rabbitmq"')
        self.name = name
        self.priorities = priorities
        self.runs_beat = beat
        self.app = App(name, url=url, token=token, ca_file=ca_file, capture_logs=True)
        # Celery's own settings determine everything else that an edition selects.
        self.app._defaults = Defaults(live_logs=defaults_of(edition).live_logs)
        self.beat_kind = self.kind("taskd.beat")
        self.callback_kind = self.kind("taskd.on_failure")
        self.chord_kind = self.kind("taskd.chord")
        self.envelope_kind = self.kind("taskd.publish")
        self.record_kind = self.kind("taskd.record")
        self.latest_message: tuple[str, float] = ("", 0)
        """The Celery ID of this process's latest message, unless it was reused, and the monotonic time."""
        self._deadline: float | None = None
        self._retained_ids_only = True
        # The monotonic time until which each option is omitted. Copies share it.
        self._omitted_until = {"fifo": 0.0}
        self._django_alias = outbox if isinstance(outbox, str) and ":" not in outbox else None
        if self._django_alias:
            from ..django import _outbox as django_outbox

            django_outbox.check(outbox)
            Outbox(self.app, functools.partial(django_outbox.connect, self._django_alias))
        elif outbox is not None:
            Outbox(self.app, outbox)

    def kind(self, task_name: str) -> str:
        return _kind(self.name, task_name.removeprefix(f"{self.name}."))

    def label(self, queue: str) -> dict[str, str]:
        """Returns the label that the queue's tasks require, and that its workers have."""
        return {_kind(self.name, queue): "queue"}

    def until(self, deadline: float) -> Cluster:
        """Returns a copy that retries its requests until `deadline`, according to `time.monotonic`."""
        other = copy.copy(self)
        other._deadline = deadline
        return other

    def with_archive(self) -> Cluster:
        """Returns a copy that searches the archive for unknown IDs, and does not retry its requests."""
        other = self.until(time.monotonic())
        other._retained_ids_only = False
        return other

    def request(self, method: str, path: str, body: object = None, wait: float = 0) -> Json:
        return self._send(method, path, "" if body is None else _codec.dumps(body), wait)

    def submit(self, id: str, task: Json, connection: Any = None) -> bool:
        """Submits a worker task, or adds it to the outbox on `connection`. Returns false if the ID exists."""
        task = self._document(task, is_row=connection is not None)
        if connection is None:
            try:
                return self._put(id, task)
            except RequestError as error:
                self._omit_fifo_or_raise(error, [task])
            return self.submit(id, task)
        if self.app._outbox is None:
            raise ImproperlyConfigured('taskd_outbox requires broker_transport_options["outbox"]')
        admission.check(task)
        self.app._outbox._inserter.insert(
            connection, [rows.encode(id, task["kind"], task, _codec.dumps(task))]
        )
        return True

    def submit_all(self, tasks: Mapping[str, Json]) -> dict[str, bool]:
        """Submits worker tasks in one request. Returns whether each ID is new, and omits rejected tasks."""
        documents = [{"id": id, **self._uploaded(self._document(task))} for id, task in tasks.items()]
        try:
            response = self.request("POST", "/v1/tasks", {"tasks": documents})
        except RequestError as error:
            if transfers.is_stale(error):
                return {}
            self._omit_fifo_or_raise(error, documents)
            return self.submit_all(tasks)
        results = zip(tasks, response["tasks"], strict=True)
        return {id: not result["existing"] for id, result in results if not result.get("error")}

    def has_key(self, key: str) -> bool:
        """Looks up an idempotency key with a submission that its unknown dependency otherwise invalidates."""
        probe = {"kind": self.record_kind, "idempotency_key": key, "after": {uuid.uuid4().hex: "success"}}
        try:
            return not self.submit(uuid.uuid4().hex, probe)
        except RequestError as error:
            if error.status != 400:
                raise
            return False

    def open_transaction(self) -> Any:
        """Returns Django's connection to the outbox's database if it is in an atomic block, or None."""
        if self._django_alias is None:
            return None
        from django.db import connections

        connection = connections[self._django_alias]
        # Unless it is eager, `replace` raises an exception, which would roll back the replacement.
        return connection if connection.in_atomic_block and not _is_replacing() else None

    def view(self, id: str) -> Json | None:
        """Returns a task, or None if it is unknown or purged, or belongs to another owner."""
        try:
            return self.request("GET", f"/v1/tasks/{id}")
        except RequestError as error:
            if error.status != 404:
                raise
            return None

    def outcomes(self, ids: Sequence[str], wait: float = 0) -> dict[str, Json]:
        """Returns the outcome of each finished task, and an empty one for each unknown task."""
        body = {"ids": ids, "wait_ms": math.ceil(wait * 1000), "retained_ids_only": self._retained_ids_only}
        response = self.request("POST", "/v1/tasks/wait", {**body, "references": True}, wait)
        found: dict[str, Json] = {id: {} for id in response.get("unknown", ())}
        found.update((task["id"], task) for task in response.get("tasks", ()))
        return found

    def payload_of(self, view: Json | None) -> str | None:
        """Returns the payload of a task, or None if it has none, or it is omitted or lost."""
        return self._resolved((view or {}).get("spec", {}).get("payload"))

    def result_of(self, outcome: Json | None) -> Json:
        """Returns a task's result, which is empty unless it has succeeded. Marks a lost one as purged."""
        if outcome is None or not outcome.get("result"):
            return {}
        if "value" not in outcome:
            outcome["value"] = self._resolved(outcome["result"])
            if outcome["value"] is None:
                outcome["unavailable"] = "expired"
        result: Json = _json.loads(outcome["value"] or "{}")
        return result

    def encode_result(self, value: object, subject: str) -> str:
        """Returns JSON. Raises `EncodeError` if the cluster would reject its size after the attempt."""
        text = _codec.limited(value, subject)
        if references.is_large(text):
            try:
                self.app._client.transfers.require_storage(subject, _json.size_of(text))
            except ValueError as error:
                raise EncodeError(str(error)) from None
        return text

    def _put(self, id: str, task: Json) -> bool:
        rounds = 1
        while True:
            document = _codec.dumps(self._uploaded(task))
            try:
                return not self._send("PUT", f"/v1/tasks/{id}", document)["existing"]
            except RequestError as error:
                if not transfers.is_stale(error) or rounds == transfers.ROUNDS_MAX:
                    raise
            rounds += 1

    def _uploaded(self, task: Json) -> Json:
        """Returns the task with a reference in place of a large payload. Raises `EncodeError`."""
        if not references.is_large(payload := task.get("payload", "")):
            return task
        try:
            reference = self.app._client.transfers.upload(
                payload, kind=task["kind"], deadline=self._transfer_deadline()
            )
        except RequestError as error:
            if not transfers.is_unsupported(error):
                raise
            subjects = {self.record_kind: "the", self.chord_kind: "the state of the"}
            subject = f"{subjects.get(task['kind'], 'the message for')} {task.get('name', task['kind'])}"
            raise EncodeError(
                transfers.describe_unsupported(subject, _json.size_of(payload), error)
            ) from None
        return {**task, "payload": reference}

    def _resolved(self, text: str | None) -> str | None:
        if not (reference := references.parse(text)):
            return text
        try:
            return self.app._client.transfers.download(reference, deadline=self._transfer_deadline())
        except RequestError as error:
            if not transfers.is_lost(error):
                raise
            return None

    def _transfer_deadline(self) -> float | None:
        if (deadline := self._retry_deadline()) is not None:
            return deadline
        timeout, may_retry = publication.get()
        if not may_retry:
            return 0
        return None if timeout is None else time.monotonic() + timeout

    def _retry_deadline(self) -> float | None:
        if self._deadline is None and _context.current.get():
            return time.monotonic() + OUTAGE_SECONDS
        return self._deadline

    def _document(self, task: Json, is_row: bool = False) -> Json:
        document = {"worker": True, **task}
        # A relay could not submit a row again without the option.
        if is_row or time.monotonic() < self._omitted_until["fifo"]:
            document.pop("fifo", None)
        return document

    def _omit_fifo_or_raise(self, error: RequestError, tasks: list[Json]) -> None:
        is_rejected = error.status in (400, 409) and re.search(r"unknown \w+ \W+fifo|fifo tasks", str(error))
        if not (is_rejected and any("fifo" in task for task in tasks)):
            raise error
        warn_once("below feature level 6, tasks with different names do not keep their order in a queue")
        self._omitted_until["fifo"] = time.monotonic() + _UPGRADE_SECONDS

    def _send(self, method: str, path: str, body: str, wait: float = 0) -> Json:
        deadline = self._retry_deadline()
        timeout, may_retry = (None, True) if deadline else publication.get()
        return self.app._client.request(
            Request(method, path, body.encode(), wait, deadline, timeout=timeout, once_per_node=not may_retry)
        )


def cluster_of(transport_options: Mapping[str, Any]) -> Cluster:
    """Returns the instance that all users of these options share. Raises `ImproperlyConfigured`."""
    try:
        return _shared(*((key, transport_options[key]) for key in OPTIONS if key in transport_options))
    except (ImportError, TypeError, ValueError) as error:
        raise ImproperlyConfigured(f"broker_transport_options: {error}") from None


def display_name(text: str) -> str:
    return _json.truncated(" ".join(text.split()), 128)


def is_transient(error: BaseException | None) -> bool:
    """Returns true if the error was caused by a cluster that is unavailable or full."""
    while error is not None and not isinstance(error, RequestError):
        error = error.__cause__
    return error is not None and (error.status in (None, 408, 429) or (error.status or 0) >= 500)


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def _is_replacing() -> bool:
    return any(
        frame.f_code.co_name == "replace"
        and frame.f_globals.get("__name__") == "celery.app.task"
        and not frame.f_locals["self"].request.is_eager
        for frame, _ in traceback.walk_stack(sys._getframe())
    )


@functools.cache
def _shared(*options: tuple[str, Any]) -> Cluster:
    return Cluster(**dict(options))


@functools.lru_cache(maxsize=4096)
def _kind(prefix: str, name: str) -> str:
    if _NOT_IN_KIND.search(name):
        name = f"{_NOT_IN_KIND.sub('_', name)}-{hashlib.sha256(name.encode()).hexdigest()[:8]}"
    return _kinds.shortened(prefix, name)
