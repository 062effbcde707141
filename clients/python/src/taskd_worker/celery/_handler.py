"""Runs messages through Celery's `Request` and tracer, as its prefork pool does.

Both are internal to Celery. `_version` lists the internals that the package uses.
"""

from __future__ import annotations

import functools
import logging
import math
import os
import signal
import time
from collections.abc import Callable
from contextlib import nullcontext, suppress
from typing import Any, NoReturn

import celery
from billiard.einfo import ExceptionInfo
from celery import signals, states
from celery.app import trace
from celery.exceptions import Reject, SoftTimeLimitExceeded, TimeLimitExceeded, WorkerLostError
from celery.utils.imports import symbol_by_name
from celery.worker import state as worker_state
from kombu.asynchronous.timer import Timer
from kombu.exceptions import ContentDisallowed, DecodeError
from kombu.serialization import prepare_accept_content

from .._context import TIME_LIMIT_ERROR, Context
from .._encoding import json as _json
from .._errors import Fail, Interrupted, RequestError
from .._execution import End, describe_error
from .._handler import Declined
from . import (
    _batches,
    _codec,
    _delivery,
    _options,
    _propagation,
    _publishing,
    _revocation,
    _states,
    _vacancies,
)
from ._cluster import Cluster, now_ms
from ._delivery import Delivery
from ._message import Message
from ._soft_limit import soft_limit

_logger = logging.getLogger("celery.worker.strategy")
_class_by_name = functools.cache(symbol_by_name)

# The pause before a task that has raised `Reject(requeue=True)` runs again, which prevents a busy loop.
_REQUEUE_MS = 100


class Consumer:
    """Runs an application's messages. It is also the sender of signals, and the parent of bootsteps."""

    # Celery's Django integration reads this.
    pool_cls = "prefork"

    def __init__(self, cluster: Cluster, app: Any, hostname: str) -> None:
        self.app = app
        self.hostname = hostname
        self.timer = Timer()
        self.steps: list[Any] = []
        self._cluster = cluster

    def prepare_process(self) -> None:
        # Reading these for each task would take a tenth of its time.
        conf = self.app.conf
        self._accept = prepare_accept_content(conf.accept_content)
        self._default_limits = (conf.task_time_limit, conf.task_soft_time_limit)
        self._uses_utc = self.app.uses_utc_timezone()
        self._tasks = self.app.tasks
        for name, task in self._tasks.items():
            _prevent_return_after_stop(task)
            task.__trace__ = trace.build_tracer(name, task, self.app.loader, self.hostname, app=self.app)

    def run(self, context: Context) -> End:
        message, task = self._admit(context)
        with _delivery.running(_resumed(self._cluster, context, message)) as delivery:
            return self._deliver(delivery, message, task)

    def _deliver(self, delivery: Delivery, message: Message, task: Any) -> End:
        requeues: list[bool] = []
        try:
            request = self._request(message, task, requeues.append)
        except (ContentDisallowed, DecodeError) as problem:
            _logger.error("cannot decode %s[%s]: %r", message.task, message.id, problem)
            task.backend.mark_as_failure(message.id, problem)
            return self._failed(delivery, task, problem)
        if _options.differs_from_assumption(message, self.app, task):
            _publishing.append(self._cluster, message)
            return {"outcome": "succeeded"}
        if not self._receive(delivery, request, message):
            return self._succeeded(delivery)
        try:
            state, error = self._trace(delivery.context, request, task)
            return self._finish(delivery, task, state, error, any(requeues))
        except Interrupted:
            raise
        except BaseException as cause:  # noqa: BLE001 - a process of Celery's pool would have exited
            # The task has started, so only `acks_late` may repeat it. A failure would use its retries.
            return {"outcome": "lost", "error": describe_error(cause)}

    def _finish(self, delivery: Delivery, task: Any, state: str, error: Any, is_requeued: bool) -> End:
        if retry := delivery.retry:
            if state == states.RETRY and (end := self._retried(delivery, retry, task, error)):
                return end
            _publishing.append(self._cluster, retry)
        if is_requeued:
            with suppress(ValueError):
                fields = {"attempt": delivery.context.attempt, "headers": delivery.changed_headers}
                delivery.context.save_checkpoint({**fields, "requeued": True})
            return {"outcome": "failed", "snoozed": True, "retry_after_ms": _REQUEUE_MS}
        if state in (states.FAILURE, states.REJECTED):
            return self._failed(delivery, task, error)
        return self._succeeded(delivery)

    def run_callback(self, context: Context) -> None:
        """Reports what a task could not report itself: a crash, a hard time limit or a revocation."""
        outcome = context._start.get("failure") or next(iter(context._start.get("inputs", ())), None)
        if outcome is None:
            raise Fail(f"{context.kind} is a failure callback, which cannot be submitted directly")
        error = outcome.get("error") or {}
        is_reported = outcome["state"] == "failed" and error.get("type", "") not in ("", TIME_LIMIT_ERROR)
        is_revocation = "failure" not in context._start
        if is_reported or (is_revocation and outcome["state"] != "cancelled"):
            return
        message, task = self._admit(context)
        if not is_revocation and _publishing.has_successor(self._cluster, message.id, outcome["id"]):
            return
        view = self._cluster.view(outcome["id"]) or {}
        message.headers.update(_json.loads(view.get("checkpoint") or "{}").get("headers", {}))
        requeues: list[bool] = []
        with _delivery.running(Delivery(context)):
            request = self._request(message, task, requeues.append)
            if is_revocation:
                # The message can also be a later one with the ID of the cancelled task.
                is_own = self._cluster.payload_of(view) == context._start["payload"]
                terminated = is_own and any(each.get("end") == "cancelled" for each in view["attempts"][-1:])
                reason, signum = ("terminated", signal.SIGTERM) if terminated else ("revoked", None)
                request._announce_revoked(reason, terminated, signum, False)
            elif error.get("type") == TIME_LIMIT_ERROR:
                _report_timeout(request, self._time_limits(request, task)[0])
                if any(requeues):
                    _publishing.append(self._cluster, message)
            else:
                _report_loss(request, error.get("message") or "the worker was lost", requeues)

    def _admit(self, context: Context) -> tuple[Message, Any]:
        """Returns the message and its task. Adds missing supports, also for a revoked message."""
        message = Message.decode(context._start["payload"])
        if (task := self._tasks.get(message.task)) is None:
            raise Declined(f"this version of the app does not define {message.task}")
        if message.supports and not _vacancies.try_to_support(self._cluster, message.id, message.supports):
            raise Declined("cannot store the pin of a reused ID, because the cluster is full or unavailable")
        return message, task

    def _request(self, message: Message, task: Any, on_reject: Callable[[bool], None]) -> Any:
        return _class_by_name(task.Request)(
            message.to_kombu(self._accept),
            on_reject=lambda _logger, _errors, requeue: on_reject(requeue),
            hostname=self.hostname,
            app=self.app,
            task=task,
            utc=self._uses_utc,
        )

    def _receive(self, delivery: Delivery, request: Any, message: Message) -> bool:
        """Returns false if the message has expired or is revoked."""
        if _logger.isEnabledFor(logging.INFO):
            data = {"id": request.id, "name": request.name, "args": request.argsrepr}
            data.update(kwargs=request.kwargsrepr, eta=request.eta)
            _logger.info(trace.LOG_RECEIVED, data, extra={"data": data})
        has_retried = "retries" in delivery.changed_headers
        is_revoked = _revocation.is_revoked(self._cluster, delivery.context.id, message, has_retried)
        if is_revoked or request.maybe_expire():
            # Celery reports these from a process that has no task's context.
            _propagation.run(self.app, {})
        if is_revoked:
            request._announce_revoked("revoked", False, None, False)
            return False
        if request.revoked():
            # Other processes would not know the ID either.
            worker_state.revoked.discard(request.id)
            return False
        signals.task_received.send(sender=self, request=request)
        return True

    def _time_limits(self, request: Any, task: Any) -> tuple[Any, Any]:
        """Returns the hard and the soft limit. Celery 5.6 leaves the configured ones to its pool."""
        hard, soft = request.time_limits
        default_hard, default_soft = self._default_limits
        return hard or task.time_limit or default_hard, soft or task.soft_time_limit or default_soft

    def _trace(self, context: Context, request: Any, task: Any) -> tuple[str, Any]:
        """Runs the task, and returns its state and its exception."""
        hard, soft = self._time_limits(request, task)
        if hard:
            context._set_time_limit(hard)

        def expire() -> NoReturn:
            request.on_timeout(True, soft)
            raise SoftTimeLimitExceeded

        request.on_accepted(os.getpid(), time.monotonic())
        fields = {**request.request_dict, "is_eager": False, **(request._payload[2] or {})}
        try:
            with soft_limit(soft, expire) if soft else nullcontext():
                if _batches.is_batched(task):
                    return _batches.run(task, request)
                # This also reports a failure if an errback or a hook raises an exception.
                returned, info, runtime, text = trace.trace_task(
                    task, request.id, request.args, request.kwargs, fields
                )
        except Reject as error:
            request.on_failure(ExceptionInfo())
            return states.REJECTED, error
        request.on_success((1, returned, runtime) if info else (0, text, runtime))
        return (info.state, info.retval) if info else (states.SUCCESS, None)

    def _succeeded(self, delivery: Delivery) -> End:
        result = {**(delivery.entry or {}), **({"added": delivery.added} if delivery.added else {})}
        return (
            {"outcome": "succeeded", "result": _codec.dumps(result)} if result else {"outcome": "succeeded"}
        )

    def _failed(self, delivery: Delivery, task: Any, error: BaseException) -> End:
        described = describe_error(error)
        summary = f"{described['type']}: {described['message']}"
        _states.save_failure(self._cluster, task.backend, delivery, summary)
        return {"outcome": "failed", "permanent": True, "error": described}

    def _retried(self, delivery: Delivery, retry: Message, task: Any, reason: Any) -> End | None:
        """Returns the end that makes the retry the task's next attempt, or None if it needs a new task."""
        context, stored = delivery.context, Message.decode(delivery.context._start["payload"])
        if delivery.added or not self._is_same_call(stored, retry):
            return None
        delivery.changed_headers = {k: v for k, v in retry.headers.items() if stored.headers.get(k) != v}
        try:
            if delivery.may_lose_checkpoint:
                # Even a full log stores a checkpoint of up to 64 bytes.
                context.save_checkpoint({"attempt": context.attempt, "headers": {"retries": retry.retries}})
            else:
                _states.save_checkpoint(self._cluster, delivery, attempt=context.attempt)
        except (TypeError, ValueError):
            return None
        except RequestError as problem:
            # The checkpoint has the headers, which is all that the next attempt needs.
            _logger.warning("cannot store the state RETRY of %s[%s]: %s", retry.task, retry.id, problem)
        eta = retry.eta(self.app)
        return {
            "outcome": "failed",
            "permanent": False,
            "error": describe_error(reason.exc if isinstance(reason.exc, BaseException) else reason),
            "retry_after_ms": max(math.ceil(eta.timestamp() * 1000) - now_ms(), 0) if eta else 0,
            "snoozed": context.retries_left <= (_options.LOST_RETRIES if task.acks_late else 0),
        }

    def _is_same_call(self, stored: Message, retry: Message) -> bool:
        def describe(message: Message) -> object:
            options = [message.properties.get(name) for name in ("priority", "taskd_options")]
            return message.queue, options, message.to_kombu(self._accept).decode()

        try:
            return bool(describe(stored) == describe(retry))
        except Exception:  # noqa: BLE001 - the application defines the equality of its arguments
            return False


def _prevent_return_after_stop(task: Any) -> None:
    """Celery kills a task to stop it, so one that catches `Interrupted` must not succeed or retry."""
    function = task.run

    @functools.wraps(function)
    def run(*args: Any, **kwargs: Any) -> Any:
        try:
            return function(*args, **kwargs)
        finally:
            delivery = _delivery.current()
            if delivery and (reason := delivery.context._stop_reason) and not task.request.called_directly:
                raise Interrupted(reason)

    task.run = run


def _resumed(cluster: Cluster, context: Context, message: Message) -> Delivery:
    """Applies the retries of earlier attempts to the message."""
    # A final failure leaves no headers, so a task that an operator retries starts from the beginning.
    checkpoint = context.checkpoint or {}
    changed = checkpoint.get("headers", {})
    message.headers.update(changed)
    # These attempts were lost or declined, or were retries whose checkpoints a nearly full log discarded.
    unrecorded = range(checkpoint.get("attempt", 0) + 1, context.attempt)
    attempts = (cluster.view(context.id) or {}).get("attempts", []) if unrecorded else []
    ends = [attempt.get("end") for attempt in attempts if attempt["number"] in unrecorded]
    if retries := sum(isinstance(end, dict) and "failed" in end for end in ends):
        changed["retries"] = message.headers["retries"] = message.retries + retries
    is_repeated = len(unrecorded) > retries or checkpoint.get("final") or checkpoint.get("requeued")
    message.properties["delivery_info"]["redelivered"] = bool(is_repeated)
    delivery = Delivery(context, message)
    delivery.changed_headers = changed
    # Such a log also trims the history of attempts.
    delivery.may_lose_checkpoint = retries > 0 or len(ends) < len(unrecorded)
    return delivery


def _report_timeout(request: Any, seconds: float) -> None:
    request.on_timeout(False, seconds)
    if celery.VERSION < (5, 7):
        # `on_failure` sends the signal and requeues the message. It must not repeat the rest.
        request._context.update(errbacks=None, chain=None, chord=None)
        try:
            raise TimeLimitExceeded(seconds)
        except TimeLimitExceeded:
            request.on_failure(ExceptionInfo())


def _report_loss(request: Any, reason: str, requeues: list[bool]) -> None:
    try:
        raise WorkerLostError(reason)
    except WorkerLostError as error:
        info = ExceptionInfo()
        request.on_failure(info)
        # Celery would requeue the message forever, but the cluster has used up the retries for lost attempts.
        if any(requeues):
            request.task.backend.mark_as_failure(
                request.id, error, request=request._context, store_result=request.store_errors
            )
            call = {"task_id": request.id, "args": request.args, "kwargs": request.kwargs}
            signals.task_failure.send(
                request.task, exception=error, traceback=info.traceback, einfo=info, **call
            )
