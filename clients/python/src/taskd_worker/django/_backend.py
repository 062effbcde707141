"""Enqueues Django tasks and reads their results.

Each queue is one task kind, `NAME.QUEUE`, because the path of a function can exceed the length of a kind. The
first argument in the payload is the path, and the others are the arguments of the function.
"""

from __future__ import annotations

import dataclasses
import functools
import importlib
import json
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from asgiref.sync import sync_to_async
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.utils import timezone as django_timezone
from django.utils.module_loading import autodiscover_modules

from .. import _kinds, _submit
from .._app import TASK_ID, App
from .._client import transfers
from .._client.transport import Download, Operation, Request
from .._encoding import json as _json
from .._encoding import references
from .._encoding.signature import Arguments
from .._errors import RequestError
from .._kinds import KIND
from .._options import Spec
from .._outbox import WINDOW, Outbox, admission
from . import _commit, _outbox
from ._compat import BaseTaskBackend, InvalidTask, base, exceptions, normalize_json, signals
from ._definition import definition_of, overrides_of, signature_of
from ._fields import from_ms
from ._result import TaskResult, set_return_value

_OPTIONS = (
    "NAME",
    "EDITION",
    "URL",
    "TOKEN",
    "CA_FILE",
    "REQUEST_TIMEOUT",
    "MODULES",
    "TASK_OPTIONS",
    "TYPED",
    "CAPTURE_LOGS",
    "ENQUEUE_ON_COMMIT",
    "OUTBOX",
    "OUTBOX_WINDOW",
)

# These options would make unrelated tasks of a queue replace each other, or are set by Django.
_UNSUPPORTED_TASK_OPTIONS = {"key", "unique", "debounce", "debounce_max", "priority", "at", "traceparent"}

_NAME_BYTES_MAX = 128

defined_kinds: set[str] = set()
"""The kinds of the queues for which the imported modules have defined a task."""

_STATUSES = {
    "scheduled": "READY",
    "blocked": "READY",
    "queued": "READY",
    "retrying": "READY",
    "running": "RUNNING",
    "cancelling": "RUNNING",
    "succeeded": "SUCCESSFUL",
}


# Django creates a backend for each thread and coroutine. They share an app and its connections.
@functools.lru_cache(maxsize=32)
def _shared_app(name: str, outbox: str | None, window: int, **options: Any) -> App:
    app = App(name, **options)
    if outbox is not None:
        Outbox(app, functools.partial(_outbox.connect, outbox), window=window)
    return app


class TaskdBackend(BaseTaskBackend):  # type: ignore[misc]
    """Stores tasks in a taskd cluster. `taskd-worker run --django SETTINGS` runs them."""

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def validate_task(self, task: Any) -> None:
        super().validate_task(task)
        if not KIND.fullmatch(kind := self._kind(task.queue_name)):
            raise InvalidTask(_invalid_kind(kind))
        defined_kinds.add(kind)

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        transactions = _commit.open_transactions() if self._waits_for_commit() else []
        result = self._app()._transport.run(self._enqueue(task, args, kwargs, transactions))
        _commit.after(transactions, lambda: signals.task_enqueued.send(type(self), task_result=result))
        return result

    async def aenqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        # Async code runs in a transaction if `async_to_sync` was called in an atomic block.
        if self._waits_for_commit() and await sync_to_async(_commit.open_transactions)():
            return await sync_to_async(self.enqueue)(task, args, kwargs)
        transport, operation = self._app()._transport, self._enqueue(task, args, kwargs, [])
        result = await (sync_to_async(transport.run) if self._uses_outbox() else transport.arun)(operation)
        await signals.task_enqueued.asend(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> Any:
        return self._app()._transport.run(self._get_result(result_id, self._unsent(result_id)))

    async def aget_result(self, result_id: str) -> Any:
        unsent = await sync_to_async(self._unsent)(result_id) if self._uses_outbox() else None
        return await self._app()._transport.arun(self._get_result(result_id, unsent))

    def check(self, **kwargs: Any) -> Iterator[Any]:
        """Validates the settings without contacting the cluster."""
        yield from super().check(**kwargs)
        prefix = f"TASKS[{self.alias!r}]"
        for name in sorted(self.options.keys() - set(_OPTIONS)):
            hint = f"The options are {', '.join(_OPTIONS)}."
            yield checks.Error(f"{prefix} has the unknown option {name!r}.", hint=hint, id="taskd.E001")
        for kind in sorted(map(self._kind, self.queues)):
            if not KIND.fullmatch(kind):
                yield checks.Error(f"{prefix}: {_invalid_kind(kind)}.", id="taskd.E002")
        try:
            self._app()._client.settings.endpoints()
            self._default_spec("default", "check")
            if self._app()._outbox:
                _outbox.check(self.options["OUTBOX"])
        except (ImportError, ImproperlyConfigured, TypeError, ValueError) as error:
            yield checks.Error(f"{prefix}: {error}.", id="taskd.E003")

    def _app(self) -> App:
        get = self.options.get
        return _shared_app(
            get("NAME", "django"),
            get("OUTBOX"),
            get("OUTBOX_WINDOW", WINDOW),
            edition=get("EDITION"),
            url=get("URL"),
            token=get("TOKEN"),
            ca_file=get("CA_FILE"),
            request_timeout=get("REQUEST_TIMEOUT", 15),
            typed=get("TYPED"),
            capture_logs=get("CAPTURE_LOGS"),
        )

    def _uses_outbox(self) -> bool:
        app = self._app()
        return app._outbox is not None and app._transport is app._client

    def _waits_for_commit(self) -> bool:
        is_enabled = self.options.get("ENQUEUE_ON_COMMIT", self._app()._defaults.enqueue_on_commit)
        # A row of the outbox is already a part of the transaction.
        return bool(is_enabled) and not self._uses_outbox()

    def _unsent(self, id: object) -> dict[str, Any] | None:
        if self._uses_outbox() and isinstance(id, str) and TASK_ID.fullmatch(id):
            return _outbox.unsent(self.options["OUTBOX"], id)
        return None

    def _kind(self, queue: str) -> str:
        return f"{self.options.get('NAME', 'django')}.{queue}"

    def _default_spec(self, queue: str, path: str) -> Spec:
        defaults = self.options.get("TASK_OPTIONS", {})
        if unsupported := _UNSUPPORTED_TASK_OPTIONS.intersection(defaults):
            raise ImproperlyConfigured(f"TASK_OPTIONS cannot contain {', '.join(sorted(unsupported))}")
        name = _json.truncated(path, _NAME_BYTES_MAX)
        return Spec(self._kind(queue), {}, name, self._scope(path)).updated(defaults)

    def _scope(self, path: str) -> str:
        return _kinds.shortened(self._app().name, path)

    def _spec(self, task: Any, parameters: Sequence[str]) -> Spec:
        path, defined, overrides = task.module_path, definition_of(task).options, overrides_of(task)
        at = task.run_after
        if at is not None and django_timezone.is_naive(at):
            at = django_timezone.make_aware(at)
        options = {**overrides, "priority": int(task.priority), "at": at}
        own = {**defined, **overrides}
        if own.get("rate") and not own.get("rate_key"):
            # The cluster's default key is the kind, which is the whole queue.
            options["rate_key"] = self._scope(path)
        return self._default_spec(task.queue_name, path).updated(defined, parameters).updated(options)

    def _encode(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Arguments:
        if self._app()._typed:
            return signature_of(task, True).encode(args, kwargs)
        path = task.module_path
        return (
            [_argument(value, f"argument {index} of {path}") for index, value in enumerate(args, 1)],
            {key: _argument(value, f"argument {key!r} of {path}") for key, value in kwargs.items()},
        )

    def _call(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any], **extra: int) -> _submit.Call:
        """Takes encoded arguments, and further members of the payload."""
        app = self._app()
        signature = signature_of(task, app._typed)
        spec = self._spec(task, signature.names)
        fields = spec.fields(signature.select(spec.placeholders, args, kwargs))
        if definition_of(task).on_failure:
            fields += f',"on_failure_kind":"{_kinds.of_callback(app.name, spec.kind)}"'
        payload = _json.dumps({"args": [task.module_path, *args], "kwargs": kwargs, **extra})[1:-1]
        return _submit.Call(app, spec, fields, payload, False, signature.decode_result)

    def _enqueue(
        self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any], transactions: Sequence[Any]
    ) -> Operation[Any]:
        """Returns the result. With `transactions`, the task is validated now and submitted after them."""
        self.validate_task(task)
        app = self._app()
        args, kwargs = self._encode(task, args, kwargs)
        # The response has no time, and `get_result` must return the same value as this method.
        now_ms = time.time_ns() // 1_000_000
        call = self._call(task, args, kwargs, enqueued_ms=now_ms)
        if app._outbox and self._uses_outbox():
            id = app._outbox._add(connections[self.options["OUTBOX"]], [call])[0].id
        elif transactions:
            submission = _submit.Submission(call)
            id = submission.id
            # After the commit, it would be too late to report that the cluster has no storage.
            admission.check(json.loads((yield from submission.prepare())))
        else:
            id = (yield from _submit.one(app._transport, call)).id
        result = self._result(task, id, "READY", args, kwargs, enqueued_at=from_ms(now_ms))
        if transactions:
            _commit.submit_after(transactions, app._transport, submission, result)
        return result

    def _get_result(self, id: object, unsent: dict[str, Any] | None) -> Operation[Any]:
        if delayed := _commit.delayed_result(id):
            return delayed
        missing = exceptions.TaskResultDoesNotExist(id)
        if not isinstance(id, str) or not TASK_ID.fullmatch(id):
            raise missing
        try:
            view = unsent or (yield Request("GET", f"/v1/tasks/{id}"))
        except RequestError as error:
            if error.status == 404:
                raise missing from error
            raise
        spec, prefix = view["spec"], self._kind("")
        if not spec["kind"].startswith(prefix):
            raise missing
        text = yield from _resolved(spec.get("payload"))
        if isinstance(text, RequestError):
            raise missing from text
        try:
            payload = json.loads(text or "")
            path, *args = payload["args"]
            task = self._find_task(path)
        except (LookupError, TypeError, ValueError) as error:
            raise missing from error
        task = dataclasses.replace(
            task,
            backend=self.alias,
            queue_name=spec["kind"].removeprefix(prefix),
            priority=spec.get("priority", 0),
            run_after=from_ms((spec.get("rules") or {}).get("start_at_ms")),
        )
        attempts = view["attempts"]
        starts = [from_ms(attempt.get("started_ms") or attempt["assigned_ms"]) for attempt in attempts]
        # The cluster retains only the most recent attempts, and Django counts the worker IDs.
        workers = [""] * (view["attempt_count"] - len(attempts)) + [attempt["node"] for attempt in attempts]
        status = _STATUSES.get(view["state"], "FAILED")
        result = self._result(
            task,
            id,
            status,
            args,
            payload.get("kwargs", {}),
            enqueued_at=from_ms(payload.get("enqueued_ms", view["submitted_ms"])),
            started_at=starts[0] if starts else None,
            last_attempted_at=starts[-1] if starts else None,
            finished_at=from_ms(view.get("finished_ms")),
            errors=_errors(view) if view.get("error") or status == "FAILED" else [],
            worker_ids=workers,
        )
        if status == "SUCCESSFUL":
            text = yield from _resolved(view.get("result"))
            set_return_value(result, text, signature_of(task, self._app()._typed).decode_result)
        return result

    def _result(self, task: Any, id: str, status: str, args: object, kwargs: object, **fields: object) -> Any:
        times = dict.fromkeys(["started_at", "last_attempted_at", "finished_at"])
        return TaskResult(
            task=task,
            id=id,
            status=base.TaskResultStatus(status),
            args=args,
            kwargs=kwargs,
            backend=self.alias,
            **{**times, "errors": [], "worker_ids": [], **fields},
        )

    def _import_tasks(self) -> None:
        autodiscover_modules("tasks")
        for name in self.options.get("MODULES", ()):
            importlib.import_module(name)

    def _find_task(self, path: object) -> Any:
        """Returns the task that is defined at `path`, or raises `LookupError`.

        The path comes from a payload. Importing a module runs its code, so the path never causes an import.
        """
        name, _, attribute = str(path).rpartition(".")
        if name not in sys.modules:
            self._import_tasks()
        if (module := sys.modules.get(name)) is None:
            raise LookupError(f"the module of {path!r:.200} is not imported: add it to the MODULES option")
        task = vars(module).get(attribute)
        if issubclass(type(task), base.Task):
            return task
        raise LookupError(f"{path!r:.200} is not a function that is decorated with @task")


def _resolved(text: str | None) -> Operation[str | RequestError | None]:
    """Returns a payload or a result, or the error if it is a large value that is lost."""
    if not (reference := references.parse(text)):
        return text
    try:
        value: str = yield Download(reference)
    except RequestError as error:
        if not transfers.is_lost(error):
            raise
        return error
    return value


def _argument(value: object, subject: str) -> object:
    try:
        value = normalize_json(value)
    except (TypeError, ValueError) as error:
        raise type(error)(f"{subject} is not JSON: {error}") from None
    _json.check(value, subject)
    return value


def _errors(view: Mapping[str, Any]) -> list[Any]:
    error = view.get("error") or {}
    # A task that timed out, was lost or was cancelled has no exception.
    name = error.get("type") or "taskd_worker.TaskFailed"
    reason = error.get("message") or view.get("note") or f"the task finished in state {view['state']}"
    path = name if "." in name else f"builtins.{name}"
    return [base.TaskError(exception_class_path=path, traceback=error.get("traceback") or reason)]


def _invalid_kind(kind: str) -> str:
    return f"the task kind {kind!r} (NAME.QUEUE) must be 1 to 64 letters, digits, '.', '_' or '-'"
