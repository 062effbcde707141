"""Sends the tails to the leader, on a connection that syncs do not use. No method blocks."""

from __future__ import annotations

import math
import selectors
from collections.abc import Callable, Sequence

from .._client.http import Response
from .._encoding import json as _json
from .._endpoints import Endpoint
from .guard import clock
from .link import Link
from .logs import log
from .tails import PIECES_MAX, REQUEST_BYTES_MAX, Tails

# The time between the starts of two requests. It is shorter after a full request.
_INTERVAL_SECONDS = 0.04
_INTERVAL_SECONDS_MIN = 0.005

_BYTES_PER_SECOND_MAX = 8 * 1024 * 1024

# Readers wait 5 s for the rest of an ended attempt, which leaves time for a second node.
_TIMEOUT_SECONDS = 3.0

# The pause after every node has rejected the output.
_PAUSE_SECONDS = 30.0

# Requests become smaller after a timeout, and stay smaller for this time after a proxy has rejected one.
_SHRUNK_SECONDS = 60.0
_REQUEST_BYTES_MIN = 4096


class OutputSender:
    """Has at most one request in flight."""

    def __init__(
        self,
        tails: Tails,
        path: str,
        name: str,
        selector: selectors.BaseSelector,
        endpoints: Sequence[Endpoint],
        wake: Callable[[], None],
    ) -> None:
        self._tails = tails
        self._path = path
        self._name = name
        self._nodes = len(endpoints)
        self._link = Link(selector, endpoints, wake, self._on_response)
        self._link.timeout = _TIMEOUT_SECONDS
        self._is_sending = self._has_warned = False
        self._send_at = self._paused_until = self._shrunk_until = 0.0
        self._bytes_max = REQUEST_BYTES_MAX
        self._rejections = 0

    def is_busy(self, now: float) -> bool:
        """Returns true if output is left that the cluster may accept."""
        return self._is_sending or (self._tails.is_due and now >= self._paused_until)

    def on_new_leader(self) -> None:
        self._tails.probe_all()
        self._paused_until = 0

    def advance(self, now: float) -> float:
        """Does everything that is due, and returns the time of the next deadline."""
        if not (self._tails or self._is_sending):
            return math.inf
        self._tails.expire(now)
        self._link.advance(now)
        if self._tails.is_due and not self._is_sending:
            if (due := max(self._send_at, self._paused_until)) > now:
                return due
            if self._link.prepare(now):
                self._send(now)
        return self._link.deadline(now)

    def close(self) -> None:
        self._link.close()

    def _send(self, now: float) -> None:
        pieces, size = self._tails.request(self._bytes_max)
        is_full = len(pieces) == PIECES_MAX or size > REQUEST_BYTES_MAX - PIECES_MAX
        pause = max(size / _BYTES_PER_SECOND_MAX, _INTERVAL_SECONDS_MIN) if is_full else _INTERVAL_SECONDS
        self._send_at = now + pause
        self._is_sending = True
        self._link.send(self._path, _json.dumps({"name": self._name, "pieces": pieces}).encode(), 0, now)

    def _on_response(self, endpoint: Endpoint, outcome: Response | OSError) -> None:
        now = clock()
        was_sending, self._is_sending = self._is_sending, False
        if isinstance(outcome, Response) and outcome.status == 200:
            try:
                self._tails.accept(outcome.json()["next"])
            except (OSError, KeyError, TypeError, ValueError):
                outcome = OSError("the response is not from a taskd node")
            else:
                self._link.succeeded()
                self._rejections = 0
                if now >= self._shrunk_until:
                    self._bytes_max = min(2 * self._bytes_max, REQUEST_BYTES_MAX)
                return
        status = outcome.status if isinstance(outcome, Response) else None
        self._tails.failed()
        self._link.back_off(now, status)
        is_too_large = status == 413 or (was_sending and isinstance(outcome, TimeoutError))
        if is_too_large and self._bytes_max > _REQUEST_BYTES_MIN:
            self._bytes_max = max(self._bytes_max // 4, _REQUEST_BYTES_MIN)
            if status == 413:
                self._shrunk_until = now + _SHRUNK_SECONDS
        elif isinstance(outcome, Response) and not outcome.is_transient():
            self._on_rejection(endpoint, outcome, now)
        else:
            log.debug("cannot send output to %s: %s; retrying", endpoint.url, status or outcome)

    def _on_rejection(self, endpoint: Endpoint, response: Response, now: float) -> None:
        self._rejections += 1
        if self._rejections < self._nodes:
            return
        self._rejections = 0
        self._paused_until = now + _PAUSE_SECONDS
        if not self._has_warned:
            self._has_warned = True
            is_old = response.status in (404, 405, 409)
            hint = " (they require taskd 0.7 on every node, and feature level 7)" if is_old else ""
            log.warning("cannot send live logs and streams: %s%s", response.error(endpoint), hint)
