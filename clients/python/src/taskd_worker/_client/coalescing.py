"""Lets concurrent submissions share their first try.

Only an acceptance is taken from the response to a batch. After any other outcome, each caller continues with
its own request, which is safe because it has the same task ID. Errors and retries therefore need no logic
here, and a race or an interruption at worst costs a request. That also makes mutexes unnecessary, which a
signal handler or a forked process could find locked.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections import deque
from contextlib import suppress
from typing import Any, NamedTuple

from .connections import Try
from .http import Response
from .transport import Request

# Submissions wait for each other only while this many requests are in flight. With more, the batches are
# smaller, and each task costs the node more CPU time.
_REQUESTS_MAX = 2

# Bounds that wait, so that a distant or frozen node does not delay the start of further requests.
_GATHER_SECONDS_MAX = 0.005

# An entry of the audit log names at most this many tasks.
_TASKS_MAX = 20

# Keeps a batch below the limits of nodes, and below the 1 MiB that proxies commonly accept.
_TASK_BYTES_MAX = 32 * 1024

# The time for the sender to report a timeout, before the other callers assume that it has been suspended.
_REPORT_SECONDS = 0.25

# The node's acceptance, a failure that counts as the caller's own first try, or None to start afresh.
Outcome = dict[str, Any] | Try | None


def is_eligible(request: Request) -> bool:
    return request.task_id is not None and len(request.body) <= _TASK_BYTES_MAX


class Member:
    """A caller. Its `wait` returns after `wake` or after the timeout."""

    def __init__(self, request: Request) -> None:
        self.request = request
        self.outcome: Outcome = None
        self.is_withdrawn = False

    def wake(self) -> None:
        raise NotImplementedError

    def can_wait_for(self, other: Member) -> bool:
        return True


class ThreadMember(Member):
    def __init__(self, request: Request) -> None:
        super().__init__(request)
        self._thread = threading.get_ident()
        self._asleep = threading.Lock()
        self._asleep.acquire()

    def wait(self, seconds: float) -> None:
        self._asleep.acquire(timeout=seconds)

    def wake(self) -> None:
        # Several requests can end at once.
        with suppress(RuntimeError):
            self._asleep.release()

    def can_wait_for(self, other: Member) -> bool:
        # A signal handler or a finalizer would block the caller that it has interrupted.
        return isinstance(other, ThreadMember) and other._thread != self._thread


class AsyncMember(Member):
    def __init__(self, request: Request) -> None:
        super().__init__(request)
        self._woken: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def wait(self, seconds: float) -> None:
        timer = self._woken.get_loop().call_later(seconds, self.wake)
        try:
            await self._woken
        finally:
            timer.cancel()

    def wake(self) -> None:
        # The loop may have been closed without cancelling its tasks.
        with suppress(RuntimeError):
            if not self._woken.done():
                self._woken.set_result(None)


class Batch:
    """The submissions of one request, which the first member sends."""

    def __init__(self, sender: Member) -> None:
        self.sender = sender
        self.members = [sender]
        self.is_finished = False
        self._sent: list[Member] = []

    def request(self) -> Request:
        self._sent = [member for member in self.members[:_TASKS_MAX] if not member.is_withdrawn]
        if len(self._sent) == 1:
            return self.sender.request
        requests = (member.request for member in self._sent)
        tasks = ((b'{"id":"%b",' % str(each.task_id).encode()) + each.body[1:] for each in requests)
        return Request("POST", "/v1/tasks", b'{"tasks":[%b]}' % b",".join(tasks))

    def record(self, attempt: Try) -> None:
        """Sets the outcomes of the members."""
        response = attempt.outcome
        if len(self._sent) == 1 or not isinstance(response, Response) or response.status >= 500:
            for member in self._sent:
                member.outcome = attempt
        elif response.status == 200:
            with suppress(OSError):
                tasks = response.json().get("tasks")
                if isinstance(tasks, list) and len(tasks) == len(self._sent):
                    for member, task in zip(self._sent, tasks, strict=True):
                        if isinstance(task, dict) and task.get("id"):
                            member.outcome = task

    def finish(self) -> None:
        self.is_finished = True
        for member in self.members[1:]:
            member.wake()
        self.members, self._sent = [], []


class Place(NamedTuple):
    batch: Batch
    seconds: float
    """The time for which the member waits until it is woken."""


class Coalescer:
    """The batches of one event loop, or of all threads of one process."""

    def __init__(self) -> None:
        self._open: Batch | None = None
        self._open_until = 0.0
        # Unlike a counter, this recovers if an interruption keeps a batch from finishing.
        self._recent: deque[Batch] = deque(maxlen=_REQUESTS_MAX)

    def join(self, member: Member, deadline: float) -> Place:
        """Adds a member to the open batch or to a new one. `deadline` is that of its own first try."""
        now, batch = time.monotonic(), self._open
        if batch and now < self._open_until:
            if not member.can_wait_for(batch.sender):
                return Place(Batch(member), 0)
            batch.members.append(member)
            if len(batch.members) >= _TASKS_MAX:
                self._open = None
                batch.sender.wake()
            return Place(batch, 0 if batch.is_finished else max(deadline - now, 0) + _REPORT_SECONDS)
        batch = Batch(member)
        in_flight = [other.sender for other in self._recent.copy() if not other.is_finished]
        if len(in_flight) < _REQUESTS_MAX or not all(map(member.can_wait_for, in_flight)):
            return Place(batch, 0)
        self._open, self._open_until = batch, now + _GATHER_SECONDS_MAX
        return Place(batch, _GATHER_SECONDS_MAX)

    def start(self, batch: Batch) -> Request:
        if self._open is batch:
            self._open = None
        self._recent.append(batch)
        return batch.request()

    def leave(self, batch: Batch, member: Member) -> None:
        """Withdraws a member. If it is the sender, wakes the other members and the next sender."""
        # A recent batch must not keep a discarded connection open.
        member.is_withdrawn, member.outcome = True, None
        if member is not batch.sender:
            return
        if self._open is batch:
            self._open = None
        batch.finish()
        if following := self._open:
            following.sender.wake()
