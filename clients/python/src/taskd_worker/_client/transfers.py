"""Uploads and downloads large values, on connections that no other request uses."""

from __future__ import annotations

import ssl
import time
from collections.abc import Callable
from typing import TypeVar
from urllib.parse import urlencode

from .._encoding import json as _json
from .._encoding import references
from .._encoding.references import Reference
from .._endpoints import Endpoint, Settings
from .._errors import RequestError
from .backoff import Backoff
from .connections import Connections
from .http import Connection, Response

T = TypeVar("T")

# The uploads of one value that the leader may reject as stale, such as after leader changes.
ROUNDS_MAX = 8

_STALE = "stale_value"
_LOST = "lost_value"

# A try fails if no data moves for the request timeout and this margin, up to the maximum. A node can wait
# for memory for as long as the default timeout.
_SILENCE_MARGIN_SECONDS = 5.0
_SILENCE_SECONDS_MAX = 30.0

# A try also fails if it is slower than this.
_BYTES_PER_SECOND_MIN = 64 * 1024

_CONNECT_SECONDS_MAX = 3.0

# The interval at which a transfer checks for a request to stop, and for an early response.
_CHECK_SECONDS = 0.1

# A cluster without storage rejects an upload at once. A longer wait would keep a finished handler running.
_PROBE_SECONDS = 1.0

_IDLE_MAX = 4

# A cluster that responds to an upload with one of these accepts no large value.
_UNSUPPORTED_STATUSES = (400, 404, 405, 409, 413)


def is_stale(error: RequestError) -> bool:
    """Returns true if a submission needs another upload of its value."""
    return error._code == _STALE


def is_stale_item(item: dict[str, object]) -> bool:
    """Like `is_stale`, for an element of `tasks` in the response to a batch."""
    error = item.get("error")
    return isinstance(error, dict) and error.get("code") == _STALE


def is_lost(error: RequestError) -> bool:
    """Returns true if a download has failed because the value has expired, or is missing or corrupt."""
    return error._code == _LOST


def is_unsupported(error: RequestError) -> bool:
    """Returns true if an upload has failed because the cluster accepts no such value."""
    return error.status in _UNSUPPORTED_STATUSES and not error._code


def is_temporary(error: RequestError) -> bool:
    return error.status is None or error.status >= 500 or error.status in (408, 429) or is_stale(error)


def describe_unsupported(subject: str, size: int, error: RequestError) -> str:
    """Returns the message for a value whose upload has failed with an error that `is_unsupported`."""
    if error.status in (404, 405):
        hint = "larger values require taskd 0.7 and archive.url on every node"
    elif error.status == 413:
        hint = "a proxy rejected the upload with status 413: raise its limit for request bodies to 32 MiB"
    elif "archive.url" in str(error):
        hint = _json.STORAGE_HINT
    elif error.status == 400:
        # The cluster has storage, and the response names the limit that applies.
        return f"cannot upload {subject}: {error}"
    else:
        hint = f"{_json.STORAGE_HINT} ({error})"
    return _json.describe_excess(subject, size, _json.INLINE_BYTES_MAX, hint)


def _never() -> bool:
    return False


class Transfers:
    """Threads and forked processes can share an instance. Every method blocks, and raises `RequestError`.

    A temporary failure is retried until `deadline`, which defaults to the request timeout, and at least once
    on every node. A try that makes progress continues beyond it. `is_stopped` ends a transfer early.
    """

    def __init__(self, settings: Settings, timeout: float) -> None:
        self._settings = settings
        self._timeout = timeout
        self._silence_seconds = min(timeout + _SILENCE_MARGIN_SECONDS, _SILENCE_SECONDS_MAX)
        self._endpoints: list[Endpoint] = []
        self._preferred = 0
        self._has_storage = False
        self._connections = Connections(_IDLE_MAX)

    def upload(
        self,
        value: str | bytes,
        *,
        kind: str | None = None,
        attempt: str | None = None,
        deadline: float | None = None,
        is_stopped: Callable[[], bool] = _never,
    ) -> str:
        """Returns the reference for a payload of `kind`, or for the end of `attempt` (`TASK.NUMBER`)."""
        data = value.encode() if isinstance(value, str) else value
        query = urlencode({name: text for name, text in [("kind", kind), ("attempt", attempt)] if text})
        path = f"/v1/values?{query}" if query else "/v1/values"

        def send(connection: Connection) -> None:
            connection.send("POST", path, data, is_binary=True)

        def accept(endpoint: Endpoint, response: Response) -> str:
            if response.status >= 300:
                raise response.error(endpoint)
            reference = references.parse(str(response.json().get("reference")))
            if reference is None or not reference.matches(data):
                raise OSError("the stored value differs from the uploaded one")
            return reference.text

        return self._transfer(send, accept, len(data), deadline, is_stopped)

    def download(
        self, reference: Reference, *, deadline: float | None = None, is_stopped: Callable[[], bool] = _never
    ) -> str:
        """Returns the verified value."""
        body = _json.dumps({"reference": reference.text}).encode()
        has_differed = False

        def send(connection: Connection) -> None:
            connection.send("POST", "/v1/values/read", body)

        def accept(endpoint: Endpoint, response: Response) -> str:
            nonlocal has_differed
            if response.status >= 300:
                error = response.error(endpoint)
                if error.status in (404, 405) and not is_lost(error):
                    raise OSError("the node cannot read large values, which require taskd 0.7")
                raise error
            if not reference.matches(response.body):
                if has_differed:
                    raise _lost("is corrupt: its length or its digest differs")
                has_differed = True
                raise ConnectionAbortedError("the downloaded value differs from the stored one")
            try:
                return response.body.decode()
            except UnicodeDecodeError:
                raise _lost("is not UTF-8 text") from None

        return self._transfer(send, accept, reference.size, deadline, is_stopped)

    def require_storage(self, subject: str, size: int) -> None:
        """Raises `ValueError` if the cluster is known to reject a later upload. It can upload one byte."""
        if self._has_storage:
            return
        end = time.monotonic() + _PROBE_SECONDS
        try:
            self.upload(b"0", deadline=0, is_stopped=lambda: time.monotonic() >= end)
            self._has_storage = True
        except RequestError as error:
            if is_unsupported(error):
                raise ValueError(describe_unsupported(subject, size, error)) from None

    def discard_idle(self) -> None:
        self._connections.discard()

    def _transfer(
        self,
        send: Callable[[Connection], None],
        accept: Callable[[Endpoint, Response], T],
        size: int,
        deadline: float | None,
        is_stopped: Callable[[], bool],
    ) -> T:
        end = time.monotonic() + self._timeout if deadline is None else deadline
        backoff = Backoff(0.05, 1.0)
        failures = 0
        may_repeat = True
        position = self._preferred
        while True:
            endpoints = self._endpoints = self._endpoints or self._settings.endpoints()
            endpoint = endpoints[position % len(endpoints)]
            try:
                return accept(endpoint, self._exchange(endpoint, send, size, is_stopped))
            except RequestError as error:
                if not is_temporary(error):
                    raise
                failure, is_final = error, False
            except OSError as error:
                self.discard_idle()
                # Only the node that has aborted a download reports the cause, when the request is repeated.
                if may_repeat and isinstance(error, ConnectionResetError | ConnectionAbortedError):
                    may_repeat = False
                    continue
                failure = RequestError(f"cannot transfer a large value through {endpoint.url}: {error}")
                is_final = isinstance(error, ssl.SSLCertVerificationError)
            may_repeat = True
            position = self._preferred = position + 1
            if not self._settings.has_url():
                # A development node may have been started in the meantime.
                self._endpoints = []
            failures += 1
            is_expired = failures >= len(endpoints) and time.monotonic() >= end
            if is_final or is_expired or is_stopped():
                raise failure
            if not failures % len(endpoints):
                time.sleep(backoff.next_delay(max(end - time.monotonic(), 0)))

    def _exchange(
        self,
        endpoint: Endpoint,
        send: Callable[[Connection], None],
        size: int,
        is_stopped: Callable[[], bool],
    ) -> Response:
        connection = self._connections.take(endpoint)
        connection = connection or Connection(endpoint, endpoint.connect(_CONNECT_SECONDS_MAX))
        response = None
        active_at = time.monotonic()
        end = active_at + self._silence_seconds + size / _BYTES_PER_SECOND_MIN
        try:
            send(connection)
            while response is None:
                if is_stopped():
                    raise InterruptedError("the transfer was stopped")
                if time.monotonic() >= min(active_at + self._silence_seconds, end):
                    raise TimeoutError("timed out")
                if connection.wait(_CHECK_SECONDS):
                    response = connection.advance()
                    active_at = time.monotonic()
                else:
                    response = connection.early_response()
            return response
        finally:
            self._connections.release(connection, response is not None)


def _lost(cause: str) -> RequestError:
    error = RequestError(f"the value {cause}", 404)
    error._code = _LOST
    return error
