"""Loads a Celery application in a worker, with the steps and signals of `celery worker`."""

from __future__ import annotations

import atexit
import multiprocessing.util
import os
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, NoReturn

import billiard
from celery import Celery, signals
from celery._state import _set_task_join_will_block
from celery.app import trace
from celery.app.utils import find_app
from celery.backends.rpc import RPCBackend
from celery.exceptions import ImproperlyConfigured
from celery.fixups.django import DjangoFixup
from celery.platforms import check_privileges
from kombu.common import Broadcast
from kombu.exceptions import SerializerNotInstalled
from kombu.serialization import prepare_accept_content

from .._app import App
from .._context import Context
from .._execution import End
from .._handler import Ended, Handler, Invocation
from .._log import logger
from .._options import Spec
from . import _bootsteps, _chords, _options, _propagation, _publishing, _unsupported
from ._backend import Backend
from ._beat import Beat
from ._cluster import Cluster, cluster_of
from ._control import node_name
from ._handler import Consumer
from ._loader import uses_taskd

# The limit of the worker protocol.
_SLOTS_MAX = 4096


def load(target: str) -> tuple[Any, Cluster]:
    """Imports the application that `celery -A` would. Raises `ImproperlyConfigured`."""
    try:
        app = find_app(target)
    except AttributeError as error:
        if error.name not in ("celery", target.partition(":")[2]):
            raise
        app = None
    if not isinstance(app, Celery):
        raise ImproperlyConfigured(f"{target} is not a Celery application, and does not contain one")
    try:
        app.loader.init_worker()
    except ModuleNotFoundError as error:
        if not any(f"{name}.".startswith(f"{error.name}.") for name in app.loader.default_modules):
            raise
        raise ImproperlyConfigured(f"invalid imports or include: {error}") from None
    if not isinstance(app.conf.broker_transport_options, Mapping):
        raise ImproperlyConfigured("invalid broker_transport_options: expected a dictionary")
    if not uses_taskd(app):
        raise ImproperlyConfigured(
            'the app must set broker_transport to "taskd_worker.celery:Transport", '
            "or run with CELERY_LOADER=taskd_worker.celery:Loader and another broker than memory://"
        )
    return app, cluster_of(app.conf.broker_transport_options)


def worker_app(
    target: str, queues: Sequence[str], name: str, log_level: str, options: Mapping[str, Any]
) -> App:
    """Returns an app with a kind for each Celery task. Raises `ImproperlyConfigured`."""
    app, cluster = load(target)
    consumer = Consumer(cluster, app, node_name(name))
    with _setting("timezone"):
        app.now()
    with _setting("accept_content"):
        prepare_accept_content(app.conf.accept_content)
    trace.setup_worker_optimizations(app, consumer.hostname)
    signals.celeryd_init.send(sender=consumer.hostname, instance=consumer, conf=app.conf, options={})
    _check(app)
    warnings = list(_unsupported.warnings(app, options["pool"]))
    if not options["concurrency"]:
        cluster.app._pool_size = _concurrency(app)
    labels = _labels(cluster, app, queues)
    signals.worker_init.send(sender=consumer)
    app.log.setup(log_level, None, app.conf.worker_redirect_stdouts, app.conf.worker_redirect_stdouts_level)
    for warning in warnings:
        logger().warning("%s", warning)
    _bootsteps.create(consumer)
    signals.celeryd_after_setup.send(sender=consumer.hostname, instance=consumer, conf=app.conf)
    # A receiver of that signal can add queues.
    cluster.app._labels = {**labels, **_labels(cluster, app, ())}
    cluster.app._defaults = cluster.app._defaults._replace(capture_output=True)
    cluster.app._reuses_processes = True
    cluster.app._outlives_leases = True
    cluster.app._retains_schedules = True
    # The first publication calls this, and its subprocess would count as work that a task has left running.
    uuid.getnode()
    _register(cluster, app, consumer)
    _connect_lifecycle(cluster, app, consumer)
    _bootsteps.start(consumer)
    cluster.app._parent_timer = lambda: _bootsteps.run_timer(consumer)
    signals.worker_ready.send(sender=consumer)
    return cluster.app


class _Kind(Handler):
    """Calls a function that takes the attempt's context and returns its result."""

    _reads_inputs = False

    def __init__(self, kind: str, function: Callable[[Context], str | None], module: str = __name__) -> None:
        super().__init__(Spec(kind, {}), "default", function)
        # The worker treats the threads of this module's package as the application's.
        self.__module__ = module

    def _prepare(self, context: Context) -> Invocation:
        return Invocation(context.kind, lambda: self._function(context), lambda result: result)


def _register(cluster: Cluster, app: Any, consumer: Consumer) -> None:
    def run_task(context: Context) -> NoReturn:
        end: End = consumer.run(context)
        raise Ended(end)

    def run_join(context: Context) -> str | None:
        return _chords.run(
            cluster, app.backend if isinstance(app.backend, Backend) else Backend(app), context
        )

    handlers = [
        _Kind(cluster.kind(name), run_task, __name__ if name.startswith("celery.") else type(task).__module__)
        for name, task in app.tasks.items()
    ]
    if reserved := {name for name in app.tasks if cluster.kind(name).startswith(f"{cluster.name}.taskd.")}:
        raise ImproperlyConfigured(f"the task name {min(reserved)!r} is reserved for taskd")
    with _setting("beat_schedule"):
        beat = Beat(cluster, app)
    handlers += [
        _Kind(cluster.beat_kind, beat.run),
        _Kind(cluster.callback_kind, consumer.run_callback),
        _Kind(cluster.chord_kind, run_join),
        _Kind(cluster.envelope_kind, lambda context: _publishing.run_envelope(cluster, app.backend, context)),
        _Kind(cluster.record_kind, lambda _: None),
    ]
    cluster.app._tasks.update((handler._spec.kind, handler) for handler in handlers)


@contextmanager
def _setting(name: str) -> Iterator[None]:
    """Names the setting in the error of its first use, because Celery does not validate settings."""
    try:
        yield
    except (AttributeError, ImportError, LookupError, SerializerNotInstalled, TypeError, ValueError) as error:
        raise ImproperlyConfigured(f"invalid {name}: {error}") from None


def _check(app: Any) -> None:
    check_privileges(app.conf.accept_content)
    if app.conf.task_protocol != 2:
        raise ImproperlyConfigured("taskd requires task_protocol = 2")
    with _setting("task_queues"):
        app.amqp.Queues(app.conf.task_queues)
    with _setting("result_backend, result_serializer or result_accept_content"):
        backend = app.backend
    if isinstance(backend, RPCBackend):
        raise ImproperlyConfigured(
            'rpc:// needs a broker: set result_backend to "taskd_worker.celery:Backend"'
        )
    for name, task in app.tasks.items():
        try:
            _options.check(app, task)
        except (LookupError, TypeError, ValueError) as error:
            raise ImproperlyConfigured(f"the task {name} has invalid options: {error}") from None


def _concurrency(app: Any) -> int | None:
    # The usual number of green threads would exhaust the memory as processes.
    if _unsupported.has_green_pool(app):
        return None
    with _setting("worker_concurrency"):
        if not 0 <= (count := int(app.conf.worker_concurrency or 0)) <= _SLOTS_MAX:
            raise ValueError(f"expected a number from 1 to {_SLOTS_MAX}")
    return count or None


def _labels(cluster: Cluster, app: Any, selected: Sequence[str]) -> dict[str, str]:
    try:
        app.amqp.queues.select(selected)
    except KeyError as error:
        raise ImproperlyConfigured(f"the queue {error} is not in task_queues") from None
    labels = {}
    for queue in app.amqp.queues.consume_from.values():
        if isinstance(queue, Broadcast):
            raise ImproperlyConfigured(f"taskd does not support the broadcast queue {queue.alias!r}")
        labels.update(cluster.label(queue.name))
    return labels


def _detach_django(app: Any) -> None:
    """Drops the connections that a bootstep has opened in the parent, as `worker_process_init` would."""
    for fixup in app._fixups:
        if isinstance(fixup, DjangoFixup):
            fixup.worker_fixup.on_worker_process_init()


def _connect_lifecycle(cluster: Cluster, app: Any, consumer: Consumer) -> None:
    worker = cluster.app

    @worker.on_startup
    def start_process() -> None:
        # Celery, kombu and the database backend reset their connections in these hooks.
        multiprocessing.util._run_after_forkers()  # type: ignore[attr-defined]
        for process in (billiard.current_process(), multiprocessing.current_process()):
            vars(process)["index"] = worker._process_index
            process.name = f"ForkPoolWorker-{worker._process_index + 1}"
        if worker._process_kind == cluster.beat_kind:
            # Like `celery beat`, this process runs no task, so it skips the application's preparations.
            _detach_django(app)
            return
        _set_task_join_will_block(True)
        if worker._process_skips_hooks:
            _detach_django(app)
            consumer.prepare_process()
            return
        app.loader.init_worker_process()
        consumer.prepare_process()
        signals.worker_process_init.send(sender=consumer.hostname)
        worker.on_shutdown(stop_process)
        # A task can leave its context in any global state, from which these kinds would derive messages.
        worker._dedicated_kinds = {cluster.beat_kind}
        if _propagation.has_publishing_hooks(app):
            worker._dedicated_kinds |= {cluster.callback_kind, cluster.chord_kind}

    def stop_process() -> None:
        signals.worker_process_shutdown.send(sender=consumer.hostname, pid=os.getpid(), exitcode=0)

    # Only the parent of the pool runs the exit handlers that were registered during the import.
    @atexit.register
    def stop_worker() -> None:
        signals.worker_shutting_down.send(sender=consumer.hostname, sig="SIGTERM", how="Warm", exitcode=0)
        _bootsteps.stop(consumer)
        app.loader.shutdown_worker()
        signals.worker_shutdown.send(sender=consumer)
