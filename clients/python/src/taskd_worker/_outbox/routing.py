"""Responds to the requests of handles whose tasks are still rows.

The cluster is asked first, so the database has no effect on the handle of a task that the cluster knows.
"""

from __future__ import annotations

import asyncio
import json
import re
import time
from collections.abc import Callable, Generator, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from .._client.backoff import Backoff
from .._client.transport import Request, Transport, adrive, drive
from .._encoding import json as _json
from .._errors import RequestError
from . import ownership, sql
from .database import TIMEOUT_SECONDS, Row
from .delivery import Delivery, Rejection, Upload
from .session import cluster_of
from .table import PENDING, Table, is_outcome_unknown
from .upload import upload

if TYPE_CHECKING:
    from .._client import Client

T = TypeVar("T")

# A request, a blocking call or a pause in seconds.
_Step = Request | Callable[[], object] | float
_Route = Generator[_Step, Any, T]

_TASK_PATH = re.compile(r"/v1/(?:tasks|runs)/([0-9a-f]{32})(/cancel|/(?:signals|messages|published)/.+)?")

_QUICK_SECONDS = sql.seconds("quick_ms")
_POLL_SECONDS_MIN = sql.seconds("poll_min_ms")
_POLL_SECONDS_MAX = sql.seconds("poll_max_ms")

_LOCKED = Rejection("its row is locked", False)

# The task state that represents each state of a row that has no task.
_STATES = {"ready": "queued", "invalid": "failed"}


def view_of(row: Row) -> dict[str, Any]:
    """Describes a row like a task."""
    view = {"id": row["id"], "state": _STATES.get(row["state"], row["state"]), "attempt_count": 0}
    # Discarding such a row does not change its outcome.
    if is_outcome_unknown(row["error"]):
        view |= {"state": "failed", "error": {"message": row["error"]}}
    elif row["state"] == "invalid":
        view["error"] = {"message": f"the outbox could not submit the task: {row['error']}"}
    elif row["state"] == "cancelled":
        view["error"] = {"message": "the task was cancelled in the outbox"}
    return view


class Router(Transport):
    def __init__(self, table: Table, client: Client) -> None:
        self._table = table
        self._client = client
        self._cluster: str | None = None

    def request(self, request: Request) -> dict[str, Any]:
        return dict(drive(self._route(request), self._perform))

    async def arequest(self, request: Request) -> dict[str, Any]:
        return dict(await adrive(self._route(request), self._aperform))

    def _perform(self, step: _Step) -> object:
        if isinstance(step, Request):
            return self._client.direct.request(step)
        return (step if callable(step) else partial(time.sleep, step))()

    async def _aperform(self, step: _Step) -> object:
        if isinstance(step, Request):
            return await self._client.direct.arequest(step)
        return await (asyncio.to_thread(step) if callable(step) else asyncio.sleep(step))

    def _route(self, request: Request) -> _Route[Any]:
        if request.path == "/v1/tasks/wait":
            return (yield from self._wait(request))
        match = _TASK_PATH.fullmatch(request.path)
        if not match or (request.method == "PUT" and not match[2]):
            return (yield request)
        id, action = match[1], match[2] or ""
        for attempt in (request._replace(deadline=time.monotonic() + _QUICK_SECONDS), request):
            try:
                return (yield attempt)
            except RequestError as error:
                if error.status != 404 and (attempt is request or not _is_transient(error)):
                    raise
                if row := (yield from self._find([id], error.status == 404, None)).get(id):
                    break
                if error.status == 404:
                    raise
        assert row is not None
        is_event = action.startswith(("/signals/", "/messages/"))
        if action == "/cancel" and row["state"] in PENDING:
            yield partial(self._table.cancel, id)
            row = (yield from self._find([id], True, None)).get(id, row)
        elif is_event and row["state"] in PENDING:
            # Only the cluster stores events, so the row is submitted without waiting for its turn.
            row = yield from self._deliver(row)
        if row["state"] == "sent":
            return (yield request._replace(path=request.path.replace(id, row["task_id"], 1)))
        if not is_event:
            return view_of(row)
        raise RequestError(f"task {id} accepts no signals or messages: its outbox row is {row['state']}", 409)

    def _deliver(self, row: Row) -> _Route[Row]:
        """Submits a row, with retries like a request. Returns the row when it is no longer pending."""
        id, deadline = row["id"], time.monotonic() + self._client.timeout
        delivery = Delivery(self._table, self._client)
        backoff = Backoff(_POLL_SECONDS_MIN, _QUICK_SECONDS)
        uploads: dict[str, Upload] = {}
        while True:
            try:
                yield self._check_owner
                if row["is_large"] and not uploads:
                    uploads[id] = yield partial(upload, self._table, self._client, id)
                _, rejections = yield partial(delivery.deliver, [id], uploads)
                reason, is_denied, is_stale = next(iter(rejections.values()), _LOCKED)
                if is_stale:
                    uploads.clear()
            except RequestError as error:
                if not _is_transient(error):
                    raise
                reason, is_denied = str(error), False
            row = (yield from self._find([id], True, deadline)).get(id, row)
            if row["state"] not in PENDING:
                return row
            pause = backoff.next_delay()
            if is_denied or time.monotonic() + pause >= deadline:
                message = f"cannot reach task {id}, which is still in the outbox: {reason}"
                raise RequestError(message, 403 if is_denied else 503)
            yield pause

    def _check_owner(self) -> None:
        owner = self._table.owner()
        if owner not in (None, self._cluster):
            self._cluster = cluster_of(self._client)
            ownership.check(self._table, owner, self._cluster)

    def _wait(self, request: Request) -> _Route[Any]:
        fields = json.loads(request.body)
        ids = fields["ids"]
        try:
            response = yield request
        except RequestError as error:
            rows = (yield from self._find(ids, False, request.deadline)) if _is_transient(error) else {}
            # The wait for a row that has no task yet continues during an outage.
            finished = _finished(rows.values())
            if finished or any(row["state"] in PENDING for row in rows.values()):
                return {"tasks": finished, "unknown": []}
            raise
        if not (unknown := response.get("unknown")):
            return response
        rows = yield from self._find(unknown, True, request.deadline)
        tasks = [*response["tasks"], *_finished(rows.values())]
        unknown = [id for id in unknown if id not in rows]
        # The IDs that the caller uses for each task. With `key` or `unique`, several rows can have one task.
        names: dict[str, list[str]] = {}
        for id in {*ids}.difference(unknown, (task["id"] for task in tasks)):
            if id not in rows or rows[id]["state"] == "sent":
                names.setdefault(rows[id]["task_id"] if id in rows else id, []).append(id)
        # A row is polled more often as it becomes due, and less often the longer it has been waiting.
        pauses = [abs(row["late_ms"]) / 4000 for row in rows.values() if row["state"] != "sent"]
        pause = min(max(min(pauses), _POLL_SECONDS_MIN), _POLL_SECONDS_MAX) if pauses else request.wait
        wait = 0.0 if tasks or unknown else min(pause, request.wait)
        if request.deadline is not None:
            wait = min(wait, max(request.deadline - time.monotonic(), 0))
        if not names:
            yield wait
            return {"tasks": tasks, "unknown": unknown}
        body = _json.dumps({**fields, "ids": list(names), "wait_ms": round(wait * 1000)}).encode()
        response = yield request._replace(body=body, wait=wait)
        tasks += [{**task, "id": id} for task in response["tasks"] for id in names[task["id"]]]
        return {
            "tasks": tasks,
            "unknown": unknown + [id for task in response["unknown"] for id in names[task]],
        }

    def _find(self, ids: list[str], is_required: bool, deadline: float | None) -> _Route[dict[str, Row]]:
        """Reads rows. Retries like a request if the table is required, and otherwise ignores an error."""
        deadline = deadline or time.monotonic() + self._client.timeout
        while True:
            timeout = min(max(deadline - time.monotonic(), _QUICK_SECONDS), TIMEOUT_SECONDS)
            try:
                rows: dict[str, Row] = yield partial(self._table.find, ids, timeout)
                return rows
            except RequestError:
                if not is_required:
                    return {}
                if time.monotonic() >= deadline:
                    raise
            yield min(_QUICK_SECONDS / 2, max(deadline - time.monotonic(), 0))


def _finished(rows: Iterable[Row]) -> list[dict[str, Any]]:
    return [view_of(row) for row in rows if row["state"] in ("cancelled", "invalid")]


def _is_transient(error: RequestError) -> bool:
    return error.status is None or error.status >= 500 or error.status in (408, 429)
