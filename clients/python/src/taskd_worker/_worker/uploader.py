"""The supervisor's threads for uploads. No method blocks."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable, Iterator
from typing import NamedTuple

from .._client.transfers import Transfers
from .._endpoints import Settings
from .._errors import RequestError
from .channel import Key

_THREADS_MAX = 4

# A node can take 15 s to reject an upload for which it has no memory.
_TIMEOUT_SECONDS = 25.0


class Job(NamedTuple):
    key: Key
    position: int
    data: bytes
    stop: threading.Event


class Uploader:
    """Tries each job once on every node. The threads start on demand, and end with `close`."""

    def __init__(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._transfers: Transfers | None = None
        self._jobs: queue.SimpleQueue[Job | None] = queue.SimpleQueue()
        self._finished: queue.SimpleQueue[tuple[Job, str | RequestError]] = queue.SimpleQueue()
        self._threads = self._busy = 0

    @property
    def has_room(self) -> bool:
        return self._transfers is not None and self._busy < _THREADS_MAX

    def connect(self, settings: Settings) -> None:
        self._transfers = Transfers(settings, _TIMEOUT_SECONDS)

    def start(self, job: Job) -> None:
        """Requires `has_room`."""
        self._busy += 1
        if self._threads < self._busy:
            try:
                threading.Thread(target=self._run, name="upload", daemon=True).start()
            except RuntimeError as error:
                self._finish(job, RequestError(f"cannot start a thread: {error}"))
                return
            self._threads += 1
        self._jobs.put(job)

    def finished(self) -> Iterator[tuple[Job, str | RequestError]]:
        """Yields each finished job with its reference or its error."""
        while self._busy and not self._finished.empty():
            self._busy -= 1
            yield self._finished.get()

    def close(self) -> None:
        for _ in range(self._threads):
            self._jobs.put(None)

    def _run(self) -> None:
        while job := self._jobs.get():
            self._finish(job, self._upload(job))
            # An idle thread must not retain the value.
            del job

    def _upload(self, job: Job) -> str | RequestError:
        assert self._transfers is not None
        attempt = "{}.{}".format(*job.key)
        try:
            return self._transfers.upload(job.data, attempt=attempt, deadline=0, is_stopped=job.stop.is_set)
        except RequestError as error:
            return error
        except Exception as error:  # noqa: BLE001 - the attempt would otherwise never end
            return RequestError(repr(error))

    def _finish(self, job: Job, outcome: str | RequestError) -> None:
        self._finished.put((job, outcome))
        self._wake()
