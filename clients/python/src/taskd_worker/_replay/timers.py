"""Turns the timers of an async workflow function into durable sleeps."""

from __future__ import annotations

import hashlib
from collections import Counter

from .._duration import SECONDS_MAX
from .decision import TIMER_PREFIX
from .loop import Loop, Timer
from .replay import Replay
from .scheduler import Scheduler, Wait

# A longer name of a step would not fit into the name of its timer.
_ANCHOR_BYTES_MAX = 100


class Timers:
    """Names each timer after a step that starts together with it, or else the one that has just finished.

    A number alone would depend on other branches, and would change if a deployment added a timer.
    """

    def __init__(self, replay: Replay, loop: Loop, scheduler: Scheduler) -> None:
        self._replay = replay
        self._loop = loop
        self._scheduler = scheduler
        self._new_names: list[str] = []
        self._anchor = ""
        self._counts: Counter[str] = Counter()
        # The anchor of each timer.
        self._anchors: dict[str, str] = {}

    def note_name(self, name: str) -> None:
        """Notes a name that the function has used."""
        if not name.startswith(TIMER_PREFIX):
            self._new_names.append(name)

    def note_delivery(self, name: str) -> None:
        self._anchor = self._anchors.get(name, name)

    def start(self) -> bool:
        """Starts the new timers of an idle loop. Returns false if there are none."""
        # The choice must not depend on the order of the names, which `asyncio.as_completed` can vary.
        self._anchor = max(self._new_names, default=self._anchor)
        self._new_names.clear()
        timers, self._loop.timers = self._loop.timers, []
        for timer in timers:
            seconds = timer.handle.when() - self._loop.time()
            if not timer.handle.cancelled() and seconds <= SECONDS_MAX:
                self._start(timer, self._next_name(), max(round(seconds * 1000), 1))
        return bool(timers)

    def _next_name(self) -> str:
        anchor = self._anchor
        if len(anchor.encode()) > _ANCHOR_BYTES_MAX:
            anchor = hashlib.sha256(anchor.encode()).hexdigest()
        while True:
            number = self._counts[anchor]
            self._counts[anchor] += 1
            name = f"{TIMER_PREFIX}{number}:{anchor}" if anchor else f"{TIMER_PREFIX}{number}"
            if not self._is_obsolete(name):
                self._anchors[name] = self._anchor
                return name
            self._replay.audit.reach(name)

    def _is_obsolete(self, name: str) -> bool:
        """Returns true if a retry repeats the timer's step, which the old timer would then time out."""
        decision, record = self._replay.decision, f"{name}:obsolete"
        if name in self._replay.history.kinds and record not in decision.values:
            steps = decision.fields.get("steps", ())
            if any(step["name"] == self._anchor for step in steps):
                with self._replay:
                    decision.record_internal(record, "true")
        return record in decision.values

    def _start(self, timer: Timer, name: str, delay_ms: int) -> None:
        with self._replay:
            if self._replay.claim(name, "sleep"):
                self._replay.add("steps", {"name": name, "sleep_ms": delay_ms})

        def fire() -> None:
            self._replay.history.consume(name)
            self._loop.fire(timer)

        names = self._scheduler.undelivered([name])
        self._scheduler.add(Wait("all", names, lambda: not names, fire, timer.handle.cancelled))
