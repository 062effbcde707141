"""Responds to Celery's remote control commands from the cluster's state, without involving the workers."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from datetime import datetime, timezone
from typing import Any
from urllib.parse import urlencode

import celery
from celery.utils.functional import maybe_list
from celery.utils.nodenames import default_nodename
from kombu.matcher import match

from .._errors import RequestError
from . import _revocation
from ._cluster import Cluster, Json
from ._message import Message

# A connected worker sends a request every two seconds. One that was killed is listed until its lease expires.
_SILENCE_MS_MAX = 10_000

# Each listed task costs a request, because lists have no payloads.
_LISTED_MAX = 1000

# The sessions of each connected worker, by its node name.
_Workers = dict[str, list[Json]]


def execute(cluster: Cluster, command: Json) -> list[Json]:
    """Returns the reply of each selected worker. Raises `NotImplementedError` for an unsupported command."""
    method, arguments = command["method"], command.get("arguments") or {}
    if method in _ACTIONS:
        reply = {"ok": _ACTIONS[method](cluster, arguments)}
        names = _select(_workers(cluster)[0], command) if command.get("reply_to") else []
        return [{name: reply} for name in names]
    if method not in _QUERIES:
        supported = ", ".join(sorted([*_ACTIONS, *_QUERIES]))
        raise NotImplementedError(f"taskd does not support the control command {method!r}, only {supported}")
    workers, kinds = _workers(cluster)
    replies = _QUERIES[method](cluster, workers, kinds) if workers else {}
    if method == "query_task":
        ids = {str(id) for id in maybe_list(arguments["ids"])}
        for name, tasks in replies.items():
            replies[name] = {task["id"]: ["active", task] for task in tasks if task["id"] in ids}
    return [{name: replies[name]} for name in _select(workers, command)]


def waiting(cluster: Cluster, queue: str, cancel: bool = False) -> int:
    """Counts or cancels the tasks of a queue that are not running."""
    labels = ",".join(f"{key}={value}" for key, value in cluster.label(queue).items())
    body = {"action": "cancel", "filter": {"state": ",".join(_revocation.WAITING), "labels": labels}}
    count = cluster.request("POST", "/v1/tasks/bulk", body)
    if not (cancel and count["matched"]):
        return int(count["matched"])
    # Tasks that return to the queue in the meantime must not fail the request.
    limits = {"as_of_ms": count["as_of_ms"], "expect": 2**31}
    return int(cluster.request("POST", "/v1/tasks/bulk", {**body, **limits})["done"])


def node_name(worker_name: str) -> str:
    return str(default_nodename(worker_name))


def _workers(cluster: Cluster) -> tuple[_Workers, list[str]]:
    """Returns the application's workers, and the kinds that they run."""
    try:
        listed = cluster.request("GET", "/v1/workers")
    except RequestError as error:
        if error.status != 403:
            raise
        raise RequestError(f"{error} (ping and inspect require the role reader)", 403) from None
    prefix, workers = f"{cluster.name}.", _Workers()
    for session in listed["workers"]:
        is_own = all(kind.startswith(prefix) for kind in session["kinds"])
        if is_own and session["state"] != "unresponsive" and session["last_seen_ms"] < _SILENCE_MS_MAX:
            name = node_name(re.sub(r"-[0-9a-f]{8}$", "", session["worker"]))
            workers.setdefault(name, []).append(session)
    kinds = [each["kind"] for each in listed["kinds"] if each["workers"] and each["kind"].startswith(prefix)]
    return workers, kinds


def _select(workers: _Workers, command: Json) -> list[str]:
    if destination := command.get("destination"):
        return [name for name in workers if name in destination]
    if command.get("pattern") and command.get("matcher"):
        return [name for name in workers if match(name, command["pattern"], command["matcher"])]
    return list(workers)


def _revoke(cluster: Cluster, arguments: Json) -> str:
    ids = list(dict.fromkeys(map(str, maybe_list(arguments["task_id"]) or ())))
    _revocation.revoke_all(cluster, ids, bool(arguments.get("terminate")))
    return f"tasks {set(ids)} flagged as revoked"


def _terminate(cluster: Cluster, arguments: Json) -> str:
    return _revoke(cluster, {**arguments, "terminate": True})


def _revoke_by_stamped_headers(cluster: Cluster, arguments: Json) -> str:
    if arguments.get("terminate"):
        raise NotImplementedError("taskd does not support revoke_by_stamped_headers with terminate=True")
    stamps = arguments["headers"]
    if isinstance(stamps, list):
        stamps = dict(stamp.split("=", 1) for stamp in stamps)
    _revocation.revoke_stamps(cluster, stamps)
    return f"headers {stamps} flagged as revoked, but not terminated"


def _ping(cluster: Cluster, workers: _Workers, kinds: list[str]) -> Json:
    return {name: {"ok": "pong"} for name in workers}


def _stats(cluster: Cluster, workers: _Workers, kinds: list[str]) -> Json:
    replies: Json = {}
    for name, sessions in workers.items():
        slots = sum(session["slots"] for session in sessions)
        replies[name] = {
            "broker": {"transport": "taskd", "hostname": cluster.name},
            "pool": {"implementation": "celery.concurrency.prefork:TaskPool", "max-concurrency": slots},
            "prefetch_count": slots,
            "rusage": "N/A",
            "total": {},
        }
        if process := re.fullmatch(r"(\d+)-(\d+)", sessions[0].get("labels", {}).get("taskd.process", "")):
            replies[name].update(pid=int(process[1]), uptime=max(int(time.time()) - int(process[2]), 0))
    return replies


def _active_queues(cluster: Cluster, workers: _Workers, kinds: list[str]) -> Json:
    amqp, prefix = celery.current_app.amqp, f"{cluster.name}."
    known = {key: queue for queue in amqp.queues.values() for key in cluster.label(queue.name)}
    replies: Json = {}
    for name, sessions in workers.items():
        if not (labels := {label for session in sessions for label in session.get("labels", {}).items()}):
            raise NotImplementedError("active_queues requires taskd 0.6 on all nodes, and labels below 1 KiB")
        keys = sorted(key for key, value in labels if value == "queue" and key.startswith(prefix))
        queues = (known.get(key) or amqp.queues.new_missing(key.removeprefix(prefix)) for key in keys)
        replies[name] = [queue.as_dict(recurse=True) for queue in queues]
    return replies


def _registered(cluster: Cluster, workers: _Workers, kinds: list[str]) -> Json:
    names = {cluster.kind(name): name for name in celery.current_app.tasks}
    found = (names.get(kind, kind.removeprefix(f"{cluster.name}.")) for kind in kinds)
    return dict.fromkeys(
        workers, sorted(name for name in found if not name.startswith(("celery.", "taskd.")))
    )


def _reserved(cluster: Cluster, workers: _Workers, kinds: list[str]) -> Json:
    return {name: [] for name in workers}


def _active(cluster: Cluster, workers: _Workers, kinds: list[str]) -> Json:
    replies: Json = {name: [] for name in workers}
    for name, sessions in workers.items():
        for session in sessions:
            for view, info in _tasks(cluster, {"state": "running,cancelling", "node": session["worker"]}):
                attempt = view["attempts"][-1]
                if attempt["node"] == session["worker"]:
                    started = attempt["assigned_ms"] / 1000
                    replies[name].append({**info, "hostname": name, "time_start": started})
    return replies


def _scheduled(cluster: Cluster, workers: _Workers, kinds: list[str]) -> Json:
    """These tasks wait in the cluster, so the first worker reports all of them."""
    replies: Json = {name: [] for name in workers}
    for view, info in _tasks(cluster, {"state": "scheduled,retrying"}):
        eta = datetime.fromtimestamp((view.get("not_before_ms") or 0) / 1000, timezone.utc).isoformat()
        replies[min(workers)].append({"eta": eta, "priority": 6, "request": info})
    return replies


def _tasks(cluster: Cluster, conditions: Json) -> Iterator[tuple[Json, Json]]:
    """Yields the application's tasks, each with Celery's description."""
    count = 0
    while True:
        page = cluster.request("GET", f"/v1/tasks?{urlencode({**conditions, 'limit': 1000})}")
        for listed in page["tasks"]:
            is_own = (listed["spec"].get("rules") or {}).get("on_failure_kind") == cluster.callback_kind
            if is_own and (count := count + 1) > _LISTED_MAX:
                raise NotImplementedError(f"inspect lists at most {_LISTED_MAX} tasks: use `taskd task list`")
            view = cluster.view(listed["id"]) if is_own else None
            # The payloads of other owners are redacted.
            if view and (payload := cluster.payload_of(view)):
                yield view, _describe(Message.decode(payload))
        if not page.get("next"):
            return
        conditions = {**conditions, "cursor": page["next"]}


def _describe(message: Message) -> Json:
    # A listing must not unpickle anything.
    payload = message.encode()
    return {
        "id": message.id,
        "name": message.headers.get("shadow") or message.task,
        "type": message.task,
        "args": payload.get("args", message.headers.get("argsrepr")),
        "kwargs": payload.get("kwargs", message.headers.get("kwargsrepr")),
        "delivery_info": message.properties.get("delivery_info"),
    }


_ACTIONS: dict[str, Callable[[Cluster, Json], Any]] = {
    "revoke": _revoke,
    "revoke_by_stamped_headers": _revoke_by_stamped_headers,
    "terminate": _terminate,
}
_QUERIES: dict[str, Callable[[Cluster, _Workers, list[str]], Json]] = {
    "active": _active,
    "active_queues": _active_queues,
    "ping": _ping,
    "query_task": _active,
    "registered": _registered,
    "reserved": _reserved,
    "scheduled": _scheduled,
    "stats": _stats,
}
