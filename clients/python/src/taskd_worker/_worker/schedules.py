"""Applies the schedules that the application declares."""

from __future__ import annotations

import threading
from collections.abc import Mapping

from .._client import Client
from .._client.transport import Request
from .._encoding import json as _json
from .._endpoints import Settings
from .._errors import RequestError
from .logs import log

_REQUEST_SECONDS = 60.0

# A rejection can be temporary, for example until a grant is added or an upgrade is finished.
_RETRY_SECONDS = 60.0

# Nodes before 0.6 permit the removal of a retained schedule.
_VERIFY_SECONDS = 300.0

# The limits of the worker protocol.
_PROBLEMS_MAX = 8
_PROBLEM_BYTES_MAX = 512


class Schedules:
    """Sends the schedules in a background thread until the cluster has accepted all of them."""

    def __init__(self, settings: Settings, declared: Mapping[str, bytes], are_retained: bool) -> None:
        self.declared = declared
        self.are_retained = are_retained
        """True if a schedule that has been removed is applied again."""
        self.problems: list[str] = []
        """The reasons why schedules are not applied. The list is replaced, never modified."""
        self._client = Client(settings, _REQUEST_SECONDS)
        self._is_abandoned = False
        self._wakeup = threading.Event()
        if declared:
            threading.Thread(target=self._run, name="schedules", daemon=True).start()

    def abandon(self) -> None:
        self._is_abandoned = True
        self._wakeup.set()

    def verify(self) -> None:
        """Restores the retained schedules that were removed while the leader did not know the worker."""
        self._wakeup.set()

    def _run(self) -> None:
        pending = dict.fromkeys(self.declared, "")
        while pending or self.are_retained:
            for name in self.declared:
                if self._is_abandoned:
                    return
                if name in pending or (self.are_retained and self._is_missing(name)):
                    self._apply(name, pending)
            problems = list(pending.values())[:_PROBLEMS_MAX]
            self.problems = [_json.shortened(problem, _PROBLEM_BYTES_MAX) for problem in problems]
            self._wakeup.wait(_RETRY_SECONDS if pending else _VERIFY_SECONDS)
            self._wakeup.clear()

    def _apply(self, name: str, pending: dict[str, str]) -> None:
        previous = pending.pop(name, "")
        request = Request("PUT", f"/v1/schedules/{name}", self.declared[name])
        try:
            if self._client.request(request).get("changed"):
                log.info("applied the schedule %s", name)
        except RequestError as error:
            pending[name] = f"cannot apply the schedule {name}: {error}"
            if not previous:
                log.error("%s", pending[name])

    def _is_missing(self, name: str) -> bool:
        try:
            self._client.request(Request("GET", f"/v1/schedules/{name}"))
        except RequestError as error:
            return error.status == 404
        return False
