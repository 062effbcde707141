"""Connections, retries and waits."""

import asyncio
import json
import os
import re
import shutil
import socket
import ssl
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import shop
from processes import Dev
from taskd_worker import App, RequestError, Task, _client, chain, group
from taskd_worker._client import waiting as _waiting
from taskd_worker._client.http import Connection, Parser
from taskd_worker._client.transport import Request

CLOSE = 0
SILENCE = 1


def client(url: str, **settings: object) -> Task[[int, int], int]:
    return App("shop", url=url, **settings).task(shop.add._function)


@contextmanager
def server(statuses: list[int], tls: ssl.SSLContext | None = None) -> Iterator[tuple[int, list[str]]]:
    """Responds with the given statuses, `CLOSE` or `SILENCE`. Yields the port and the requests."""
    requests: list[str] = []

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_PUT(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            requests.append(f"{self.headers['Authorization']} {self.path}")
            status = statuses.pop(0)
            if status == SILENCE:
                self.rfile.read()
            if status in (CLOSE, SILENCE):
                self.close_connection = True
                return
            body = json.dumps({"id": self.path[-32:], "existing": status == 200, "detail": "no"}).encode()
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as http:
        if tls:
            http.socket = tls.wrap_socket(http.socket, server_side=True)
        thread = threading.Thread(target=http.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield http.server_port, requests
        finally:
            http.shutdown()
            thread.join()


@pytest.mark.parametrize(
    ("message", "keep_alive"),
    [
        (b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nCONTENT-LENGTH:  5\r\n\r\nhello", True),
        (
            b"HTTP/1.1 200\r\nTransfer-Encoding: chunked\r\n\r\n2;x\r\nhe\r\n3\r\nllo\r\n0\r\nA: b\r\n\r\n",
            True,
        ),
        (b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 5\r\n\r\nhello", False),
        (b"HTTP/1.0 200 OK\r\n\r\nhello", False),
    ],
)
def test_responses_are_parsed_byte_by_byte(message: bytes, keep_alive: bool) -> None:
    parser = Parser()
    *earlier, last = [parser.feed(bytes([byte])) for byte in message]
    assert not any(earlier)
    assert (last or parser.feed(b""), parser.keep_alive) == ((200, b"hello"), keep_alive)


def test_retries_use_one_id_on_all_nodes(tmp_path: Path) -> None:
    with server([CLOSE, 200]) as (first, seen), server([503]) as (second, seen_too):
        nodes = f"unix:{tmp_path}/down, http://127.0.0.1:{first},http://127.0.0.1:{second}"
        handle = client(nodes, token="secret").submit(1, 2)
    assert seen + seen_too == [f"Bearer secret /v1/tasks/{handle.id}"] * 3
    assert not handle.existing


def fill_pool(app: App, stack: ExitStack) -> list[socket.socket]:
    """Adds used connections whose peers never respond, and returns the peers."""
    peers = []
    for _ in range(4):
        ours, peer = socket.socketpair()
        ours.setblocking(False)
        connection = Connection(app._client._endpoint(), ours)
        connection.requests = 1
        app._client._connections.release(connection, is_complete=True)
        peers.append(stack.enter_context(peer))
    return peers


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("options", [{}, {"once_per_node": True}, {"deadline": 1e-9}], ids=str)
def test_dead_pooled_connections_cost_one_try(
    is_async: bool, options: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_client, "_TRY_SECONDS_MIN", 60)
    request = Request("PUT", "/v1/tasks/a", b"{}", timeout=0.1, **options)
    with server([201]) as (port, seen), ExitStack() as stack:
        app = App("shop", url=f"http://127.0.0.1:{port}")
        peers = fill_pool(app, stack)
        asyncio.run(app._client.arequest(request)) if is_async else app._client.request(request)
        assert (len(seen), sorted(peer.recv(3) for peer in peers)) == (1, [b"", b"", b"", b"PUT"])


def test_a_slow_node_gets_the_whole_timeout_after_a_pooled_try(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 0.0
    monkeypatch.setattr(_client, "time", SimpleNamespace(monotonic=lambda: now))
    pool = App("shop", url="http://127.0.0.1:1", request_timeout=4)._client
    tries = _client._Tries(pool, Request("PUT", "/v1/tasks/a", b"{}"))
    now = tries.deadline(is_pooled=True)
    tries.evaluate(pool._endpoint(), SimpleNamespace(requests=2), TimeoutError())
    assert tries.deadline(is_pooled=False) - now >= 4


def test_a_single_try_avoids_closed_connections() -> None:
    with server([201]) as (port, seen), ExitStack() as stack:
        app = App("shop", url=f"http://127.0.0.1:{port}")
        for peer in fill_pool(app, stack):
            peer.close()
        app._client.request(Request("PUT", "/v1/tasks/a", b"{}", once=True))
    assert len(seen) == 1


def test_a_silent_node_still_fails_a_request() -> None:
    with server([SILENCE] * 9) as (port, _), ExitStack() as stack:
        add = client(f"http://127.0.0.1:{port}", request_timeout=0.1)
        fill_pool(add._app, stack)
        with pytest.raises(RequestError, match="timed out"):
            add.submit(1, 2)


def test_a_wait_ends_before_the_timeout_of_a_proxy() -> None:
    request = next(_waiting.outcomes(["a"], None, wait=True))
    assert 0 < json.loads(request.body)["wait_ms"] <= 10_000


def test_rejections_and_outages_raise_request_errors(tmp_path: Path) -> None:
    with server([401]) as (port, _), pytest.raises(RequestError, match=r"401: no .*TASKD_BEARER") as error:
        client(f"http://127.0.0.1:{port}").submit(1, 2)
    assert error.value.status == 401
    with pytest.raises(RequestError, match="no response from taskd at unix:") as error:
        client(f"unix:{tmp_path}/down", request_timeout=0.1).submit(1, 2)
    assert error.value.status is None


@pytest.mark.skipif(not shutil.which("openssl"), reason="needs openssl to create a certificate")
def test_https_verifies_the_certificate(tmp_path: Path) -> None:
    command = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=node "
        "-addext subjectAltName=IP:127.0.0.1 -keyout key.pem -out cert.pem"
    )
    subprocess.run(command.split(), cwd=tmp_path, check=True, capture_output=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "cert.pem", tmp_path / "key.pem")
    with server([201, 201], tls) as (port, seen):
        add = client(f"https://127.0.0.1:{port}", ca_file=tmp_path / "cert.pem")
        add.submit("x" * 250_000, "")
        asyncio.run(add.asubmit(1, 2))
        with pytest.raises(RequestError, match="CERTIFICATE_VERIFY_FAILED"):
            client(f"https://127.0.0.1:{port}").submit(1, 2)
    assert len(seen) == 2


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_threads_and_forked_processes_share_an_app(app: App) -> None:
    def check(offset: int) -> bool:
        return all(shop.add.submit(offset, n).result(30) == offset + n for n in range(5))

    assert check(0)
    if not (pid := os.fork()):
        try:
            os._exit(0 if check(1000) else 1)
        finally:
            os._exit(2)
    with ThreadPoolExecutor(4) as threads:
        assert all(threads.map(check, range(0, 400, 100)))
    assert os.waitpid(pid, 0)[1] == 0


def test_waits_time_out_without_cancelling(app: App, monkeypatch: pytest.MonkeyPatch) -> None:
    # An expired wait gives the node little time to respond.
    for name in ("_TRY_SECONDS_MIN", "_RESPONSE_SECONDS_MAX"):
        monkeypatch.setattr(f"taskd_worker._client.{name}", 60)
    done, later = shop.add.submit(1, 1), shop.add.using(delay="1h").submit(2, 2)
    done.result(30)
    assert app.handle(done.id).result(0) == 2
    for wait in (
        lambda: later.result(0),
        lambda: app.results([later, app.handle(done.id)], "50ms"),
        lambda: asyncio.run(later.aresult(0.05)),
    ):
        with pytest.raises(TimeoutError, match=later.id):
            wait()
    assert later.status().state == "scheduled"


def test_a_partly_rejected_batch_reports_the_accepted_tasks(dev: Dev) -> None:
    add = App("shop", url=dev.url).task(lock="{a}")(shop.add._function)
    with pytest.raises(RequestError, match=re.escape("(2 of 3 tasks were accepted)")) as error:
        add.submit_many([("a", "1"), ("b" * 500, "2"), ("c", "3")])
    assert [handle.result(30) for handle in error.value.handles] == ["a1", "c3"]


def test_batches_are_split_after_status_413(dev: Dev, monkeypatch: pytest.MonkeyPatch) -> None:
    add = client(dev.url)
    send = add._app._client.request

    def proxy(request: Request) -> object:
        if len(request.body) > 3000:
            raise RequestError("too large", 413)
        return send(request)

    monkeypatch.setattr(add._app._client, "request", proxy)
    letters = group(add.step(letter * 900, "") for letter in "abcdefg")
    assert chain(letters, add.pipe([])).submit().result(30) == [letter * 900 for letter in "abcdefg"]
    with pytest.raises(RequestError) as error:
        add.submit_many([("a", "b"), ("x" * 3000, "")])
    assert (error.value.status, [handle.result(30) for handle in error.value.handles]) == (413, ["ab"])
