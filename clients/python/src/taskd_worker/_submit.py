"""Submits tasks. The client chooses the IDs, so every request is safe to repeat."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import quote

from . import _trace
from ._client.transport import Operation, Request, Transport
from ._encoding import json as _json
from ._errors import RequestError
from ._handle import Handle, message_members
from ._options import Spec

if TYPE_CHECKING:
    from ._app import App

# The limit for one request. It includes the tasks that the node inserts for long lists of dependencies.
_BATCH_TASKS_MAX = 1000

# Half of the limit for the payloads of one request.
_BATCH_BYTES_MAX = 2 * 1024 * 1024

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
        """Returns `all_fields` together with the payload. Raises `ValueError` if that is too large."""
        payload = self.payload(traceparent, passing, hooks=hooks)
        _json.limited(payload, f"the payload of {self.spec.kind}")
        return f'{self.all_fields()},"payload":{_json.dumps(payload)}'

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


def request_of(call: Call) -> tuple[str, Request]:
    """Returns a new task ID, and the request that submits the task."""
    id = os.urandom(16).hex()
    return id, Request("PUT", f"/v1/tasks/{id}", f"{{{call.members(_trace.outgoing())}}}".encode())


def one(transport: Transport, call: Call) -> Operation[Handle[Any]]:
    id, request = request_of(call)
    response = yield request
    # `existing` in the response is also true if only the response to an earlier try was lost.
    return Handle(transport, response["id"], response["id"] != id, call.decode_result)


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
    traceparent = _trace.outgoing()
    # Encoding everything first ensures that an oversized payload submits nothing.
    members = [node.call.members(traceparent, node.passing) for node in nodes]
    random = os.urandom(16 * len(nodes)).hex()
    ids = [random[32 * index : 32 * index + 32] for index in range(len(nodes))]
    handles: list[Handle[Any]] = []
    bytes_max = _BATCH_BYTES_MAX
    try:
        while len(handles) < len(nodes):
            start = len(handles)
            tasks = _next_batch(nodes, members, ids, start, bytes_max)
            body = b'{"tasks":[%b]}' % b",".join(tasks)
            try:
                response = yield Request("POST", "/v1/tasks", body, incomplete=_has_transient_error)
            except RequestError as rejection:
                # A proxy can have a lower limit than the nodes.
                if rejection.status != 413 or len(tasks) == 1:
                    raise
                bytes_max = len(body) // 2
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


def _next_batch(
    nodes: Sequence[Node], members: Sequence[str], ids: Sequence[str], start: int, bytes_max: int
) -> list[bytes]:
    tasks: list[bytes] = []
    count = size = 0
    for index in range(start, len(nodes)):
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
