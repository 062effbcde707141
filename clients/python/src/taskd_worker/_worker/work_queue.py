"""The queue from which a handler process's threads take their attempts."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Sequence
from typing import Generic, TypeVar

T = TypeVar("T")


class WorkQueue(Generic[T]):
    """A FIFO queue that wakes as few threads as possible, because they would only compete for the GIL.

    While items are queued, one idle thread is being woken. It wakes the next one before it returns, so no
    item waits behind a handler that blocks. The thread that became idle last is woken first.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._items: deque[T] = deque()
        self._idle: list[threading.Lock] = []
        self._is_waking = False

    def put(self, items: Sequence[T]) -> None:
        with self._lock:
            self._items.extend(items)
            self._wake()

    def get(self) -> T:
        was_woken = False
        while True:
            with self._lock:
                if was_woken:
                    self._is_waking = False
                if self._items:
                    item = self._items.popleft()
                    self._wake()
                    return item
                wakeup = threading.Lock()
                wakeup.acquire()
                self._idle.append(wakeup)
            was_woken = wakeup.acquire()

    def _wake(self) -> None:
        if self._items and self._idle and not self._is_waking:
            self._is_waking = True
            self._idle.pop().release()
