"""Delays an action until the open transactions have committed."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from django.db import connections


def open_transactions() -> list[Any]:
    """Returns the connections of this thread that are in an atomic block."""
    # The block that `TestCase` wraps around each test never commits.
    return [
        connection
        for connection in connections.all(initialized_only=True)
        if any(not getattr(block, "_from_testcase", False) for block in connection.atomic_blocks)
    ]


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
