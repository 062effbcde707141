"""Runs an application's bootsteps and their timer in the parent of the pool."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import click
from celery.bootsteps import Blueprint

from .._log import logger
from ._handler import Consumer

# Another thread can add an entry to the timer without waking the process.
_TIMER_SECONDS_MAX = 1.0


def create(consumer: Consumer) -> None:
    command = click.Command("worker", params=list(consumer.app.user_options["worker"]))
    options = command.make_context("worker", [], resilient_parsing=True, auto_envvar_prefix="CELERY_WORKER")
    for name in ("worker", "consumer"):
        blueprint = Blueprint(consumer.app.steps[name])
        blueprint.steps = blueprint.claim_steps()
        for step in blueprint._finalize_steps(blueprint.steps):
            # Steps often require Celery's own only to start after them.
            if not step.__module__.startswith("celery.worker."):
                with _skipping_unsupported(consumer, step):
                    step(consumer, **(options.params if name == "worker" else {})).include(consumer)


def start(consumer: Consumer) -> None:
    for step in list(consumer.steps):
        with _skipping_unsupported(consumer, step):
            step.start(consumer)


def stop(consumer: Consumer) -> None:
    for method in ("close", "stop", "shutdown"):
        Blueprint().send_all(consumer, method, reverse=method != "close", propagate=False)


def run_timer(consumer: Consumer) -> float:
    """Runs an entry that is due, and returns the seconds until the next call."""
    delay, entry = next(iter(consumer.timer))
    if entry is None:
        return min(delay or _TIMER_SECONDS_MAX, _TIMER_SECONDS_MAX)
    consumer.timer.apply_entry(entry)
    return 0


@contextmanager
def _skipping_unsupported(consumer: Consumer, step: Any) -> Iterator[None]:
    try:
        yield
    except (AttributeError, NotImplementedError) as error:
        if isinstance(error, AttributeError) and error.obj is not consumer:
            raise
        text = "skipping the bootstep %s, which needs more than app, hostname and timer: %s"
        logger().warning(text, step.name, error)
        consumer.steps = [each for each in consumer.steps if each is not step]
