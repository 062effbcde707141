"""Encodes tasks as the parameter `rows` of the statement `insert`."""

from __future__ import annotations

import functools
import hashlib
import itertools
import json
import re
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from typing import Any

from .._encoding import json as _json
from .._encoding.references import is_large
from . import sql

_ROWS_MAX = sql.number("chunk_rows")
_CHARACTERS_MAX = sql.number("insert_characters")

# The number of recent start times for which the order of rows is retained.
_TIMES_MAX = 1024

_HOLD_MS = sql.number("hold_ms")

_NON_ASCII = re.compile(r"[^\x00-\x7f]+")


def encode(id: str, kind: str, options: Mapping[str, Any], document: str) -> str:
    """Returns a row. Call this in the order of insertion.

    `options` are fields of the task's document. They must include the payload if that is large.
    """
    at, delay, fair = options.get("at"), options.get("delay"), options.get("fair")
    # Unlike the key, its hash always fits into the index.
    lane = _hash(fair) if fair else ""
    row: dict[str, Any] = {
        "id": id,
        "kind": kind,
        "priority": options.get("priority", 0),
        "lane": sql.constant("debounced") if options.get("debounce") else lane,
        "state": "scheduled" if at or delay else "ready",
        "delay_ms": int(delay.removesuffix("ms")) if delay else 0,
        # Rows with the same start time are due a microsecond apart, which retains their order.
        "at_ms": time_ms(at) + next(_positions(at)) / 1000 if at else 0,
    }
    if not is_large(options.get("payload", "")):
        return _json.dumps({**row, "document": _escaped(document)})
    row["lane"] = " ".join([sql.constant("large_lane"), *ordering_keys(options)])
    row["state"] = "scheduled"
    row["delay_ms"] += _HOLD_MS
    row["at_ms"] += _HOLD_MS
    # This is much faster than `_escaped` for a long text.
    row["document"] = document if document.isascii() else json.dumps(options, separators=(",", ":"))
    return _json.dumps(row)


def ordering_keys(task: Mapping[str, Any]) -> list[str]:
    """Returns hashes of the keys that make the order of two submissions matter."""
    locks = task.get("lock")
    keys = [("lock", key) for key in (locks if isinstance(locks, list) else ())]
    keys += [(name, task[name]) for name in ("unique", "idempotency_key") if name in task]
    return [_hash(f"{name} {key}") for name, key in keys]


def batches(rows: Iterable[str]) -> Iterator[str]:
    """Joins encoded rows, and yields the parameter of each insertion."""
    batch: list[str] = []
    characters = 0
    for row in rows:
        batch.append(row)
        characters += len(row)
        if len(batch) == _ROWS_MAX or characters >= _CHARACTERS_MAX:
            yield f"[{','.join(batch)}]"
            batch, characters = [], 0
    if batch:
        yield f"[{','.join(batch)}]"


def time_ms(text: str) -> int:
    return round(datetime.fromisoformat(text.replace("Z", "+00:00")).timestamp() * 1000)


def _hash(key: str) -> str:
    return hashlib.sha256(key.encode(errors="replace")).hexdigest()[:16]


def _escaped(document: str) -> str:
    """Returns equivalent JSON in ASCII, which every encoding of a database or a connection can represent."""
    return document if document.isascii() else _NON_ASCII.sub(lambda run: json.dumps(run[0])[1:-1], document)


@functools.lru_cache(_TIMES_MAX)
def _positions(at: str) -> Iterator[int]:
    """Returns the counter of the rows with a start time."""
    return itertools.count()
