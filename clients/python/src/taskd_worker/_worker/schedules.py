"""Applies the schedules that the application declares."""

from __future__ import annotations

import threading
from collections.abc import Mapping

from .. import _json
from .._client import Client
from .._endpoints import Settings
from .._errors import RequestError
from .._transport import Request
from .logs import log

_REQUEST_SECONDS = 60.0

# A rejection can be temporary, for example until a grant is added or an upgrade is finished.
_RETRY_SECONDS = 60.0

# The limits of the worker protocol.
_PROBLEMS_MAX = 8
_PROBLEM_BYTES_MAX = 512


class Schedules:
    """Sends the schedules in a background thread until the cluster has accepted all of them."""

    def __init__(self, settings: Settings, declared: Mapping[str, bytes]) -> None:
        self.declared = declared
        self.problems: list[str] = []
        """The reasons why schedules are not applied. The list is replaced, never modified."""
        self._client = Client(settings, _REQUEST_SECONDS)
        self._abandoned = threading.Event()
        if declared:
            threading.Thread(target=self._apply, name="schedules", daemon=True).start()

    def abandon(self) -> None:
        self._abandoned.set()

    def _apply(self) -> None:
        pending = dict.fromkeys(self.declared, "")
        while pending:
            for name, previous in list(pending.items()):
                if self._abandoned.is_set():
                    return
                request = Request("PUT", f"/v1/schedules/{name}", self.declared[name])
                try:
                    if self._client.request(request).get("changed"):
                        log.info("applied the schedule %s", name)
                    del pending[name]
                except RequestError as error:
                    pending[name] = f"cannot apply the schedule {name}: {error}"
                    if not previous:
                        log.error("%s", pending[name])
            problems = list(pending.values())[:_PROBLEMS_MAX]
            self.problems = [_json.truncated(problem, _PROBLEM_BYTES_MAX) for problem in problems]
            self._abandoned.wait(_RETRY_SECONDS if pending else 0)
