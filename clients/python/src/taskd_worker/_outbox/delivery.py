"""Submits rows under their own IDs, so that a repeated submission creates no second task."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from .. import _json, _waiting
from .._client import Client
from .._errors import RequestError
from .._log import logger
from .._transport import Request
from .database import Row
from .table import Table

# Half of the limit for the payloads of one request. Every valid document is smaller.
BATCH_BYTES_MAX = 2 * 1024 * 1024
_BATCH_BYTES_MIN = 16 * 1024

# By default, the cluster retains an ID for a day, or until 500,000 later tasks have been purged. A busy
# cluster can reach that number within this time.
_DOUBT_MS = 5 * 60 * 1000

# Covers the time from a claim to its submission, and the drift between the database and the leader.
_MARGIN_MS = 60_000

_IN_DOUBT = "an earlier submission was not confirmed, and the cluster may have purged its task since then"
_MERGED = "an earlier submission was not confirmed, and may have been merged into a task that has started"


class _Task(NamedTuple):
    row: Row
    body: bytes


class Rejection(NamedTuple):
    """The reason why rows of a kind have to wait."""

    message: str
    is_denied: bool


class Delivery:
    def __init__(
        self,
        table: Table,
        client: Client,
        check: Callable[[], None] = lambda: None,
        is_granted: Callable[[str], bool] = lambda _: False,
        retained_ms: Callable[[], int] = lambda: 0,
    ) -> None:
        """`check` is called before each submission, and can raise an exception to prevent it.

        `is_granted` returns true if the cluster confirms that the token may submit a kind. `retained_ms`
        returns a time such that the cluster still knows every ID that was submitted within it.
        """
        self._table = table
        self._client = client
        self._check = check
        self._is_granted = is_granted
        self._retained_ms = retained_ms
        self._bytes_max = BATCH_BYTES_MAX
        # The claims of the current rows that the cluster cannot have stored.
        self._absent: dict[str, str] = {}

    def deliver(self, ids: list[str]) -> tuple[int, dict[str, Rejection]]:
        """Returns the number of rows that were pending, and the rejections by kind. Raises `RequestError`."""
        rows = self._table.claim(ids, BATCH_BYTES_MAX) if ids else []
        rejections: dict[str, Rejection] = {}
        self._absent = _first_claims(rows)
        try:
            self._submit(self._tasks(rows), rejections)
        finally:
            self._table.unclaim(self._absent)
        return len(rows), rejections

    def outcomes(self, ids: Iterable[str]) -> tuple[dict[str, _waiting.Outcome], bool]:
        """Returns the outcomes of finished and unknown tasks, and whether all others are unfinished."""
        found: dict[str, _waiting.Outcome] = {}
        rest = set(ids)
        try:
            # While the archive is down, a response omits unknown tasks, or fails if it would be empty.
            while rest and (more := self._client.direct.run(_waiting.outcomes(rest, None, wait=False))):
                found |= more
                rest -= more.keys()
        except RequestError as error:
            if error.status != 504:
                raise
            return found, False
        return found, True

    def recover(self, kind: str, ids: list[str]) -> set[str]:
        """Records the tasks that unconfirmed rows were merged into. Returns the IDs that the cluster lacks.

        Only a submission resolves the ID of a merged row. A dependency that does not exist ensures that it is
        otherwise rejected. Raises `RequestError`.
        """
        self._check()
        probe = {"kind": kind, "worker": True, "after": {os.urandom(16).hex(): "success"}}
        body = _json.dumps({"tasks": [{**probe, "id": id} for id in ids]}).encode()
        try:
            response = self._client.direct.request(Request("POST", "/v1/tasks", body, once=True))
        except RequestError as error:
            if error.status not in (400, 409):
                raise
            return set(ids)
        results = dict(zip(ids, _results(response, len(ids)), strict=True))
        errors = {id: result["error"] for id, result in results.items() if result.get("error")}
        self._table.mark_sent({id: results[id]["id"] for id in ids if id not in errors})
        return {id for id, error in errors.items() if _is_invalid(error)}

    def _tasks(self, rows: list[Row]) -> list[_Task]:
        """Returns the submissions of the rows that need one, and marks the others."""
        if repeated := [row for row in rows if row["doubt_ms"]]:
            logger().warning(
                "repeating %d unconfirmed submissions, such as %s", len(repeated), repeated[0]["id"]
            )
        old = {row["id"] for row in rows if row["doubt_ms"] > _DOUBT_MS}
        found, is_complete = self.outcomes(old)
        unknown = {id for id in old if not found.get(id, is_complete)}
        # This must follow the lookup, because the cluster keeps purging.
        retained_ms = self._retained_ms() if repeated else 0
        unknown -= {row["id"] for row in rows if row["doubt_ms"] + _MARGIN_MS < retained_ms}
        # The archive knows tasks whose IDs the leader has purged, and would accept again.
        finished = {id: id for id in old if found.get(id)}
        self._table.mark_sent(finished)
        tasks, errors = [], {}
        for row in rows:
            if row["id"] in finished:
                continue
            try:
                tasks.append(_Task(row, _submission(row, row["id"] in unknown, retained_ms)))
            except (ValueError, RecursionError) as error:
                errors[row["id"]] = str(error)
        self._mark_invalid(errors)
        return tasks

    def _submit(self, tasks: list[_Task], rejections: dict[str, Rejection]) -> None:
        size = sum(len(task.body) for task in tasks)
        fits = len(tasks) == 1 or (tasks and size <= self._bytes_max)
        if fits and (results := self._send(tasks, size)):
            self._record(tasks, results, rejections)
        elif tasks:
            # Bisection finds the row that fails the whole request.
            self._submit(tasks[: len(tasks) // 2], rejections)
            self._submit(tasks[len(tasks) // 2 :], rejections)

    def _send(self, tasks: list[_Task], size: int) -> list[Any] | None:
        """Returns None if the request has to be split."""
        self._check()
        body, rows = b'{"tasks":[%b]}' % b",".join(task.body for task in tasks), [task.row for task in tasks]
        for row in rows:
            self._absent.pop(row["id"], None)
        try:
            response = self._client.direct.request(Request("POST", "/v1/tasks", body, once=True))
        except RequestError as error:
            if error.status in (None, 408, 413, 504):
                # A proxy or a slow link may pass smaller requests.
                self._bytes_max = max(min(size, self._bytes_max) // 2, _BATCH_BYTES_MIN)
            if error.status not in (400, 403, 409, 413):
                raise
            self._absent |= _first_claims(rows)
            # The cluster also denies single tasks, for example because of a lock outside the grant.
            kind, *others = {row["kind"] for row in rows}
            is_kind_denied = error.status == 403 and not others and not self._is_granted(kind)
            if len(tasks) > 1 and not is_kind_denied:
                return None
            code = "forbidden" if is_kind_denied else None
            return [{"error": {"kind": "invalid", "code": code, "message": str(error)}}] * len(tasks)
        self._bytes_max = min(self._bytes_max + self._bytes_max // 16, BATCH_BYTES_MAX)
        return _results(response, len(tasks))

    def _record(self, tasks: list[_Task], results: list[Any], rejections: dict[str, Rejection]) -> None:
        sent, invalid = {}, {}
        for (row, _), result in zip(tasks, results, strict=True):
            if not (error := result.get("error")):
                sent[row["id"]] = result["id"]
                continue
            if _is_invalid(error):
                invalid[row["id"]] = error["message"]
                continue
            is_denied = error.get("code") == "forbidden"
            rejections[row["kind"]] = Rejection(error["message"], is_denied)
            if is_denied or error["kind"] in ("full", "no_leader"):
                self._absent |= _first_claims([row])
        self._table.mark_sent(sent)
        self._mark_invalid(invalid)

    def _mark_invalid(self, errors: dict[str, str]) -> None:
        errors = {id: _json.truncated(error.replace("\0", ""), 1024) for id, error in errors.items()}
        self._table.mark_invalid(errors)
        for id, error in list(errors.items())[:3]:
            logger().error("outbox row %s is invalid: %s", id, error)


def _results(response: dict[str, Any], count: int) -> list[Any]:
    results = response.get("tasks")
    if not isinstance(results, list) or len(results) != count:
        raise RequestError("the response to a submission is not from a taskd node")
    return results


def _is_invalid(error: dict[str, Any]) -> bool:
    return error["kind"] in ("invalid", "conflict") and error.get("code") != "forbidden"


def _first_claims(rows: list[Row]) -> dict[str, str]:
    return {row["id"]: row["claim"] for row in rows if not row["doubt_ms"]}


def _submission(row: Row, in_doubt: bool, retained_ms: int) -> bytes:
    """Raises `ValueError` if the row cannot be submitted."""
    if row["document"] is None:
        raise ValueError(f"the document is larger than {BATCH_BYTES_MAX} bytes")
    task = json.loads(row["document"])
    # Write access to the table must not be sufficient to run commands with the relay's token.
    is_worker_task = isinstance(task, dict) and task.get("worker") is True and task.get("kind") == row["kind"]
    if not is_worker_task or task.keys() & {"after", "ref", "job"}:
        raise ValueError("the document is not a single worker task of the row's kind")
    if in_doubt and task.get("on_lost") == "fail":
        raise ValueError(f"{_IN_DOUBT}; on_lost forbids a second run")
    if in_doubt:
        logger().warning("task %s may run twice: %s", row["id"], _IN_DOUBT)
    elif row["doubt_ms"] > retained_ms and "unique" in task:
        logger().warning("task %s may run twice: %s", row["id"], _MERGED)
    if "delay" in task:
        task["delay"] = f"{max(round(-row['late_ms']), 0)}ms"
    return _json.dumps({**task, "id": row["id"]}).encode()
