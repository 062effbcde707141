"""The kombu transport. It publishes tasks and control commands, and consumes only their replies."""

from __future__ import annotations

import sys
import threading
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

from kombu import serialization
from kombu.exceptions import OperationalError
from kombu.transport import virtual

from .. import __version__
from .._errors import RequestError
from .._log import warn_once
from . import _control, _delivery, _options, _publishing
from ._cluster import OUTAGE_SECONDS, Cluster, cluster_of, publication
from ._message import Message


class _Mailbox(threading.local):
    """The replies to the thread's latest control command, which kombu collects on another connection."""

    def __init__(self) -> None:
        self.replies: list[dict[str, Any]] = []


_mailbox = _Mailbox()


class Channel(virtual.Channel):  # type: ignore[misc]
    body_encoding = "utf-8"
    from_transport_options = ()
    do_restore = False

    def basic_publish(self, message: dict[str, Any], exchange: str, routing_key: str, **_: Any) -> None:
        with as_broker(self.connection.client.connect_timeout):
            if "task" in message["headers"]:
                self._publish_task(message, exchange, routing_key)
            elif exchange.endswith(".pidbox"):
                self._run_command(message)
            elif "hostname" in message["headers"]:
                warn_once("taskd discards Celery's events, such as those of task_send_sent_event")
            else:
                raise NotImplementedError("taskd accepts only Celery's tasks, and requires task_protocol = 2")

    def basic_consume(self, queue: str, *args: Any, **kwargs: Any) -> None:
        if ".reply." not in queue:
            raise NotImplementedError(
                f"cannot consume the queue {queue!r} from taskd: run tasks with `taskd-worker run --celery`"
            )
        super().basic_consume(queue, *args, **kwargs)

    def queue_declare(self, queue: str | None = None, passive: bool = False, **kwargs: Any) -> Any:
        declared = super().queue_declare(queue, passive, **kwargs)
        # Publishers declare their queues too. They must not pay for a count, or need the cluster for it.
        if not queue or ".reply." in queue or _discards_declaration():
            return declared
        with as_broker(self.connection.client.connect_timeout):
            return declared._replace(message_count=_control.waiting(self.connection.cluster, queue))

    def _get(self, queue: str, timeout: float | None = None) -> dict[str, Any]:
        if ".reply." not in queue:
            raise NotImplementedError(f"cannot read the queue {queue!r} from taskd")
        if not _mailbox.replies:
            raise TimeoutError
        return _mailbox.replies.pop(0)

    def _purge(self, queue: str) -> int:
        if ".reply." in queue:
            return 0
        if self.connection.cluster.app._outbox:
            warn_once("purge does not cancel the rows of the outbox: use `taskd-worker outbox cancel`")
        with as_broker(None):
            return _control.waiting(self.connection.cluster, queue, cancel=True)

    def _publish_task(self, raw: dict[str, Any], exchange: str, routing_key: str) -> None:
        cluster, headers = self.connection.cluster, raw["headers"]
        if headers.get("celery_beat_task") and cluster.runs_beat and not _delivery.current():
            _warn_about_beat(headers["task"])
        for queue in self._route(headers["task"], exchange, routing_key):
            properties = {
                **raw["properties"],
                "delivery_info": {"exchange": exchange, "routing_key": routing_key},
            }
            message = Message(
                queue, raw["body"], raw["content-type"], raw["content-encoding"], headers, properties
            )
            _publishing.publish(cluster, message)

    def _route(self, task: str, exchange: str, routing_key: str) -> list[str]:
        if not exchange:
            return [routing_key]
        # A broker would have learned the bindings from the workers.
        for queue in list(_options.definition_of(task)[0].amqp.queues.values()):
            if not self.connection.state.queue_index.get(queue.name):
                queue(self).declare()
        if self.typeof(exchange).type == "fanout":
            raise NotImplementedError(
                f"taskd does not support broadcasts, such as to the exchange {exchange!r}"
            )
        if not (queues := self._lookup(exchange, routing_key)):
            raise OperationalError(
                f"no queue is bound to the exchange {exchange!r} with the key {routing_key!r}"
            )
        return sorted(queues)

    def _run_command(self, raw: dict[str, Any]) -> None:
        content_type = raw["content-type"]
        command = serialization.loads(
            raw["body"], content_type, raw["content-encoding"], accept=[content_type]
        )
        _mailbox.replies = []
        for reply in _control.execute(self.connection.cluster, command):
            _, encoding, body = serialization.dumps(reply, serialization.registry.type_to_name[content_type])
            message = self.prepare_message(body, 0, content_type, encoding, {"ticket": command.get("ticket")})
            message["properties"]["delivery_tag"] = self._next_delivery_tag()
            _mailbox.replies.append(message)


class Transport(virtual.Transport):  # type: ignore[misc]
    """The value of Celery's setting `broker_transport`."""

    Channel = Channel
    driver_type = driver_name = "taskd"
    # `broker_url` is unused, so it can have any form.
    can_parse_url = True

    @property
    def cluster(self) -> Cluster:
        return cluster_of(self.client.transport_options)

    @property
    def default_connection_params(self) -> dict[str, Any]:
        return {}

    def driver_version(self) -> str:
        return __version__

    def as_uri(self, *_: object) -> str:
        return f"taskd://{self.cluster.name}"

    def establish_connection(self) -> Any:
        # Health checks only connect. An outbox has to work while the cluster is unavailable.
        if self.cluster.app._outbox is None:
            with as_broker(self.client.connect_timeout):
                self.cluster.request("GET", "/v1/me")
        return super().establish_connection()


def _discards_declaration() -> bool:
    """Returns true inside kombu's `Queue.declare`, unless the queue passes the count to a callback."""
    return any(
        frame.f_code.co_name == "_create_queue"
        and frame.f_globals.get("__name__") == "kombu.entity"
        and not frame.f_locals["self"].on_declared
        for frame, _ in traceback.walk_stack(sys._getframe())
    )


def _warn_about_beat(task: str) -> None:
    app = _options.definition_of(task)[0]
    if not _options.custom_scheduler(app) and any(e["task"] == task for e in app.conf.beat_schedule.values()):
        warn_once(
            f"{task} runs twice, because the cluster also runs beat_schedule: "
            'stop `celery beat`, or set broker_transport_options["beat"] to False'
        )


@contextmanager
def as_broker(timeout: float | None, may_retry: bool = True) -> Iterator[None]:
    """Fails when and how applications expect of a broker. kombu does not retry that, as the client has."""
    # kombu passes the options of a publication neither to the channel nor to a connection that it opens.
    frame: FrameType | None = sys._getframe()
    while frame and (frame.f_code.co_name != "publish" or frame.f_globals["__name__"] != "kombu.messaging"):
        frame = frame.f_back
    if frame:
        options = frame.f_locals
        may_retry = bool(options.get("retry", True))
        if may_retry and (policy := options.get("retry_policy")):
            retries = policy.get("max_retries", 1)
            may_retry, timeout = retries != 0, OUTAGE_SECONDS if retries is None else timeout
    token = publication.set((float(timeout) if timeout else None, may_retry))
    try:
        yield
    except RequestError as error:
        raise OperationalError(str(error)) from error
    finally:
        publication.reset(token)
