"""Runs the tasks of celery-batches. A worker holds no buffer of messages, so each batch has one request."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from celery import Task, states
from celery.worker import state as worker_state


def is_batched(task: Any) -> bool:
    return bool(task.Strategy != Task.Strategy) and hasattr(task, "flush_every") and hasattr(task, "flush")


def run(task: Any, request: Any) -> tuple[str, BaseException | None]:
    """Returns the state and the exception. A batched task stores its results itself."""
    function = task.run
    errors: list[BaseException] = []

    # celery-batches only logs an exception, so the task would appear to have succeeded.
    def record_error(*args: Any, **kwargs: Any) -> Any:
        try:
            return function(*args, **kwargs)
        except BaseException as error:
            errors.append(error)
            raise

    task.run = record_error
    task._pool = _InlinePool()
    try:
        task.flush([request])
    finally:
        task.run = function
        worker_state.task_ready(request)
        # The tracer of celery-batches can replace an `Interrupted` with an error of its own.
        if errors and not isinstance(errors[-1], Exception):
            raise errors[-1]
    if not errors:
        return states.SUCCESS, None
    task.backend.mark_as_failure(request.id, errors[-1], store_result=request.store_errors)
    return states.FAILURE, errors[-1]


class _InlinePool:
    def apply_async(self, target: Callable[..., object], args: Sequence[Any], **_: Any) -> None:
        target(*args)
