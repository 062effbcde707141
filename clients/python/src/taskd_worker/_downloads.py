"""Downloads the large values that an attempt reads, in its handler process."""

from __future__ import annotations

import functools
import threading
from collections import OrderedDict
from collections.abc import Mapping
from functools import partial
from typing import Any
from weakref import WeakValueDictionary

from ._client import Client, transfers
from ._client.transport import replaying
from ._context import Context
from ._encoding import references
from ._encoding.references import MARKER, Reference
from ._errors import Fail, Interrupted, RequestError, Snooze, TaskdError
from ._handler import Declined

# The delay of an attempt whose value is temporarily unavailable.
RETRY_SECONDS = 5

# A task that is not piped may never read its inputs, so they are downloaded in advance only up to this size.
_PREFETCHED_BYTES_MAX = 64 * 1024 * 1024

# Bounds the memory for the large inputs of one task.
_INPUTS_BYTES_MAX = 1024 * 1024 * 1024

_CACHE_ENTRIES_MAX = 100_000

# The error type by which the leader recognizes a failed download.
DOWNLOAD_FAILED = "DownloadFailed"


class Unavailable(Declined):
    """A download has failed temporarily."""


class Lost(TaskdError):
    """A value that a decision needs is missing or corrupt."""


class _Text(str):
    """A string that supports weak references."""

    __slots__ = ("__weakref__",)


class Cache:
    """The values of workflows, which every replay reads again. Threads can share it."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._lock = threading.Lock()
        self._texts: OrderedDict[Reference, str] = OrderedDict()
        # This includes evicted values that are still in use, such as the payloads of parked functions.
        self._alive: WeakValueDictionary[Reference, str] = WeakValueDictionary()
        self._size = 0

    def get(self, reference: Reference) -> str | None:
        with self._lock:
            if reference in self._texts:
                self._texts.move_to_end(reference)
            return self._alive.get(reference)

    def put(self, reference: Reference, text: str) -> str:
        """Returns the text, which remains available for as long as the caller retains it."""
        text = _Text(text)
        with self._lock:
            text = self._alive.setdefault(reference, text)
            if reference.size > self._bytes_max or reference in self._texts:
                return text
            self._texts[reference] = text
            self._size += reference.size
            while self._size > self._bytes_max or len(self._texts) > _CACHE_ENTRIES_MAX:
                self._size -= self._texts.popitem(last=False)[0].size
            return text


def are_needed(start: Mapping[str, Any]) -> bool:
    """Returns true if the payload or an input may be a reference."""
    if (start["payload"] or "").startswith(MARKER):
        return True
    if "inputs" not in start or not start["inputs"]:
        return False
    return any((task.get("result") or "").startswith(MARKER) for task in start["inputs"])


class Downloads:
    """The downloads of one attempt. A lost value fails a task, but only suspends a workflow."""

    def __init__(self, client: Client, context: Context, cache: Cache | None) -> None:
        self._client = client
        self._context = context
        self._is_decision = bool(context._start.get("workflow"))
        self._cache = cache if self._is_decision else None

    def prepare(self, reads_inputs: bool) -> None:
        """Replaces the references in the attempt's start. Raises like `read`."""
        start = dict(self._context._start)
        try:
            if reference := references.parse(start["payload"]):
                start["payload"] = self.read(reference, "the payload")
            if inputs := start.get("inputs"):
                start["inputs"] = self._inputs(inputs, start["payload"] or "", reads_inputs)
        except Interrupted:
            raise Unavailable("the attempt was stopped during a download") from None
        self._context._start = start

    def read(self, reference: Reference, subject: str) -> str:
        """Raises `Unavailable`. For a lost value, raises `Fail` in a task and `Lost` in a decision."""
        cache, context = self._cache, self._context
        if cache and (text := cache.get(reference)) is not None:
            return text
        try:
            context._on_transfer(context, True)
            # Waiting for the storage would occupy a slot that a small task could use.
            text = self._client.transfers.download(
                reference, deadline=0, is_stopped=lambda: context.cancelled
            )
        except RequestError as error:
            message = f"cannot read {subject}: {error}"
            if not transfers.is_lost(error):
                raise Unavailable(message) from None
            raise (Lost if self._is_decision else Fail)(message) from None
        finally:
            context._on_transfer(context, False)
        return cache.put(reference, text) if cache else text

    def _inputs(self, inputs: list[dict[str, Any]], payload: str, is_read: bool) -> list[dict[str, Any]]:
        found = [references.parse(task.get("result")) for task in inputs]
        size = sum(reference.size for reference in found if reference)
        if size > _INPUTS_BYTES_MAX:
            message = (
                f"the results of the dependencies are too large ({size} bytes, maximum {_INPUTS_BYTES_MAX})"
            )
            return [{**task, "result": None, "load": partial(_fail, message)} for task in inputs]
        # A decision can be declined at any time, and needs its inputs only for a replay.
        is_needed = is_read and size > 0 and not self._is_decision
        is_prefetched = is_needed and (size <= _PREFETCHED_BYTES_MAX or '"pass"' in payload)
        return [
            self._input(task, reference, is_prefetched) if reference else task
            for task, reference in zip(inputs, found, strict=True)
        ]

    def _input(self, task: dict[str, Any], reference: Reference, is_prefetched: bool) -> dict[str, Any]:
        """Returns the input with its result, or with `load`, which `Context.inputs` calls."""
        subject = f"the result of the dependency {task['id']}"
        if not is_prefetched:
            read = partial(self._read_in_handler, reference, subject)
            load = read if self._is_decision else functools.cache(read)
            return {**task, "result": None, "load": load, "large_bytes": reference.size}
        try:
            return {**task, "result": self.read(reference, subject)}
        except Fail as error:
            # Only a task that reads the result fails.
            return {**task, "result": None, "load": partial(_fail, str(error))}

    def _read_in_handler(self, reference: Reference, subject: str) -> str:
        try:
            return self.read(reference, subject)
        except (Unavailable, TaskdError) as error:
            if replay := replaying.get():
                replay.abort(error)
            if self._is_decision:
                raise
            # An attempt whose handler has started cannot be declined.
            raise Snooze(RETRY_SECONDS) from error


def _fail(message: str) -> str:
    raise Fail(message)
