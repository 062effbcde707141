"""Submits tasks. The client chooses the IDs, so every request is safe to repeat."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import quote

from . import _trace
from ._client import transfers
from ._client.transport import Operation, Request, Transport, Upload
from ._encoding import json as _json
from ._encoding.references import is_large
from ._errors import RequestError
from ._handle import Handle, message_members
from ._options import Spec

if TYPE_CHECKING:
    from ._app import App

# The limit for one request. It includes the tasks that the node inserts for long lists of dependencies.
_BATCH_TASKS_MAX = 1000

# Half of the limit for the payloads of one request.
_BATCH_BYTES_MAX = 2 * 1024 * 1024

# Bounds the values that are uploaded for one request, because unsubmitted ones have a quota and expire.
_BATCH_UPLOADED_BYTES_MAX = 64 * 1024 * 1024

# The node inserts a task for each part of this size of a longer list of dependencies.
_JOIN_SIZE = 64

# The cluster's limit for the payload that it stores with each message of `send_or_start`.
_START_BYTES_MAX = 16 * 1024

_TRANSIENT_STATUSES = {"full": 429, "no_leader": 503, "unknown": 504, "internal": 500}


class Call(NamedTuple):
    """A task with validated and encoded arguments."""

    app: App
    spec: Spec
    fields: str
    """The members of the task's JSON object."""
    arguments: str
    """The members of the payload's JSON object."""
    piped: bool
    decode_result: Callable[[Any], Any] | None = None
    original: object = None
    """The arguments before their encoding. Any keyword arguments are the last one."""
    version: int = 1
    """The lowest version of a workflow's code that can read the arguments."""

    def members(self, traceparent: str | None, passing: str | None = None, *, hooks: bool = True) -> str:
        """Returns `all_fields` together with the whole payload. Raises `ValueError` if that is too large."""
        return self.members_with(self.checked_payload(traceparent, passing, hooks=hooks))

    def members_with(self, payload: str) -> str:
        return f'{self.all_fields()},"payload":{_json.dumps(payload)}'

    def checked_payload(
        self, traceparent: str | None, passing: str | None = None, *, hooks: bool = True
    ) -> str:
        return _json.limited(
            self.payload(traceparent, passing, hooks=hooks), f"the payload of {self.spec.kind}"
        )

    def all_fields(self) -> str:
        """Returns `fields` together with the failure callback."""
        # A callback can be registered after a step or a copy of its task was created.
        callback = self.app._callback_kinds.get(self.spec.kind)
        return f'{self.fields},"on_failure_kind":"{callback}"' if callback else self.fields

    def payload(self, traceparent: str | None, passing: str | None = None, *, hooks: bool = True) -> str:
        kind, payload = self.spec.kind, self.arguments
        headers: dict[str, Any] = {}
        for hook in self.app._submit_hooks if hooks else ():
            hook(kind, headers)
        if headers:
            payload += ',"headers":' + _json.encode(headers, f"a header of {kind}")
        if traceparent := self.spec.values.get("traceparent", traceparent):
            payload += f',"traceparent":"{traceparent}"'
        if passing:
            payload += f',"pass":"{passing}"'
        # The leader reads exactly this prefix.
        return f'{{"version":{self.version},{payload}}}' if self.version > 1 else f"{{{payload}}}"


class Node(NamedTuple):
    """A task in a graph."""

    call: Call
    after: Sequence[int] = ()
    """The positions of the dependencies, which precede this node."""
    passing: str | None = None


class Submission:
    """A single task with a new ID. Raises `ValueError` if its payload is too large."""

    __slots__ = ("_call", "_payload", "_text", "id")

    def __init__(self, call: Call) -> None:
        self.id = os.urandom(16).hex()
        self._call = call
        self._payload = call.checked_payload(_trace.outgoing())
        # The payload or its reference, or None if it has to be uploaded.
        self._text = None if is_large(self._payload) else self._payload

    def prepare(self) -> Operation[bytes]:
        """Uploads the payload if necessary, and returns the body of the request."""
        if self._text is None:
            self._text = yield from upload(self._payload, self._call.spec.kind)
        return f"{{{self._call.members_with(self._text)}}}".encode()

    def send(self) -> Operation[str]:
        """Returns the ID of the task. With `key` or `unique`, it can be that of another one."""
        rounds = 1
        while True:
            body = yield from self.prepare()
            try:
                response = yield Request("PUT", f"/v1/tasks/{self.id}", body, task_id=self.id)
                return str(response["id"])
            except RequestError as error:
                if not transfers.is_stale(error) or rounds == transfers.ROUNDS_MAX:
                    raise
            self._text = None
            rounds += 1


def upload(payload: str, kind: str, subject: str | None = None) -> Operation[str]:
    """Returns the reference for a large payload. Raises `ValueError` if the cluster has no storage."""
    try:
        reference: str = yield Upload(payload, kind)
    except RequestError as error:
        if not transfers.is_unsupported(error):
            raise
        subject = subject or f"the payload of {kind}"
        raise ValueError(transfers.describe_unsupported(subject, _json.size_of(payload), error)) from None
    return reference


def one(transport: Transport, call: Call) -> Operation[Handle[Any]]:
    submission = Submission(call)
    id = yield from submission.send()
    # `existing` in the response is also true if only the response to an earlier try was lost.
    return Handle(transport, id, id != submission.id, call.decode_result)


def with_message(
    transport: Transport, call: Call, topic: str, value: object, key: str | None
) -> Operation[Handle[Any]]:
    """Sends a message to the open workflow with the call's unique key, or else to a new one."""
    spec = call.spec
    if "unique" not in spec.values:
        raise ValueError(
            f"send_or_start requires the option unique, which is the business key of {spec.kind}"
        )
    for option in ("key", "debounce"):
        if option in spec.values:
            raise ValueError(f"send_or_start does not support the option {option}: add using({option}=None)")
    message = message_members(topic, value, key)
    payload = _json.limited(call.payload(_trace.outgoing()), f"the payload of {spec.kind}", _START_BYTES_MAX)
    body = f'{{"task":{{{call.all_fields()},"payload":{_json.dumps(payload)}}},{message}}}'
    try:
        response = yield Request("POST", f"/v1/messages/{quote(topic, safe='')}", body.encode())
    except RequestError as error:
        if error.status == 404:
            raise RequestError(f"{error} (send_or_start requires taskd 0.6)", 404) from error
        raise
    return Handle(transport, response["run"], decode=call.decode_result)


def many(transport: Transport, nodes: Sequence[Node]) -> Operation[list[Handle[Any]]]:
    """Submits a graph in as few requests as possible, and returns one handle for each node."""
    # Encoding everything first ensures that an oversized payload submits nothing.
    members = _Members(nodes, _trace.outgoing())
    random = os.urandom(16 * len(nodes)).hex()
    ids = [random[32 * index : 32 * index + 32] for index in range(len(nodes))]
    handles: list[Handle[Any]] = []
    bytes_max = _BATCH_BYTES_MAX
    try:
        while len(handles) < len(nodes):
            start = len(handles)
            yield from members.upload(start)
            tasks = _next_batch(nodes, members.texts, ids, start, bytes_max)
            batch = range(start, start + len(tasks))
            body = b'{"tasks":[%b]}' % b",".join(tasks)
            try:
                response = yield Request("POST", "/v1/tasks", body, incomplete=_has_transient_error)
            except RequestError as rejection:
                if transfers.is_stale(rejection) and members.discard_references(batch):
                    continue
                # A proxy can have a lower limit than the nodes.
                if rejection.status != 413 or len(tasks) == 1:
                    raise
                bytes_max = len(body) // 2
                continue
            results = enumerate(response["tasks"], start)
            if members.discard_references(index for index, task in results if transfers.is_stale_item(task)):
                # Tasks can depend on a stale one, so the whole batch is repeated.
                continue
            errors = []
            for index, task in enumerate(response["tasks"], start):
                if error := task.get("error"):
                    errors.append((nodes[index].call.spec.kind, error))
                else:
                    decode = nodes[index].call.decode_result
                    handles.append(Handle(transport, task["id"], task["id"] != ids[index], decode))
                    ids[index] = task["id"]
            if errors:
                kind, error = errors[0]
                raise RequestError(
                    f"a task of kind {kind} was rejected: {error['message']} "
                    f"({len(handles)} of {len(nodes)} tasks were accepted)",
                    _TRANSIENT_STATUSES.get(error["kind"], 400),
                )
    except RequestError as failure:
        failure.handles = handles
        raise
    return handles


class _Members:
    """The members of each task's JSON object. A large payload is uploaded shortly before its batch."""

    def __init__(self, nodes: Sequence[Node], traceparent: str | None) -> None:
        self.texts: list[str | None] = []
        """None for a task whose payload has to be uploaded."""
        self._nodes = nodes
        self._large: dict[int, str] = {}
        self._rounds: Counter[int] = Counter()
        for index, (call, _, passing) in enumerate(nodes):
            if is_large(payload := call.checked_payload(traceparent, passing)):
                self._large[index] = payload
            self.texts.append(None if index in self._large else call.members_with(payload))

    def upload(self, start: int) -> Operation[None]:
        """Uploads the next payloads, so that a cluster without storage receives no task at all."""
        size = 0
        for index in (index for index in self._large if index >= start):
            if self.texts[index] is None:
                call = self._nodes[index].call
                self.texts[index] = call.members_with((yield from upload(self._large[index], call.spec.kind)))
                self._rounds[index] += 1
            size += len(self._large[index])
            if size >= _BATCH_UPLOADED_BYTES_MAX:
                return

    def discard_references(self, indexes: Iterable[int]) -> bool:
        """Makes `upload` repeat these tasks. Returns false if there is none, or one has no round left."""
        stale = [index for index in indexes if index in self._large] if self._large else []
        if any(self._rounds[index] >= transfers.ROUNDS_MAX for index in stale):
            return False
        for index in stale:
            self.texts[index] = None
        return bool(stale)


def _next_batch(
    nodes: Sequence[Node], members: Sequence[str | None], ids: Sequence[str], start: int, bytes_max: int
) -> list[bytes]:
    tasks: list[bytes] = []
    count = size = 0
    for index in range(start, len(nodes)):
        if members[index] is None:
            break
        after = nodes[index].after
        # A dependency with `key` or `unique` can resolve to another ID, which only the response reveals.
        if any(other >= start and _may_exist(nodes[other].call.spec) for other in after):
            break
        # Two members of a group can resolve to the same task, and the node rejects duplicate dependencies.
        dependencies = list(dict.fromkeys(ids[other] for other in after))
        if len(dependencies) < len(after) and nodes[index].passing:
            raise RequestError(
                f"cannot pass results to {nodes[index].call.spec.kind}: members of the group have the "
                "same key or unique key",
                400,
            )
        extra = f',"after":{_json.dumps(dependencies)}' if after else ""
        task = f'{{"id":"{ids[index]}",{members[index]}{extra}}}'.encode()
        count += 1 + (len(after) // (_JOIN_SIZE - 1) + 3 if len(after) > _JOIN_SIZE else 0)
        size += len(task)
        if tasks and (count > _BATCH_TASKS_MAX or size > bytes_max):
            break
        tasks.append(task)
    return tasks


def _may_exist(spec: Spec) -> bool:
    return "key" in spec.values or "unique" in spec.values


def _has_transient_error(response: dict[str, Any]) -> bool:
    return any((task.get("error") or {}).get("kind") in _TRANSIENT_STATUSES for task in response["tasks"])
