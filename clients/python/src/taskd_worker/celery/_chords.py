"""Completes chords.

A *join* is a task that waits for up to 64 members of a header, and then publishes the body. A larger or
nested header has a tree of joins, in which the inner ones return their members' results. The members store
nothing for the chord, so a member that crashes or is cancelled cannot leave it waiting.

A join runs in *rounds*, each of which is a task that carries the results collected so far. A round depends on
the unfinished members, which keeps the cluster from purging their results. It polls only while a member is
not published yet, such as the end of a chain.
"""

from __future__ import annotations

import functools
import hashlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import timedelta
from itertools import islice
from typing import Any

from celery import states
from celery._state import _task_stack
from celery.exceptions import ChordError
from celery.result import ResultSet
from celery.utils.functional import maybe_list
from kombu import serialization
from kombu.exceptions import EncodeError

from .._context import Context
from .._encoding import json as _json
from .._errors import RequestError, ResultExpired, Snooze
from .._log import logger
from . import _codec, _delivery, _propagation, _records, _revocation, _slots, _states
from ._cluster import INTERNAL_PRIORITY, INTERNAL_RETRIES, Cluster, Json, display_name, is_transient, now_ms
from ._delivery import Delivery
from ._message import Message

# The cluster's limit for the dependencies of one task.
_MEMBERS_MAX = 64

# A round polls after a quarter of the time for which nothing has changed, within these bounds.
_POLL_SECONDS_MIN = 0.05
_POLL_SECONDS_MAX = 30.0

# Joins run ahead of other tasks, so without a limit, many that poll would keep their members from running.
_POLL_RATE = "100/s"

_Found = dict[str, _states.State]


def start(cluster: Cluster, backend: Any, header: Sequence[Any], body: Any, published: int) -> None:
    """Submits the joins of a chord. The first `published` members have new IDs, and may exist already."""
    leaves = [id for result in header for id in leaves_of(result)]
    starts = _unused_slots(cluster, leaves[published:])
    # An attempt that runs again after a crash submits the same joins.
    identity = " ".join([_delivery.next_token(f"chord {body.id}"), *leaves])
    key = f"chord {hashlib.sha256(identity.encode()).hexdigest()}"
    name = display_name(f"chord for {body.name}")
    content_type, encoding, data = serialization.dumps(body, backend.app.conf.task_serializer)
    parent = backend.app.current_worker_task
    last = leaves[-1] if leaves else None
    continuation = {
        "body": {**_codec.pack(data, content_type), "type": content_type, "encoding": encoding},
        "parent_id": last,
        "root_id": (parent.request.root_id or parent.request.id) if parent else last,
    }
    members = _members(cluster, backend, key, name, header, starts)
    _submit_first(cluster, backend, {"key": key, "name": name, **continuation}, members)


def omit_called_errbacks(request: Any) -> None:
    """Removes the errbacks that nested chords have called, because Celery links a chord's to those too."""
    delivery = _delivery.current()
    if delivery and (called := delivery.nested_errbacks) is not None:
        request.errbacks = [
            each for each in maybe_list(request.errbacks) or () if _digest(each) not in called
        ]
        delivery.errbacks.update(map(_digest, request.errbacks))


def leaves_of(result: Any) -> list[str]:
    if isinstance(result, ResultSet):
        return [id for child in result.results for id in leaves_of(child)]
    return [str(result.id)]


def run(cluster: Cluster, backend: Any, context: Context) -> str | None:
    """Runs one round, and returns its result."""
    join = _json.loads(context._start["payload"])
    following = _slots.task_id(cluster, join["key"], join["round"] + 1)
    if context.attempt > 1 and _slots.is_any_used(cluster, [following]):
        # Only one round may publish the body.
        return None
    with _delivery.running(Delivery(context, origin=join["key"])):
        return _run(cluster, backend, join)


def _run(cluster: Cluster, backend: Any, join: Json) -> str | None:
    previous = backend.decode(_codec.unpack(join["members"]))
    members, found = _collect(cluster, backend, previous)
    # A header that two members share describes their context, and not a single message.
    samples = functools.cache(lambda: list(islice(_headers(cluster, backend, previous, found), 2)))
    try:
        if missing := [member["id"] for member in members if "status" not in member]:
            unfinished = [slot.id for id in missing if id in found and (slot := found[id].unfinished)]
            _continue(cluster, backend, join, members if members != previous else None, missing, unfinished)
            return None
        return _complete(backend, join, _combine(members), samples())
    except (ChordError, EncodeError) as error:
        return _complete(backend, join, _failure(backend, None, error), samples())


def _headers(cluster: Cluster, backend: Any, members: list[Json], found: _Found) -> Iterator[Json]:
    """Yields the custom headers of the members, starting with the last of those that this round has read."""
    for id in sorted(
        (member["id"] for member in reversed(members) if member["id"]), key=lambda id: id not in found
    ):
        state = found.get(id) or _states.read(cluster, backend, {id: 0}, progress=False, hidden=True)[id]
        if "member_headers" in state.meta:
            yield from state.meta["member_headers"]
        elif state.slots:
            view = cluster.view(state.slots[-1].id) or {}
            is_join = view.get("spec", {}).get("kind") == cluster.chord_kind
            if not is_join and (payload := cluster.payload_of(view)):
                yield _propagation.custom(Message.decode(payload).headers)


def _unused_slots(cluster: Cluster, ids: Sequence[str]) -> dict[str, int]:
    """Returns the next slot of each used ID and of its records, as when a frozen chord is applied again."""
    keys = dict.fromkeys([*ids, *map(_records.state_key, ids)], 0)
    last = {key: slots[-1] for key, slots in _slots.scan(cluster, keys).items() if slots}
    # A revoked member is not published.
    return {id: slot.number if _is_revoked(cluster, slot) else slot.number + 1 for id, slot in last.items()}


def _is_revoked(cluster: Cluster, slot: _slots.Slot) -> bool:
    view = cluster.view(slot.id) if (slot.outcome or {}).get("state") == "cancelled" else None
    return view is not None and _revocation.blocks_publication(cluster, slot.id, view)


def _members(
    cluster: Cluster, backend: Any, key: str, name: str, results: Sequence[Any], starts: Mapping[str, int]
) -> list[Json]:
    """Returns at most `_MEMBERS_MAX` members for `results`, and submits the inner joins among them."""

    def inner(inner_key: str, members: list[Json], is_part: bool) -> Json:
        _submit_first(cluster, backend, {"key": inner_key, "name": name}, members)
        return {"id": inner_key, "is_part": is_part}

    members = []
    for index, result in enumerate(results):
        if isinstance(result, ResultSet):
            nested = f"{key}/{index}"
            members.append(
                inner(nested, _members(cluster, backend, nested, name, result.results, starts), False)
            )
        else:
            id = str(result.id)
            record_start = starts.get(_records.state_key(id), 0)
            members.append({"id": id, "start": starts.get(id, 0), "record_start": record_start})
    while (count := len(members)) > _MEMBERS_MAX:
        offsets = range(0, count, _MEMBERS_MAX)
        members = [inner(f"{key}/{at} of {count}", members[at : at + _MEMBERS_MAX], True) for at in offsets]
    return members


def _submit_first(cluster: Cluster, backend: Any, join: Json, members: list[Json]) -> None:
    join = {**join, "round": 0, "members": _pack(backend, members)}
    _submit(cluster, join, {"delay": f"{round(_POLL_SECONDS_MIN * 1000)}ms"}, cluster.open_transaction())


def _submit(cluster: Cluster, join: Json, timing: Json, connection: Any = None) -> None:
    task = {
        "kind": cluster.chord_kind,
        "name": join["name"],
        "priority": INTERNAL_PRIORITY,
        "retries": INTERNAL_RETRIES,
        "payload": _codec.limited(join, f"the state of the {join['name']}"),
        **timing,
    }
    cluster.submit(_slots.task_id(cluster, join["key"], join["round"]), task, connection)


def _pack(backend: Any, members: list[Json]) -> Json:
    return _codec.pack(backend.encode(members), backend.content_type)


def _collect(cluster: Cluster, backend: Any, previous: list[Json]) -> tuple[list[Json], _Found]:
    """Returns the members with the outcomes that are now known, and the states that were read."""
    starts = {member["id"]: member.get("start", 0) for member in previous if "status" not in member}
    record_starts = {member["id"]: member.get("record_start", 0) for member in previous}
    found = _states.read(cluster, backend, starts, record_starts, progress=False, hidden=True)
    members: list[Json] = []
    added = []
    for member in previous:
        if "status" in member:
            members.append(member)
            continue
        state = found[member["id"]]
        added += [id for slot in state.slots for id in cluster.result_of(slot.outcome).get("added", ())]
        if state.is_ready:
            culprit = state.meta.get("culprit", member["id"])
            member = {**member, "id": culprit, "status": state.meta["status"], "result": state.meta["result"]}
            if errbacks := state.meta.get("errbacks"):
                member["errbacks"] = errbacks
        elif state.is_expired:
            member = _failure(backend, member["id"], ResultExpired(member["id"]))
        elif state.next_start:
            member = {**member, "start": state.next_start}
        members.append(member)
    known = {member["id"] for member in previous}
    return members + [{"id": id} for id in dict.fromkeys(added) if id not in known], found


def _continue(
    cluster: Cluster,
    backend: Any,
    join: Json,
    changed: list[Json] | None,
    missing: list[str],
    unfinished: list[str],
) -> None:
    """Submits the next round, or raises `Snooze`. Raises `ChordError` if a member never appears."""
    following = {**join, "round": join["round"] + 1, "polls": False}
    if changed:
        following["members"] = _pack(backend, changed)
    if len(unfinished) == len(missing) <= _MEMBERS_MAX:
        try:
            _submit(cluster, following, {"after": dict.fromkeys(unfinished, "always")})
            return
        except RequestError as error:
            # The cluster rejects a dependency on a row of the outbox.
            if error.status not in (400, 404, 409):
                raise
    if changed or not join.get("polls"):
        timing = {"delay": f"{round(_POLL_SECONDS_MIN * 1000)}ms", "rate": _POLL_RATE}
        _submit(cluster, {**following, "polls": True}, timing)
        return
    delivery, conf = _delivery.current(), backend.app.conf
    assert delivery is not None
    waited = (now_ms() - delivery.context._start["submitted_ms"]) / 1000
    limit = conf.get("result_chord_expires") or backend.expires
    limit = limit.total_seconds() if isinstance(limit, timedelta) else limit
    if limit and waited > limit and not unfinished:
        raise ChordError(f"the member {missing[0]} has no result after {waited:.0f} s")
    raise Snooze(min(max(waited / 4, _POLL_SECONDS_MIN), _POLL_SECONDS_MAX))


def _combine(members: list[Json]) -> Json:
    """Returns the first failed member, or a member with the list of all results."""
    results: list[Any] = []
    for member in members:
        if member["status"] in states.PROPAGATE_STATES:
            return {
                **member,
                "errbacks": sorted({key for each in members for key in each.get("errbacks", ())}),
            }
        results += member["result"] if member.get("is_part") else [member["result"]]
    return {"id": None, "status": states.SUCCESS, "result": results}


def _failure(backend: Any, id: str | None, error: Exception) -> Json:
    return {"id": id, "status": states.FAILURE, "result": backend.prepare_exception(error)}


def _complete(backend: Any, join: Json, outcome: Json, samples: list[Json]) -> str | None:
    """Returns the outcome of an inner join, or passes that of the whole header to the body."""
    if "body" not in join:
        meta = {"status": outcome["status"], "result": outcome["result"], "member_headers": samples}
        if outcome["status"] != states.SUCCESS:
            meta.update(culprit=outcome["id"], errbacks=outcome.get("errbacks"))
        cluster: Cluster = backend._cluster
        return cluster.encode_result(_states.entry_of(backend, meta), "the list of a chord's results")
    app, packed = backend.app, join["body"]
    accept = serialization.prepare_accept_content(app.conf.accept_content)
    body = app.signature(
        serialization.loads(_codec.unpack(packed), packed["type"], packed["encoding"], accept)
    )
    headers = samples[0] if samples else {}
    if delivery := _delivery.current():
        explicit = set(_propagation.explicit_names(body))
        shared = (name for name in headers if (name, headers[name]) in samples[-1].items())
        delivery.inherited_headers = {name: headers[name] for name in shared if name not in explicit}
        delivery.stale_headers = _propagation.stale(headers.keys() | explicit)
    _propagation.run(app, headers, lambda: _call_body(backend, join, outcome, body, headers))
    return None


def _call_body(backend: Any, join: Json, outcome: Json, body: Any, headers: Json) -> None:
    try:
        if outcome["status"] != states.SUCCESS:
            cause = backend.exception_to_python(outcome["result"])
            source = f"Dependency {outcome['id']} raised" if outcome["id"] else "Join error:"
            raise ChordError(f"{source} {cause!r}") from cause
        try:
            with _as_last_member(backend.app, join, headers):
                body.delay(outcome["result"])
        except Exception as error:
            if is_transient(error):
                # The join's next attempt publishes the same messages.
                raise
            raise ChordError(f"Callback error: {error!r}") from error
    except ChordError as error:
        logger().exception("the %s has failed: %s", join["name"], error)
        # An errback that Celery calls directly can leave a context that the next stand-in does not replace.
        worker = backend._cluster.app
        worker._is_process_spent = worker._process_kind is not None
        if delivery := _delivery.current():
            delivery.nested_errbacks = set(outcome.get("errbacks", ()))
            delivery.errbacks.update(delivery.nested_errbacks)
        backend.chord_error_from_stack(body, error)


def _digest(errback: Json) -> str:
    call = [errback["task"], list(errback.get("args") or ()), errback.get("kwargs")]
    return hashlib.sha256(repr(call).encode()).hexdigest()[:16]


@contextmanager
def _as_last_member(app: Any, join: Json, headers: Json) -> Iterator[None]:
    """Celery takes the parent and the root of a message from the current task."""
    task = app.tasks["celery.chord"]
    task.push_request(
        headers, id=join["parent_id"], root_id=join["root_id"], called_directly=False, delivery_info={}
    )
    _task_stack.push(task)
    try:
        yield
    finally:
        _task_stack.pop()
        task.pop_request()
