"""The result backend."""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from celery import states
from celery.backends.base import BaseBackend
from celery.exceptions import TaskRevokedError
from celery.exceptions import TimeoutError as CeleryTimeoutError
from celery.result import result_from_tuple

from .._client.backoff import Backoff
from .._client.waiting import IDS_MAX, WAIT_SECONDS_MAX
from .._encoding import json as _json
from .._encoding import references
from .._errors import RequestError, ResultExpired
from .._log import warn_once
from . import _chords, _codec, _delivery, _generators, _records, _slots, _states
from ._cluster import OUTAGE_SECONDS, Cluster, Json, cluster_of, now_ms
from ._transport import as_broker

# The first pause while a task is not published yet, such as the end of a chain.
_POLL_SECONDS_MIN = 0.005

# A wait that starts this soon after the first message of an ID does not search for a later one.
_FRESH_SECONDS = 0.01

# A wait reads the states of this many tasks, which takes one request, for each of its intervals.
_TASKS_PER_INTERVAL = 120

# Half of a checkpoint, which also contains the exception and the other metadata.
_SHORT_TRACEBACK_CHARACTERS = 2048

Callback = Callable[..., object] | None


class Backend(BaseBackend):  # type: ignore[misc]
    """The value of Celery's setting `result_backend`."""

    supports_native_join = True
    supports_autoexpire = True

    @property
    def _cluster(self) -> Cluster:
        return cluster_of(self.app.conf.broker_transport_options)

    def as_uri(self, include_password: bool = False) -> str:
        return f"taskd://{self._cluster.name}"

    def _store_result(
        self,
        task_id: str,
        result: Any,
        state: str,
        traceback: str | None = None,
        request: Any = None,
        **_: Any,
    ) -> Any:
        meta = self._get_result_meta(result=result, state=state, traceback=traceback, request=request)
        if (delivery := _delivery.current()) and delivery.errbacks:
            meta["errbacks"] = sorted(delivery.errbacks)
        self._store(str(task_id), {**meta, "task_id": str(task_id)})
        return result

    def _get_task_meta_for(self, task_id: str) -> Json:
        id = str(task_id)
        state = _states.read(self._cluster, self, {id: 0}, archived=True)[id]
        if state.is_expired:
            warn_once("a result is no longer retained, so its state is PENDING: see tasks.retention_bytes")
        meta: Json = self.meta_from_decoded(state.meta)
        return meta

    def _forget(self, task_id: str) -> None:
        self._cluster.latest_message = ("", 0)
        _records.append_state(self._cluster, str(task_id), {"status": _records.FORGOTTEN, "at": now_ms()})

    def _call_task_errbacks(self, request: Any, exc: BaseException, traceback: str | None) -> None:
        _chords.omit_called_errbacks(request)
        super()._call_task_errbacks(request, exc, traceback)

    def _save_group(self, group_id: str, result: Any) -> Any:
        packed = _codec.pack(self.encode(result.as_tuple()), self.content_type)
        _records.append(self._cluster, f"group {group_id}", packed)
        return result

    def _delete_group(self, group_id: str) -> None:
        _records.append(self._cluster, f"group {group_id}", {})

    def _restore_group(self, group_id: str) -> Json | None:
        slot = _slots.last(self._cluster, f"group {group_id}")
        packed = _records.read(self._cluster, slot) if slot else None
        return {"result": result_from_tuple(self.decode(_codec.unpack(packed)), self.app)} if packed else None

    def apply_chord(self, header_result_args: Any, body: Any, **_: Any) -> None:
        results = header_result_args[1]

        def start(published: int) -> None:
            with as_broker(self.app.conf.broker_connection_timeout, self.app.conf.task_publish_retry):
                _chords.start(self._cluster, self, list(results), body, published)

        # Celery passes only the results of the header, which for a generator have other IDs than its tasks.
        if not _generators.defer(sys._getframe(1).f_locals.get("header"), start):
            start(0)

    def add_to_chord(self, chord_id: str, result: Any) -> None:
        if (delivery := _delivery.current()) is None:
            raise NotImplementedError("taskd supports add_to_chord only in the process that runs the task")
        if connection := self._cluster.open_transaction():
            # A rollback discards the member's message.
            connection.on_commit(lambda: delivery.added.extend(_chords.leaves_of(result)))
        else:
            delivery.added += _chords.leaves_of(result)

    def mark_as_revoked(
        self,
        task_id: str,
        reason: str = "",
        request: Any = None,
        store_result: bool = True,
        state: str = states.REVOKED,
    ) -> None:
        super().mark_as_revoked(task_id, reason, request, store_result, state)
        if getattr(request, "chain", None):
            # This stores only what a chord needs that waits for the end of the chain.
            options = {"store_result": False, "call_errbacks": False, "state": state}
            self.mark_as_failure(task_id, TaskRevokedError(reason), request=request, **options)

    def on_chord_part_return(self, request: Any, state: str, result: Any, **_: Any) -> None:
        """Stores the outcome of a member that ignores its result, because the chord needs it."""
        if not request.id:
            return
        id = str(request.id)
        delivery = _delivery.of(id)
        if delivery and delivery.entry and delivery.entry["status"] == state:
            return
        # A state that is already readable can be from an earlier use of the ID, which the chord ignores.
        stored = None if delivery else _states.read(self._cluster, self, {id: 0}, progress=False)[id].meta
        meta = {"status": state, "result": self.encode_result(result, state)}
        if stored and stored["status"] == state:
            self._store(id, {**stored, **meta})
        else:
            self._store(id, meta, hidden=True)

    def wait_for_pending(
        self,
        result: Any,
        timeout: float | None = None,
        interval: float | None = 0.5,
        on_message: Callback = None,
        on_interval: Callback = None,
        callback: Callback = None,
        propagate: bool = True,
        **_: Any,
    ) -> Any:
        self._ensure_not_eager()
        for _id, meta in self.get_many([result.id], timeout, interval, on_message, on_interval):
            if on_interval and meta["status"] in states.PROPAGATE_STATES:
                # This raises the error of a failed parent, which is the cause of a `ChordError`.
                on_interval()
            result._maybe_set_cache(meta)
        return result.maybe_throw(propagate=propagate, callback=callback)

    def wait_for(self, task_id: str, timeout: float | None = None, **options: Any) -> Json:
        return next(self.get_many([task_id], timeout, **options))[1]

    def get_many(
        self,
        task_ids: Iterable[Any],
        timeout: float | None = None,
        interval: float | None = 0.5,
        on_message: Callback = None,
        on_interval: Callback = None,
        **_: Any,
    ) -> Iterator[tuple[Any, Json]]:
        """Yields each task when its state is ready. Raises `ResultExpired` if its result has been purged."""
        ids = {str(id): id for id in task_ids}
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        reported: dict[str, object] = {}
        try:
            for id, meta in self._watch(ids, deadline, interval or 0.5, bool(on_message), on_interval):
                meta = self.meta_from_decoded({"task_id": id, **meta})
                version = (meta["status"], repr(meta["result"])) if on_message else None
                if on_message and meta["status"] != states.PENDING and reported.get(id) != version:
                    reported[id] = version
                    on_message(meta)
                if meta["status"] in states.READY_STATES:
                    yield ids[id], meta
        except RequestError as error:
            if time.monotonic() < deadline or (error.status or 500) < 500:
                raise
            raise CeleryTimeoutError(f"The operation timed out: {error}") from error

    def _watch(
        self, ids: Iterable[str], deadline: float, interval: float, progress: bool, on_interval: Callback
    ) -> Iterator[tuple[str, Json]]:
        """Yields the metadata of each task repeatedly, until it is ready."""
        pending = dict.fromkeys(ids, 0)
        # The tasks that were unfinished. Waiting for them is cheaper than reading the states.
        tasks: dict[str, str] = {}
        backoff, now = Backoff(_POLL_SECONDS_MIN, interval), time.monotonic()
        latest, published_at = self._cluster.latest_message
        if latest in pending and now - published_at < _FRESH_SECONDS:
            tasks[latest] = _slots.task_id(self._cluster, latest)
        # A record or progress can appear at any time, so all states are read once per period.
        period = min(interval * math.ceil(len(pending) / _TASKS_PER_INTERVAL), WAIT_SECONDS_MAX)
        period_end = min(now + period, deadline)
        while pending:
            cluster = self._cluster.until(min(deadline, time.monotonic() + OUTAGE_SECONDS))
            is_due = time.monotonic() >= period_end
            starts = {id: start for id, start in pending.items() if is_due or id not in tasks}
            for id, state in _states.read(cluster, self, starts, progress=progress, archived=is_due).items():
                if state.is_expired:
                    raise ResultExpired(id)
                tasks.pop(id, None)
                if state.is_ready:
                    del pending[id]
                else:
                    pending[id] = state.next_start or pending[id]
                    tasks.update({id: state.unfinished.id} if state.unfinished else {})
                yield id, state.meta
            if pending and is_due:
                if on_interval:
                    on_interval()
                if period_end >= deadline:
                    raise CeleryTimeoutError("The operation timed out.")
                period_end = min(time.monotonic() + period, deadline)
            remaining = max(period_end - time.monotonic(), 0)
            if tasks:
                for id, entry in _wait(cluster, tasks, remaining):
                    del tasks[id]
                    if entry.get("status") == states.SUCCESS and not entry.get("hidden"):
                        del pending[id]
                        yield id, _states.meta_of(self, entry)
            elif pending:
                time.sleep(min(backoff.next_delay() * period / interval, remaining))

    def _store(self, id: str, meta: Json, **flags: bool) -> None:
        entry = self._entry(meta, flags)
        delivery = _delivery.of(id)
        if delivery is None:
            _records.append_state(self._cluster, id, entry)
            return
        # Celery's other backends also keep a success, for example if a hook fails afterward.
        if delivery.entry and delivery.entry["status"] == states.SUCCESS != meta["status"]:
            return
        delivery.entry = entry
        delivery.short_entry = None
        if len(traceback := meta.get("traceback") or "") > _SHORT_TRACEBACK_CHARACTERS:
            shortened = "[...]\n" + traceback[-_SHORT_TRACEBACK_CHARACTERS:]
            delivery.short_entry = self._entry({**meta, "traceback": shortened}, flags)
        # The end of the attempt stores the other states.
        if meta["status"] not in states.READY_STATES and meta["status"] != states.RETRY:
            _states.save_checkpoint(self._cluster, delivery)
            delivery.context.progress(message=_states.progress_message(entry, meta))

    def _entry(self, meta: Json, flags: dict[str, bool]) -> Json:
        entry = {**_states.entry_of(self, meta), **flags}
        if not references.is_large(text := _codec.dumps(entry)):
            return entry
        if meta.get("children"):
            # The list of a task's children alone must neither require storage nor exceed the limit.
            childless = {**_states.entry_of(self, {**meta, "children": []}), **flags}
            if (
                not references.is_large(_codec.dumps(childless))
                or _json.size_of(text) > _json.VALUE_BYTES_MAX
            ):
                entry = childless
        self._cluster.encode_result(entry, "the result")
        return entry


def _wait(cluster: Cluster, tasks: dict[str, str], seconds: float) -> list[tuple[str, Json]]:
    """Waits for one of the tasks, and returns the Celery ID and the result of those that have finished."""
    # A wait for all of them would return after every single one.
    ids = list(tasks.values())[-IDS_MAX:]
    outcomes = cluster.outcomes(ids[-1:], seconds)
    if len(ids) > 1:
        outcomes = cluster.outcomes(ids)
    return [(id, cluster.result_of(outcomes[task])) for id, task in tasks.items() if task in outcomes]
