"""Delays a submission until the open transactions have committed."""

from __future__ import annotations

import copy
from collections.abc import Callable, Sequence
from typing import Any
from weakref import WeakValueDictionary

from django.db import connections

from .._client.transport import Transport
from .._submit import Submission


class _Submission:
    def __init__(self, transport: Transport, task: Submission, result: Any) -> None:
        self.result = result
        self._transport = transport
        self._task = task

    def __call__(self) -> None:
        _delayed.pop(self.result.id, None)
        # With `key` or `unique`, the submission can return another task.
        object.__setattr__(self.result, "id", self._transport.run(self._task.send()))


# By task ID. Django has no hook for a rollback, but it drops the callbacks, which removes their entries.
_delayed: WeakValueDictionary[str, _Submission] = WeakValueDictionary()


def open_transactions() -> list[Any]:
    """Returns the connections of this thread that are in an atomic block."""
    # The block that `TestCase` wraps around each test never commits, and Django runs no callbacks on a
    # connection without `AUTOCOMMIT`.
    return [
        connection
        for connection in connections.all(initialized_only=True)
        if connection.settings_dict["AUTOCOMMIT"]
        and any(not getattr(block, "_from_testcase", False) for block in connection.atomic_blocks)
    ]


def submit_after(transactions: Sequence[Any], transport: Transport, task: Submission, result: Any) -> None:
    submission = _delayed[result.id] = _Submission(transport, task, result)
    after(transactions, submission)


def delayed_result(id: object) -> Any:
    """Returns the result of a task that waits for a commit in this process, or None."""
    submission = _delayed.get(id) if isinstance(id, str) else None
    return copy.copy(submission.result) if submission else None


def after(transactions: Sequence[Any], action: Callable[[], object]) -> None:
    """Calls `action` when all transactions have committed, which is immediately if there are none."""
    remaining = len(transactions)

    def on_commit() -> None:
        nonlocal remaining
        remaining -= 1
        if not remaining:
            action()

    if not transactions:
        action()
    for connection in transactions:
        connection.on_commit(on_commit)
