"""Delivers the outcomes of a history to the branches of an async workflow function.

Invariant: an outcome is delivered only while the loop is idle, and in the order of the history. The branches
therefore interleave in the same way however the history is divided among decisions.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from typing import Literal, NamedTuple

from .history import History
from .loop import Loop


class Wait(NamedTuple):
    """The wait of one branch or timer."""

    mode: Literal["all", "any"]
    names: dict[str, None]
    """The steps that have yet to be delivered."""
    is_over: Callable[[], bool]
    wake: Callable[[], None]
    is_cancelled: Callable[[], bool]


class Scheduler:
    def __init__(self, history: History, loop: Loop) -> None:
        self._history = history
        self._loop = loop
        self._position = 0
        self._waits: list[Wait] = []
        self._waits_by_name: dict[str, list[Wait]] = {}

    def is_delivered(self, name: str) -> bool:
        return self._history.finished.get(name, self._position) < self._position

    def undelivered(self, names: Collection[str]) -> dict[str, None]:
        return dict.fromkeys(name for name in names if not self.is_delivered(name))

    def add(self, wait: Wait) -> None:
        if wait.is_over():
            wait.wake()
            return
        self._waits.append(wait)
        for name in wait.names:
            self._waits_by_name.setdefault(name, []).append(wait)

    async def wait(
        self, mode: Literal["all", "any"], names: dict[str, None], is_over: Callable[[], bool]
    ) -> None:
        """Returns when `is_over` is true, which is checked after the delivery of each of `names`."""
        future: asyncio.Future[None] = self._loop.create_future()
        self.add(Wait(mode, names, is_over, lambda: future.set_result(None), future.cancelled))
        await future

    def deliver(self) -> str | None:
        """Delivers the next outcome and returns its name, unless the history has ended."""
        history = self._history
        if self._position == len(history.order):
            return None
        name = history.order[self._position]
        self._position += 1
        history.advance_to(name)
        self._loop.advance((history.steps[name].get("finished_ms", 0) - history.started_ms) / 1000)
        for wait in self._waits_by_name.pop(name, ()):
            if name in wait.names and not wait.is_cancelled():
                del wait.names[name]
                if wait.is_over():
                    wait.names.clear()
                    wait.wake()
        return name

    def open_waits(self) -> list[Wait]:
        self._waits = [wait for wait in self._waits if wait.names and not wait.is_cancelled()]
        return self._waits
