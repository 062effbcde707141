"""Exchanges a relay's reports for the state of the cluster. See docs/reference/worker-protocol.md."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

from .._client import Client
from .._client.transport import Request
from .._encoding import json as _json
from .._errors import RequestError
from . import sql

_KINDS_MAX = sql.number("sync_kinds")


class Load(NamedTuple):
    """The waiting tasks of a kind: those that count against the window, and all of them."""

    runnable: int
    backlog: int


class Session:
    """All methods except `leave` raise `RequestError`."""

    def __init__(
        self, client: Client, name: str, report: Callable[[], tuple[dict[str, Any], list[str]]]
    ) -> None:
        """`report` returns the state of the outbox, and the relay's problems."""
        self.cluster: str | None = None
        self.worker: str | None = None
        """The name under which the cluster has last listed the relay."""
        self.report_at = 0.0
        self._client = client
        self._name = name
        self._report = report
        self._id = os.urandom(16).hex()
        self._seq = 0

    def identify(self) -> None:
        """Updates `cluster` without reporting anything."""
        self.cluster = cluster_of(self._client)

    def sync(self, kinds: list[str]) -> dict[str, Any]:
        self.report_at = time.monotonic() + sql.seconds("report_ms")
        response = _send(self._client, self._next_request(kinds, leaving=False))
        self.cluster = response.get("cluster") or self.cluster
        self.worker = response.get("worker") or self.worker
        return response

    def loads(self, kinds: list[str]) -> dict[str, Load]:
        """Returns the load of each kind that the token may submit."""
        loads = {}
        for start in range(0, len(kinds), _KINDS_MAX):
            response = self.sync(kinds[start : start + _KINDS_MAX])
            if "backlog" not in response:
                return self._loads_of_release_3(kinds)
            # Release 0.4 reports only the backlog.
            runnable = response.get("runnable") or {}
            for kind, backlog in response["backlog"].items():
                loads[kind] = Load(runnable.get(kind, backlog), backlog)
        return loads

    def is_granted(self, kind: str) -> bool:
        return kind in self.sync([kind]).get("backlog", {})

    def retained_ms(self) -> int:
        return int(self.sync([]).get("retained_ms", 0))

    def leave(self) -> None:
        if self._seq:
            with suppress(RequestError):
                _send(self._client, self._next_request([], leaving=True)._replace(deadline=time.monotonic()))
            self._id = os.urandom(16).hex()
            self._seq = 0

    def _next_request(self, kinds: list[str], leaving: bool) -> Request:
        self._seq += 1
        relay, problems = self._report()
        fields = {"seq": self._seq, "name": self._name, "leaving": leaving}
        return _request(self._id, {**relay, "kinds": kinds}, problems=[] if leaving else problems, **fields)

    def _loads_of_release_3(self, kinds: list[str]) -> dict[str, Load]:
        loads = dict.fromkeys(kinds, Load(0, 0))
        for view in _send(self._client, Request("GET", "/v1/workers")).get("kinds", ()):
            backlog = view["queued"] + view["deferred"]
            loads[view["kind"]] = Load(backlog, backlog)
        return loads


def cluster_of(client: Client) -> str | None:
    """Returns the ID of the cluster, unless an older one hides it from the token. Raises `RequestError`."""
    # A session that leaves immediately needs only a submit grant, and is never listed.
    response = _send(client, _only_request("?", name="outbox", leaving=True))
    return response.get("cluster") or _send(client, Request("GET", "/v1/status")).get("cluster")


def report_failure(client: Client, name: str, outbox: str, problem: str) -> None:
    """Reports a problem of a relay that is about to exit. Raises `RequestError`."""
    # The session does not leave, so the cluster shows the problem until the lease expires.
    client.direct.request(_only_request(_json.truncated(outbox, 128), name=name, problems=[problem]))


def _only_request(outbox: str, **fields: object) -> Request:
    """Returns the only request of a session that has not read its outbox."""
    relay = {"outbox": outbox, "lag_ms": 1, "unreadable": True, "invalid": 0, "kinds": []}
    return _request(os.urandom(16).hex(), relay, seq=1, **fields)


def _request(session: str, relay: dict[str, Any], **fields: object) -> Request:
    body = _json.dumps({**fields, "kinds": [], "slots": 0, "relay": relay})
    return Request("POST", f"/v1/workers/{session}/sync", body.encode())


def _send(client: Client, request: Request) -> dict[str, Any]:
    """Returns an empty response if the token lacks a permission, such as the work grant for release 0.3."""
    try:
        return client.direct.request(request)
    except RequestError as error:
        if error.status not in (400, 403):
            raise
        return {}
