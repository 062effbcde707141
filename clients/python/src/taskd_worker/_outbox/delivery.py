"""Submits rows under their own IDs, so that a repeated submission creates no second task."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

from .._client import Client
from .._client import waiting as _waiting
from .._client.transport import Request
from .._encoding import json as _json
from .._errors import RequestError
from .._log import logger
from . import sql
from .database import Row
from .table import UNCANCELLED, UNKNOWN, Table

BATCH_BYTES_MAX = sql.number("batch_max_bytes")
_BATCH_BYTES_MIN = sql.number("batch_min_bytes")
_DOUBT_MS = sql.number("doubt_ms")
_MARGIN_MS = sql.number("doubt_margin_ms")

_STALE = "stale_value"

_UNCONFIRMED = "an earlier submission was not confirmed"
_PURGED = f"{_UNCONFIRMED}, and the cluster may have purged its task since then"
_MERGED = f"{_UNCONFIRMED}, and may have been merged into another task"
_FOREIGN = f"{_UNCONFIRMED}, and came from a relay whose token has another owner"


class _Task(NamedTuple):
    row: Row
    body: bytes
    # Set if the body is only a probe: the reason why the row might otherwise run twice.
    doubt: str | None = None


class Rejection(NamedTuple):
    """The reason why rows of a kind have to wait."""

    message: str
    is_denied: bool
    # True if a payload has to be uploaded again.
    is_stale: bool = False


class Upload(NamedTuple):
    """A large row's document with a reference as its payload, or the reason why it cannot have one."""

    document: str | None = None
    error: str | None = None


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
        self._completed: set[str] = set()

    def deliver(
        self,
        ids: list[str],
        uploads: Mapping[str, Upload] | None = None,
        admit: Callable[[list[Row]], list[Row]] = lambda rows: rows,
    ) -> tuple[int, dict[str, Rejection]]:
        """Returns the number of rows that were pending, and the rejections by kind. Raises `RequestError`.

        Each large row needs an entry in `uploads`. `admit` returns the claimed rows that may be submitted.
        """
        rows = self._table.claim(ids) if ids else []
        if uploads:
            rows = [row | uploads[row["id"]]._asdict() if row["id"] in uploads else row for row in rows]
        rejections: dict[str, Rejection] = {}
        self._absent = _first_claims(rows)
        try:
            self._submit(self._tasks(admit(rows)), rejections)
        finally:
            self._table.unclaim(self._absent)
        return len(rows), rejections

    def take_completed(self) -> set[str]:
        """Returns the kinds of the pending rows that have become sent or invalid since the previous call."""
        completed, self._completed = self._completed, set()
        return completed

    def outcomes(self, ids: Iterable[str]) -> tuple[dict[str, _waiting.Outcome], bool]:
        """Returns the outcomes of finished and unknown tasks, and whether all others are unfinished."""
        found: dict[str, _waiting.Outcome] = {}
        is_complete = True
        unique = list(set(ids))
        for start in range(0, len(unique), _waiting.IDS_MAX):
            rest = set(unique[start : start + _waiting.IDS_MAX])
            try:
                # While the archive is down, a response omits unknown tasks, or fails if it would be empty.
                while rest and (more := self._client.direct.run(_waiting.outcomes(rest, None, wait=False))):
                    found |= more
                    rest -= more.keys()
            except RequestError as error:
                if error.status != 504:
                    raise
                is_complete = False
        return found, is_complete

    def recover(self, kind: str, ids: list[str]) -> dict[str, str | None]:
        """Records the tasks that unconfirmed rows were merged into. Raises `RequestError`.

        Returns the IDs for which the cluster names no task, each with the reason if it may have one.
        """
        self._check()
        body = b'{"tasks":[%b]}' % b",".join(_probe(id, kind) for id in ids)
        try:
            response = self._client.direct.request(Request("POST", "/v1/tasks", body, once=True))
        except RequestError as error:
            if error.status not in (400, 409, 413):
                raise
            if half := len(ids) // 2:
                return self.recover(kind, ids[:half]) | self.recover(kind, ids[half:])
            return {ids[0]: f"{_UNCONFIRMED}, and its lookup was rejected: {error}"}
        results = dict(zip(ids, _results(response, len(ids)), strict=True))
        errors = {id: result["error"] for id, result in results.items() if result.get("error")}
        self._table.mark_sent({id: results[id]["id"] for id in ids if id not in errors})
        return {
            id: _FOREIGN if error["kind"] == "conflict" else None
            for id, error in errors.items()
            if _is_final(error, is_probe=True)
        }

    def settle(self, rows: list[Row], reasons: Mapping[str, str | None]) -> None:
        """Completes the cancellation of rows that `recover` has just returned with `reasons`.

        A row becomes `cancelled` only if the cluster would have retained its ID.
        """
        doubts = self._doubts(rows, ("unique", "idempotency_key"))
        doubts |= {row["id"]: reason for row in rows if (reason := reasons[row["id"]])}
        self._table.mark_cancelled({row["id"]: None for row in rows if row["id"] not in doubts})
        errors = {id: f"{UNCANCELLED}: {doubt}" for id, doubt in doubts.items()}
        self._mark_invalid(errors, is_cancelling=True)

    def _doubts(self, rows: list[Row], merging: tuple[str, ...]) -> dict[str, str]:
        """Returns the rows whose IDs the cluster may have purged, each with the reason.

        Call this after looking up their IDs, because the cluster keeps purging. `merging` are the fields with
        which a row's ID is known only as an alias.
        """
        retained_ms = self._retained_ms() if rows else 0
        rows = [row for row in rows if row["doubt_ms"] + _MARGIN_MS >= retained_ms]
        doubts = dict.fromkeys(self._table.with_fields([row["id"] for row in rows], merging), _MERGED)
        return doubts | {row["id"]: _PURGED for row in rows if row["doubt_ms"] > _DOUBT_MS}

    def _tasks(self, rows: list[Row]) -> list[_Task]:
        """Returns the submissions of the rows that need one, and marks the others."""
        if repeated := [row for row in rows if row["doubt_ms"]]:
            logger().info(
                "repeating %d unconfirmed submissions, such as %s", len(repeated), repeated[0]["id"]
            )
        old = {row["id"] for row in rows if row["doubt_ms"] > _DOUBT_MS}
        found, is_complete = self.outcomes(old)
        known = {id for id in old if found.get(id, is_complete)}
        # The idempotency key of a row protects its repetition.
        doubts = self._doubts([row for row in repeated if row["id"] not in known], ("unique",))
        # The archive knows tasks whose IDs the leader has purged, and would accept again.
        finished = {id: id for id in old if found.get(id)}
        self._table.mark_sent(finished)
        tasks, errors = [], {}
        for row in rows:
            if row["id"] in finished:
                continue
            try:
                tasks.append(_task(row, doubts.get(row["id"])))
            except (ValueError, RecursionError) as error:
                errors[row["id"]] = str(error)
        self._mark_invalid(errors)
        self._completed |= {row["kind"] for row in rows if row["id"] in finished or row["id"] in errors}
        return tasks

    def _submit(self, tasks: list[_Task], rejections: dict[str, Rejection]) -> None:
        # A row must not overtake one of its kind that an earlier request could not submit.
        tasks = [task for task in tasks if task.row["kind"] not in rejections]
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
        for task, result in zip(tasks, results, strict=True):
            row = task.row
            if not (error := result.get("error")):
                sent[row["id"]] = result["id"]
                continue
            if _is_final(error, is_probe=bool(task.doubt)):
                invalid[row["id"]] = _reason(task, error["message"])
                continue
            is_denied = error.get("code") == "forbidden"
            is_stale = error.get("code") == _STALE
            rejections[row["kind"]] = Rejection(error["message"], is_denied, is_stale)
            if is_denied or is_stale or error["kind"] in ("full", "no_leader"):
                self._absent |= _first_claims([row])
        self._table.mark_sent(sent)
        self._mark_invalid(invalid)
        self._completed |= {row["kind"] for row, *_ in tasks if row["id"] in sent or row["id"] in invalid}

    def _mark_invalid(self, errors: dict[str, str], is_cancelling: bool = False) -> None:
        errors = {id: _json.shortened(error.replace("\0", ""), 1024) for id, error in errors.items()}
        self._table.mark_invalid(errors, is_cancelling)
        for id, error in list(errors.items())[:3]:
            logger().error("outbox row %s is invalid: %s", id, error)


def _results(response: dict[str, Any], count: int) -> list[Any]:
    results = response.get("tasks")
    if not isinstance(results, list) or len(results) != count:
        raise RequestError("the response to a submission is not from a taskd node")
    return results


def _is_final(error: dict[str, Any], is_probe: bool) -> bool:
    # The cluster looks up the ID before it checks the limits.
    kinds = ("invalid", "conflict", "full") if is_probe else ("invalid", "conflict")
    return error["kind"] in kinds and error.get("code") not in ("forbidden", _STALE)


def _first_claims(rows: list[Row]) -> dict[str, str]:
    return {row["id"]: row["claim"] for row in rows if not row["doubt_ms"]}


def _probe(id: str, kind: str) -> bytes:
    """Returns a submission that resolves a known ID or alias. Otherwise, its dependency makes it invalid."""
    after = {os.urandom(16).hex(): "success"}
    return _json.dumps({"id": id, "kind": kind, "worker": True, "after": after}).encode()


def parse(row: Row, bytes_max: int) -> dict[str, Any]:
    """Returns a row's task. Raises `ValueError` or `RecursionError` if it cannot be submitted."""
    if row["document"] is None:
        raise ValueError(f"the document is larger than {bytes_max} bytes")
    task = json.loads(row["document"])
    # Write access to the table must not be sufficient to run commands with the relay's token.
    is_worker_task = isinstance(task, dict) and task.get("worker") is True and task.get("kind") == row["kind"]
    if not is_worker_task or task.keys() & {"after", "ref", "job"}:
        raise ValueError("the document is not a single worker task of the row's kind")
    return dict(task)


def _task(row: Row, doubt: str | None) -> _Task:
    """Raises `ValueError` if the row cannot be submitted."""
    if error := row.get("error"):
        raise ValueError(_reason(_Task(row, b""), error))
    task = parse(row, BATCH_BYTES_MAX)
    if doubt and task.get("on_lost") == "fail":
        return _Task(row, _probe(row["id"], row["kind"]), doubt)
    if doubt:
        logger().warning("task %s may run twice: %s", row["id"], doubt)
    if "delay" in task:
        task["delay"] = f"{max(round(-row['late_ms']), 0)}ms"
    return _Task(row, _json.dumps({**task, "id": row["id"]}).encode())


def _reason(task: _Task, message: str) -> str:
    """Returns the error of a row whose submission was rejected with `message`."""
    if task.doubt:
        return f"{UNKNOWN}: {task.doubt}; on_lost forbids a second run"
    if task.row["doubt_ms"]:
        return f"{UNKNOWN}: {_UNCONFIRMED}, and its repetition was rejected: {message}"
    return message
