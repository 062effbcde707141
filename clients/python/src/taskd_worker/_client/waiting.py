"""Waits for tasks with `POST /v1/tasks/wait`."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Collection
from typing import Any

from .._encoding import json as _json
from .._errors import RequestError
from .transport import Download, Operation, Request, Transport

# The limit of one request.
IDS_MAX = 1000

# The time for which a node holds a request. Proxies often close a connection that is silent for 15 s.
WAIT_SECONDS_MAX = 10.0

# The final state of a task, as in the response. It is empty for an unknown task.
Outcome = dict[str, Any]


def outcomes(ids: Collection[str], deadline: float | None, *, wait: bool) -> Operation[dict[str, Outcome]]:
    """Returns the outcomes of the finished tasks. With `wait`, the node first waits for one of them."""
    remaining = math.inf if deadline is None else max(deadline - time.monotonic(), 0)
    duration = min(remaining, WAIT_SECONDS_MAX) if wait else 0
    body = _json.dumps({"ids": list(ids), "wait_ms": math.ceil(duration * 1000), "references": True}).encode()
    response = yield from until_deadline(
        Request("POST", "/v1/tasks/wait", body, duration, deadline), "a result"
    )
    found: dict[str, Outcome] = {id: {} for id in response.get("unknown", ())}
    found.update((task["id"], task) for task in response.get("tasks", ()))
    return found


def until_deadline(request: Request | Download, subject: str) -> Operation[Any]:
    """Sends a request. Raises `TimeoutError` if the cluster is unavailable until the request's deadline."""
    try:
        return (yield request)
    except RequestError as error:
        is_rejected = error.status is not None and error.status < 500 and error.status != 429
        if is_rejected or request.deadline is None or time.monotonic() < request.deadline:
            raise
        raise TimeoutError(f"timed out while waiting for {subject}: {error}") from error


class _Batch:
    """Concurrent `aresult` calls that share their requests, so that `gather` needs few connections."""

    def __init__(self, key: tuple[Transport, asyncio.AbstractEventLoop]) -> None:
        self.waiters: dict[asyncio.Future[Outcome | None], str] = {}
        self.task = asyncio.create_task(self._run(key[0]))
        self._key = key
        self.task.add_done_callback(lambda _: self._close())

    def _close(self) -> None:
        if _open_batches.get(self._key) is self:
            del _open_batches[self._key]

    async def _run(self, transport: Transport) -> None:
        self._close()
        try:
            while pending := {future: id for future, id in self.waiters.items() if not future.done()}:
                found = await transport.arun(outcomes(set(pending.values()), None, wait=True))
                for future, id in pending.items():
                    if id in found and not future.done():
                        future.set_result(found[id])
        except Exception as error:  # noqa: BLE001 - the waiters raise it
            for future in self.waiters:
                if not future.done():
                    future.set_exception(error)


# The batches whose first request has not been sent. Each exists for one iteration of its event loop.
_open_batches: dict[tuple[Transport, asyncio.AbstractEventLoop], _Batch] = {}


async def shared_outcome(transport: Transport, id: str, timeout: float | None) -> Outcome | None:
    """Waits for one task. Returns None after `timeout`."""
    loop = asyncio.get_running_loop()
    batch = _open_batches.get((transport, loop))
    if batch is None or not 0 < len(batch.waiters) < IDS_MAX:
        batch = _open_batches[transport, loop] = _Batch((transport, loop))
    future: asyncio.Future[Outcome | None] = loop.create_future()
    batch.waiters[future] = id
    timer = None if timeout is None else loop.call_later(timeout, _expire, future)
    try:
        return await future
    finally:
        if timer:
            timer.cancel()
        del batch.waiters[future]
        if not batch.waiters:
            batch.task.cancel()


def _expire(future: asyncio.Future[Outcome | None]) -> None:
    if not future.done():
        future.set_result(None)
