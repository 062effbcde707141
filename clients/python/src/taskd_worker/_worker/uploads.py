"""Holds the ends of attempts until their values are uploaded, and retains those until an acknowledgement.

```text
add ──► uploading ──► sent ──► acknowledged
            ▲           │ `upload` in a response
            └───────────┘
```

No code of these attempts is running, so they need no lease. Like any other end, they outlast its expiry.
"""

from __future__ import annotations

import json
import math
import threading
from collections.abc import Mapping
from typing import Any

from .._client import transfers
from .._client.backoff import Backoff
from .._encoding import json as _json
from .._encoding import references
from .._errors import Fail, RequestError
from .._execution import End, type_name
from . import channel, ends
from .attempt import ended
from .channel import Key
from .logs import log
from .session import Session
from .uploader import Job, Uploader

# The time for which a temporary failure is retried.
_RETRY_SECONDS = 3600.0

_BACKOFF_SECONDS_MIN = 0.1
_BACKOFF_SECONDS_MAX = 10.0

# An attempt whose values would exceed this total keeps its slot, which bounds the memory during an outage.
_RETAINED_BYTES_MAX = 256 * 1024 * 1024

# The protocol limits the slots and the held attempts of a request.
_EXTRA_SLOTS_MAX = 1024

# A sync is retried after these too, for example while the access rules are being replaced.
_DENIED_STATUSES = (401, 403)

_MESSAGE_BYTES_MAX = 512

# The fields of an end that do not depend on its outcome.
_KEPT_FIELDS = ("checkpoint", "started_ms", "output")


class _Entry:
    def __init__(self, kind: str, end: End, values: Mapping[int, bytes], now: float) -> None:
        self.kind = kind
        self.end = end
        self.texts = ends.texts_of(end, kind)
        self.values = dict(values)
        """By position in `texts`."""
        self.rounds = 1
        self.stop = threading.Event()
        self.has_warned = False
        self.is_lost = False
        """True if the leader has cancelled the attempt, but may accept its late success."""
        self.cancel_at = math.inf
        self.size = sum(map(len, self.values.values()))
        self.waiting = list(self.values)
        self.remaining = len(self.values)
        """The number of values that are waiting or being uploaded."""
        self.retry_at = 0.0
        self.give_up_at = now + _RETRY_SECONDS
        self.backoff = Backoff(_BACKOFF_SECONDS_MIN, _BACKOFF_SECONDS_MAX)

    @property
    def is_decision(self) -> bool:
        return "decision" in self.end


class Uploads:
    def __init__(self, session: Session, uploader: Uploader, kill_grace: float) -> None:
        self.release_at = math.inf
        """The time at which a shutdown abandons the uploads."""
        self._session = session
        self._uploader = uploader
        self._kill_grace = kill_grace
        self._entries: dict[Key, _Entry] = {}

    def add(self, key: Key, kind: str, end: End, values: Mapping[int, bytes], now: float) -> None:
        """Takes over a held attempt. `values` are the texts that `end` lacks, by position."""
        self._entries[key] = _Entry(kind, end, values, now)
        self._session.transferring.add(key)

    def repeat(self, key: Key, encoded_end: bytes, now: float) -> None:
        """Takes over an attempt whose end the leader has listed in `upload`."""
        end: dict[str, Any] = json.loads(encoded_end)
        del end["attempt"]
        earlier = self._entries.get(key)
        kind = earlier.kind if earlier else "the task"
        values = earlier.values if earlier else {}
        for position, text in enumerate(ends.texts_of(end, kind)):
            if position not in values and len(data := text.get().encode()) > references.BYTES_MAX:
                values[position] = data
        self.add(key, kind, end, values, now)
        entry = self._entries[key]
        if earlier:
            entry.rounds += earlier.rounds
            entry.is_lost = earlier.is_lost
        if entry.rounds > transfers.ROUNDS_MAX:
            self._fail(key, f"the leader has rejected {transfers.ROUNDS_MAX} uploads of the attempt's values")
        elif not values:
            self._send(key, entry)

    def cancel(self, key: Key, may_be_lost: bool, now: float) -> None:
        """Leaves an upload the grace period of a handler, or all its time for a late success."""
        entry = self._entries.get(key)
        # Every response repeats a cancellation.
        if entry is None or entry.is_lost or entry.cancel_at < math.inf:
            return
        entry.retry_at = 0
        # Repeating a decision has no effects.
        if may_be_lost and not entry.is_decision:
            entry.is_lost = True
        else:
            entry.cancel_at = now + self._kill_grace

    def retry_now(self) -> None:
        for entry in self._entries.values():
            entry.retry_at = 0

    def tasks_with_results(self) -> set[str]:
        """Returns the tasks with a success that the leader has yet to acknowledge."""
        return {
            key[0]
            for key, entry in self._entries.items()
            if not entry.is_decision and (entry.remaining or key in self._session.ends)
        }

    def extra_slots(self) -> tuple[int, int]:
        """Returns the numbers of tasks and of decisions that no longer need their slots."""
        tasks = decisions = size = 0
        for entry in self._entries.values():
            size += entry.size
            if size > _RETAINED_BYTES_MAX or tasks + decisions == _EXTRA_SLOTS_MAX:
                break
            # The leader counts no slot for a lost attempt.
            if entry.remaining and not entry.is_lost:
                decisions += entry.is_decision
                tasks += not entry.is_decision
        return tasks, decisions

    def advance(self, now: float) -> float:
        """Does everything that is due, and returns the time of the next deadline."""
        for job, outcome in self._uploader.finished():
            if not job.stop.is_set():
                self._on_finished(job, outcome, now)
        if not self._entries:
            return math.inf
        deadline = self.release_at
        for key, entry in list(self._entries.items()):
            if not entry.remaining:
                if key not in self._session.ends:
                    del self._entries[key]
            elif now >= self.release_at:
                self._abandon(key, ended("released", "the worker was shut down during an upload"))
            elif now >= entry.cancel_at:
                self._abandon(key, {"outcome": "cancelled"})
            else:
                deadline = min(
                    deadline, entry.cancel_at, entry.retry_at if entry.retry_at > now else math.inf
                )
        self._start_jobs(now)
        return deadline if deadline > now else math.inf

    def close(self) -> None:
        for entry in self._entries.values():
            entry.stop.set()
        self._uploader.close()

    def _start_jobs(self, now: float) -> None:
        """Serves the attempts in turn, so that a decision with many values does not delay the others."""
        while self._uploader.has_room:
            due = (key for key, entry in self._entries.items() if entry.waiting and now >= entry.retry_at)
            if (key := min(due, key=self._running_jobs, default=None)) is None:
                return
            entry = self._entries[key]
            position = entry.waiting.pop()
            self._uploader.start(Job(key, position, entry.values[position], entry.stop))

    def _running_jobs(self, key: Key) -> int:
        entry = self._entries[key]
        return entry.remaining - len(entry.waiting)

    def _on_finished(self, job: Job, outcome: str | RequestError, now: float) -> None:
        entry = self._entries[job.key]
        text = entry.texts[job.position]
        if isinstance(outcome, str):
            text.set(outcome)
            entry.remaining -= 1
            if not entry.remaining:
                self._send(job.key, entry)
        elif transfers.is_unsupported(outcome) and len(job.data) > _json.INLINE_BYTES_MAX:
            self._fail(job.key, transfers.describe_unsupported(text.subject, len(job.data), outcome))
        elif not _is_retried(outcome) or now >= entry.give_up_at:
            self._fail(job.key, f"cannot upload {text.subject}: {outcome}")
        else:
            entry.waiting.append(job.position)
            entry.retry_at = now + entry.backoff.next_delay()
            if not entry.has_warned:
                entry.has_warned = True
                log.warning("cannot upload %s for %s.%d: %s; retrying", text.subject, *job.key, outcome)

    def _send(self, key: Key, entry: _Entry) -> None:
        self._session.end(key, _json.dumps(entry.end)[1:-1].encode())

    def _fail(self, key: Key, message: str) -> None:
        """Fails a task permanently, because a retry would repeat its effects. Suspends a workflow."""
        log.error("%s.%d failed: %s", *key, message)
        error = {"type": type_name(Fail()), "message": _json.shortened(message, _MESSAGE_BYTES_MAX)}
        is_permanent = not self._entries[key].is_decision
        self._abandon(key, {"outcome": "failed", "permanent": is_permanent, "error": error})

    def _abandon(self, key: Key, end: End) -> None:
        entry = self._entries.pop(key)
        entry.stop.set()
        kept = {name: value for name, value in entry.end.items() if name in _KEPT_FIELDS}
        self._session.end(key, channel.encode_end({**end, **kept}))


def _is_retried(error: RequestError) -> bool:
    return transfers.is_temporary(error) or error.status in _DENIED_STATUSES
