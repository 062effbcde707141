"""The state of the attempt that is running, as the transport and the backend need it."""

from __future__ import annotations

import hashlib
import os
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from .._context import Context
from ._message import Message


class Delivery:
    def __init__(self, context: Context, message: Message | None = None, origin: str | None = None) -> None:
        """`origin` is the same for all attempts that would publish the same messages."""
        self.context = context
        self.pid = os.getpid()
        self.message = message
        """None in an internal task."""
        self.changed_headers: dict[str, Any] = {}
        """The headers that retries have changed since the message was stored."""
        self.may_lose_checkpoint = False
        """True if the cluster may have discarded the previous retry's checkpoint for lack of space."""
        self.entry: dict[str, Any] | None = None
        """The latest state that the task has stored for itself."""
        self.short_entry: dict[str, Any] | None = None
        """`entry` with only the end of its traceback, if that is long."""
        self.is_shared = False
        """True if a record has the task's outcome."""
        self.retry: Message | None = None
        """The message of `Task.retry`, which is held back until the task has returned."""
        self.added: list[str] = list(message.predecessor.get("added", ())) if message else []
        """The IDs that the task and its predecessors have added to their chord."""
        self.inherited_headers: dict[str, Any] = {}
        """In a join, the headers that its messages take from the members."""
        self.stale_headers: dict[str, Any] = {}
        """In a join, the headers that its messages could have only from an earlier chord."""
        self.nested_errbacks: set[str] | None = None
        """In the join of a failed chord, the digests of the errbacks that nested chords have called."""
        self.errbacks: set[str] = set()
        """`nested_errbacks`, and those that this join has called."""
        # The time distinguishes the task from an earlier one whose ID has expired.
        retries = message.retries if message else 0
        self._origin = origin or f"{context.id}/{context._start['submitted_ms']}/{retries}"
        self._publications: Counter[str] = Counter()


# A process runs one attempt at a time, so this also applies to the threads that its task starts.
_current: Delivery | None = None


@contextmanager
def running(delivery: Delivery) -> Iterator[Delivery]:
    global _current
    _current = delivery
    try:
        yield delivery
    finally:
        _current = None


def current() -> Delivery | None:
    # A process that the task has forked cannot report to the attempt.
    return _current if _current and _current.pid == os.getpid() else None


def of(celery_id: object) -> Delivery | None:
    """Returns the current delivery if it runs the task with this ID."""
    delivery = current()
    return delivery if delivery and delivery.message and delivery.message.id == str(celery_id) else None


def next_token(celery_id: str) -> str:
    """Returns the token of a publication. An attempt that runs again after a crash gets the same ones."""
    delivery = current()
    if delivery is None:
        return os.urandom(8).hex()
    delivery._publications[celery_id] += 1
    return hashlib.sha256(f"{delivery._origin}/{delivery._publications[celery_id]}".encode()).hexdigest()[:16]
