"""The connections and requests that slow or overloaded nodes receive."""

import asyncio
import selectors
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from taskd_worker._client import Client
from taskd_worker._client.backoff import Backoff
from taskd_worker._client.http import Response
from taskd_worker._client.transport import Request
from taskd_worker._endpoints import Endpoint, Settings
from taskd_worker._worker.link import Link
from taskd_worker._worker.session import Session

REQUEST = Request("POST", "/v1/tasks", b"{}")


class Node(ThreadingHTTPServer):
    """Responds after `delay` seconds with each of `statuses`, and then with 200."""

    def __init__(self, statuses: list[int], delay: float) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.statuses = statuses
        self.delay = delay
        self.connections: set[object] = set()
        self.requests = 0


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Node

    def do_POST(self) -> None:
        node = self.server
        self.rfile.read(int(self.headers["Content-Length"]))
        node.connections.add(self)
        node.requests += 1
        time.sleep(node.delay)
        with suppress(OSError):
            self.send_response(node.statuses.pop(0) if node.statuses else 200)
            self.send_header("Content-Length", "2")
            self.end_headers()
            self.wfile.write(b"{}")


StartNode = Callable[[list[int], float], Node]


@pytest.fixture
def start_node() -> Iterator[StartNode]:
    with ExitStack() as stack:

        def start(statuses: list[int], delay: float) -> Node:
            node = stack.enter_context(Node(statuses, delay))
            thread = threading.Thread(target=node.serve_forever, args=(0.01,))
            thread.start()
            stack.callback(thread.join)
            stack.callback(node.shutdown)
            return node

        yield start


def client_of(*nodes: Node) -> Client:
    return Client(Settings(",".join(node.url for node in nodes), "", None), 20)


def test_delays_grow_with_jitter_until_a_success() -> None:
    backoff = Backoff(1, 5)
    for _ in range(2):
        for limit in (1, 2, 4, 5, 5):
            assert limit / 2 <= backoff.next_delay() <= limit
        assert backoff.next_delay(0.1) <= 0.1
        backoff.reset()
    assert len({Backoff(1, 5).next_delay() for _ in range(10)}) > 1


@pytest.mark.parametrize("is_async", [False, True])
def test_a_slow_node_gets_more_time_instead_of_more_requests(
    start_node: StartNode, monkeypatch: pytest.MonkeyPatch, is_async: bool
) -> None:
    monkeypatch.setattr("taskd_worker._client._RESPONSE_SECONDS_MAX", 0.2)
    node = start_node([], 0.3)
    client = client_of(node)
    assert (asyncio.run(client.arequest(REQUEST)) if is_async else client.request(REQUEST)) == {}
    # Two are enough on an idle machine.
    assert len(node.connections) == node.requests <= 4


def test_error_responses_cost_a_client_no_connection(start_node: StartNode) -> None:
    first, second = start_node([503, 429, 503], 0), start_node([429, 503, 504], 0)
    assert client_of(first, second).request(REQUEST) == {}
    assert [(node.requests, len(node.connections)) for node in (first, second)] == [(4, 1), (3, 1)]


@pytest.mark.parametrize(
    ("statuses", "connections"),
    [
        ([[429, 409, 429]], [1]),
        ([[503, 429], [503, 504]], [1, 1]),
        # A single address may be a load balancer.
        ([[503, 503]], [3]),
    ],
)
def test_error_responses_cost_a_worker_no_connection(
    start_node: StartNode, statuses: list[list[int]], connections: list[int]
) -> None:
    nodes = [start_node([*each], 0) for each in statuses]
    outcomes: list[Response | OSError] = []
    with selectors.DefaultSelector() as selector:
        endpoints = [Endpoint(node.url, "", None) for node in nodes]
        link = Link(selector, endpoints, lambda: None, lambda _, outcome: outcomes.append(outcome))
        deadline = time.monotonic() + 30

        def poll_until(condition: Callable[[], object]) -> None:
            while not condition():
                assert time.monotonic() < deadline
                for key, events in selector.select(0.005):
                    key.data(events)
                link.advance(time.monotonic())

        while True:
            poll_until(lambda: link.prepare(time.monotonic()))
            link.send("/sync", b"{}", 0, time.monotonic())
            poll_until(lambda: outcomes)
            response = outcomes.pop()
            assert isinstance(response, Response)
            if response.status == 200:
                break
            link.back_off(time.monotonic(), response.status)
        link.close()
    assert [len(node.connections) for node in nodes] == connections


def test_a_worker_hurries_only_while_its_lease_protects_attempts() -> None:
    session = Session("test", {})
    session.request(0)
    session.accept({"lease_ms": 4000}, 0)
    assert session.timeout(1) == 5
    session.request(1)
    session.accept({"lease_ms": 4000, "starts": [{"attempt": {"task": "a", "number": 1}}]}, 1)
    assert session.timeout(2) == 1
    session.end(("a", 1), b'"outcome":"succeeded"')
    assert (session.timeout(2), session.timeout(5)) == (1, 5)
