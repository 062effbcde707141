"""Submits the held rows: the large ones, and the small ones that share an ordering key with an earlier one.

They form a line of their own, so that the storage delays no other row. One payload at a time is read and
uploaded, in a thread, which bounds the relay's memory. See HELD ROWS in the definition.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from typing import NamedTuple

from .._client import Client
from .._client.backoff import Backoff
from .._errors import RequestError
from . import sql
from .database import Row
from .delivery import BATCH_BYTES_MAX, Delivery, Upload, parse
from .rows import ordering_keys
from .table import CHUNK_ROWS, Table
from .upload import upload

_REPORT_SECONDS = sql.seconds("report_ms")
_UPLOAD_SECONDS = sql.seconds("upload_ms")


class _Transfer(NamedTuple):
    row: Row
    started_at: float
    result: Future[Upload]


class _Pause(NamedTuple):
    message: str
    until: float
    backoff: Backoff


class HeldRows:
    def __init__(self, table: Table, client: Client, delivery: Delivery, warn: Callable[[str], None]) -> None:
        self._table = table
        self._client = client
        self._delivery = delivery
        self._warn = warn
        self._rows: list[Row] = []
        self._reload_at = 0.0
        self._transfer: _Transfer | None = None
        # The uploads of rows that have not been submitted yet.
        self._uploads: dict[str, Upload] = {}
        # A pause remains as the kind's problem until one of its held rows has been completed.
        self._pauses: dict[str, _Pause] = {}

    def observe(self, survey: Row) -> None:
        """Starts a round. Raises `DatabaseError`."""
        if survey["held"] is None:
            self._replace([])
        elif not self._rows or time.monotonic() >= self._reload_at:
            self._reload()

    def kinds(self) -> set[str]:
        """Returns the kinds that have due rows."""
        return {row["kind"] for row in self._rows}

    def is_busy(self) -> bool:
        """Returns true if an upload is likely to end soon."""
        return self._transfer is not None and time.monotonic() < self._transfer.started_at + _REPORT_SECONDS

    def problems(self) -> dict[str, str]:
        """Returns the reasons why the held rows of kinds wait."""
        messages = {kind: pause.message for kind, pause in self._pauses.items()}
        if self._transfer and (seconds := time.monotonic() - self._transfer.started_at) > _UPLOAD_SECONDS:
            messages[self._transfer.row["kind"]] = f"an upload has been running for {seconds:.0f} s"
        return {kind: _describe(kind, message) for kind, message in messages.items()}

    def admit(self, rows: list[Row]) -> list[Row]:
        """Holds the claimed rows that would overtake a held one, and returns the others."""
        # A claimed row has a turn only if a held one is due.
        keyed = [(row, keys) for row in rows if row["turn"] is not None and (keys := _keys_of_document(row))]
        if not keyed:
            return rows
        self._reload()
        first_turns = {key: row["turn"] for row in reversed(self._rows) for key in _keys_of_lane(row)}
        lanes = {}
        for row, keys in keyed:
            if any(first_turns.get(key, math.inf) <= row["turn"] for key in keys):
                lanes[row["id"]] = " ".join([sql.constant("small_lane"), *keys])
                first_turns |= {key: min(first_turns.get(key, math.inf), row["turn"]) for key in keys}
        if lanes:
            self._reload_at = 0
            self._table.mark_held(lanes)
            self._reload()
        return [row for row in rows if row["id"] not in lanes]

    def advance(self, rooms: Mapping[str, int], backlogged: set[str]) -> int:
        """Submits the rows that are prepared, and starts the next upload. Raises `RequestError`.

        Returns the number of rows that were tried. Rows of `backlogged` kinds delay no other kinds.
        """
        self._collect()
        batch, candidates = self._choose({kind: rooms[kind] for kind in rooms if not self._is_paused(kind)})
        count = self._submit(batch) if batch else 0
        for row in candidates if self._transfer is None else ():
            if not (self._is_paused(row["kind"]) or self._may_overtake(row, backlogged)):
                self._start(row)
                break
        return count

    def _is_paused(self, kind: str) -> bool:
        return kind in self._pauses and time.monotonic() < self._pauses[kind].until

    def _may_overtake(self, row: Row, backlogged: set[str]) -> bool:
        # The keys of ready rows are unknown, so a row with a key waits for all of them.
        return bool(_keys_of_lane(row)) and self._table.is_preceded(row["id"], backlogged - {row["kind"]})

    def _choose(self, rooms: dict[str, int]) -> tuple[list[Row], list[Row]]:
        """Returns the rows that can be submitted now, and each kind's next row that needs an upload."""
        batch: list[Row] = []
        candidates: dict[str, Row] = {}
        blocked: set[str] = set()
        size = 0
        for row in self._rows:
            kind = row["kind"]
            keys = _keys_of_lane(row)
            may_go = rooms.get(kind, 0) > 0 and blocked.isdisjoint(keys)
            if may_go and row["is_large"] and row["id"] not in self._uploads:
                candidates.setdefault(kind, row)
            elif may_go and size < BATCH_BYTES_MAX and len(batch) < CHUNK_ROWS:
                batch.append(row)
                rooms[kind] -= 1
                size += row["bytes"]
                # The cluster can reject a reference alone, and accept the rest of the request.
                if not row["is_large"]:
                    continue
            blocked.update(keys)
        return batch, list(candidates.values())

    def _submit(self, batch: list[Row]) -> int:
        ids = {row["id"] for row in batch}
        reload_at = self._reload_at
        self._reload_at = 0
        count, rejections = self._delivery.deliver(list(ids), self._uploads)
        for row in batch:
            rejection = rejections.get(row["kind"])
            if rejection is None:
                self._pauses.pop(row["kind"], None)
            if rejection is None or rejection.is_stale:
                self._uploads.pop(row["id"], None)
        for kind, rejection in rejections.items():
            self._pause(kind, rejection.message)
        # Otherwise, only the table shows which rows remain.
        if count == len(batch) and not rejections:
            self._replace([row for row in self._rows if row["id"] not in ids])
            self._reload_at = reload_at
        return count

    def _start(self, row: Row) -> None:
        result: Future[Upload] = Future()

        def work() -> None:
            try:
                result.set_result(upload(self._table, self._client, row["id"]))
            except Exception as error:  # noqa: BLE001 - `_collect` reports it
                # The traceback would retain the payload.
                result.set_exception(RequestError(str(error) or type(error).__name__))

        # An upload that the relay's exit interrupts has no effect.
        threading.Thread(target=work, name="taskd-outbox-upload", daemon=True).start()
        self._transfer = _Transfer(row, time.monotonic(), result)

    def _collect(self) -> None:
        if self._transfer is None or not self._transfer.result.done():
            return
        row, _, result = self._transfer
        self._transfer = None
        if error := result.exception():
            self._pause(row["kind"], str(error))
        else:
            self._uploads[row["id"]] = result.result()

    def _pause(self, kind: str, message: str) -> None:
        previous = self._pauses.get(kind)
        backoff = previous.backoff if previous else Backoff(_REPORT_SECONDS, _UPLOAD_SECONDS)
        self._pauses[kind] = _Pause(message, time.monotonic() + backoff.next_delay(), backoff)
        self._warn(_describe(kind, message))

    def _reload(self) -> None:
        self._replace(self._table.held())
        self._reload_at = time.monotonic() + _REPORT_SECONDS

    def _replace(self, rows: list[Row]) -> None:
        self._rows = rows
        ids = {row["id"] for row in rows}
        kinds = self.kinds()
        self._uploads = {id: entry for id, entry in self._uploads.items() if id in ids}
        self._pauses = {kind: pause for kind, pause in self._pauses.items() if kind in kinds}


def _keys_of_lane(row: Row) -> list[str]:
    return str(row["lane"]).split()[1:]


def _keys_of_document(row: Row) -> list[str]:
    try:
        return ordering_keys(parse(row, BATCH_BYTES_MAX))
    except (ValueError, RecursionError):
        # The delivery makes the row invalid.
        return []


def _describe(kind: str, message: str) -> str:
    return f"the outbox cannot submit large rows of {kind}: {message}"
