"""Collects the output of attempts from the journals of all handler processes."""

from __future__ import annotations

import math
from collections.abc import Callable

from . import journal
from .channel import Message
from .journal import Chunk
from .logs import log
from .process import Process

_POLL_SECONDS = 0.02


class Collector:
    def __init__(self, deliver: Callable[[list[Chunk]], None]) -> None:
        self._deliver = deliver
        self._readers: dict[Process, journal.Reader] = {}
        # The time of the latest message of each process that is being polled.
        self._watched: dict[Process, float] = {}
        self._poll_at = 0.0

    def on_message(self, process: Process, message: Message, now: float) -> None:
        if (reader := self._readers.get(process)) is None:
            reader = self._readers[process] = journal.Reader()
        if (descriptor := process.peer.take_descriptor()) is not None:
            try:
                reader.attach(descriptor)
            except OSError as error:
                log.warning("the output of handler process %d will be delayed: %s", process.pid, error)
        self._watched[process] = now
        self._deliver(reader.accept(*message[1:]))

    def on_exit(self, process: Process) -> None:
        self._watched.pop(process, None)
        if reader := self._readers.pop(process, None):
            self._deliver(reader.close())

    def advance(self, now: float) -> float:
        """Polls if that is due, and returns the time of the next poll."""
        if self._watched and now >= self._poll_at:
            self._poll_at = now + _POLL_SECONDS
            for process, message_at in list(self._watched.items()):
                # A process that floods has already sorted the records in its messages.
                if now >= message_at + _POLL_SECONDS / 2:
                    self._deliver(self._readers[process].poll())
                if now >= message_at + journal.WATCH_SECONDS:
                    del self._watched[process]
        return self._poll_at if self._watched else math.inf
