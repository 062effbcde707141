"""Concurrent uploads and downloads through the HTTP API, without the queues of an SDK."""

import contextlib
import hashlib
import http.client
import json
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

T = TypeVar("T")

DEADLINE_S = 300
RETRY_PAUSE_S = 0.1


class Transfers:
    """Transfers one value many times. `rejections` lists the requests that it has repeated."""

    def __init__(self, port: int, value: bytes) -> None:
        self.rejections: list[str] = []
        self._port = port
        self._value = value
        self._digest = hashlib.sha256(value).hexdigest()

    def upload(self, count: int) -> list[str]:
        """Returns the references."""

        def upload_one(_: int) -> str:
            stored = json.loads(self._post("/v1/values", "application/octet-stream", self._value))
            if stored["sha256"] != self._digest:
                raise ValueError("an upload has a wrong digest")
            return str(stored["reference"])

        return _together(upload_one, count)

    def download(self, references: list[str]) -> None:
        def download_one(index: int) -> None:
            request = json.dumps({"reference": references[index]}).encode()
            if self._post("/v1/values/read", "application/json", request) != self._value:
                raise ValueError("a download has a wrong content")

        _together(download_one, len(references))

    def _post(self, path: str, content_type: str, body: bytes) -> bytes:
        deadline = time.monotonic() + DEADLINE_S
        while time.monotonic() < deadline:
            connection = http.client.HTTPConnection("127.0.0.1", self._port, DEADLINE_S)
            # A node that rejects an upload can close the connection before the body is sent.
            with contextlib.closing(connection), contextlib.suppress(ConnectionError):
                connection.request("POST", path, body, {"Content-Type": content_type})
                response = connection.getresponse()
                content = response.read()
                if response.status < 300:
                    return content
                if response.status != 429:
                    raise RuntimeError(f"POST {path} returned {response.status}: {content!r}")
            self.rejections.append(path)
            time.sleep(RETRY_PAUSE_S)
        raise TimeoutError(f"the node rejected POST {path} for {DEADLINE_S} s")


def _together(call: Callable[[int], T], count: int) -> list[T]:
    barrier = threading.Barrier(count)

    def run(index: int) -> T:
        barrier.wait(DEADLINE_S)
        return call(index)

    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(run, range(count)))
