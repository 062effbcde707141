"""Routes the messages of `send_or_start` in test mode."""

from __future__ import annotations

import os
from functools import partial
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .queue import Queue
    from .workflow import Run


class Series:
    """The workflows of one kind and unique key."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._runs: list[Run] = []
        # Test mode otherwise ignores locks, including that of a unique key.
        self._has_messages = False

    @property
    def is_locked(self) -> bool:
        """True if the next workflow must wait for a running one."""
        return self._has_messages and bool(self._in_state("running"))

    def add(self, run: Run) -> None:
        self._runs.append(run)
        run.record.on_finished = partial(self._on_finished, run)

    def send(self, task: dict[str, Any], topic: str, value: object, key: str) -> str:
        """Stores a message, and returns the ID of the workflow that has it."""
        self._has_messages = True
        runs = [run for run in self._runs if run.is_repetition(key)]
        runs += [run for run in self._in_state("running") if run.accepts_messages]
        run = runs[0] if runs else self._next(task, key)
        run.send(topic, value, key, task)
        return run.record.id

    def _on_finished(self, run: Run) -> None:
        if not run.is_cancelled:
            for topic, message, task in run.inbox.take_transferable():
                self._next(task, message.key).inbox.insert_message(topic, message)
        for waiting in self._in_state("queued"):
            self._queue.make_ready(waiting.record)

    def _next(self, task: dict[str, Any], key: str) -> Run:
        """Returns the waiting workflow, or starts `task` for the message with `key`."""
        if waiting := self._in_state("queued"):
            return waiting[0]
        self._queue.submit(os.urandom(16).hex(), task)
        self._runs[-1].inbox.starter = key
        return self._runs[-1]

    def _in_state(self, state: str) -> list[Run]:
        return [run for run in self._runs if run.record.state == state]
