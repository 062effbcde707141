"""The application in `examples/axum-service`, with a real node and PostgreSQL."""

import contextlib
import http.client
import json
import signal
from pathlib import Path

import psycopg
import pytest
from conftest import provided
from harness.cluster import Node, single_node
from harness.postgres import Postgres
from harness.processes import DEADLINE_S, Process, free_port, is_listening, poll

TRACEPARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


class Service:
    def __init__(self, stack: contextlib.ExitStack, directory: Path) -> None:
        self.postgres = Postgres(stack, provided("TASKD_POSTGRES"), directory / "postgres.log")
        self.node: Node = single_node(provided("TASKD_BIN"), directory, {})
        stack.callback(self.node.close)
        self.port = free_port()
        env = {
            "DATABASE_URL": self.postgres.url("postgres"),
            "LISTEN": f"127.0.0.1:{self.port}",
            "TASKD_ADDR": self.node.address,
        }
        self.process = Process([provided("TASKD_AXUM_SERVICE")], directory / "service.log", env=env)
        stack.callback(self.process.close)
        self.process.until("the service listens", lambda: "listening" in self.process.output())

    def request(self, method: str, path: str, body: object = None, **headers: str):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, DEADLINE_S)) as connection:
            headers["Content-Type"] = "application/json"
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read()
            return response.status, json.loads(text) if text.startswith(b"{") else None


@pytest.fixture
def service(stack: contextlib.ExitStack, tmp_path: Path) -> Service:
    return Service(stack, tmp_path)


def test_a_repeated_order_has_one_traced_task(service: Service) -> None:
    status, accepted = service.request("PUT", "/orders/1", {"cents": 1000}, traceparent=TRACEPARENT)
    assert status == 202
    assert service.request("PUT", "/orders/1", {"cents": 1000}) == (202, accepted)
    assert service.request("PUT", "/orders/1", {"cents": 5})[0] == 409

    log = service.node.cli("task", "logs", "--follow", accepted["task"])
    assert "created the invoice" in log
    assert TRACEPARENT in log
    assert service.request("GET", "/orders/1") == (200, {"cents": 1000, "invoice_cents": 1200})
    assert service.request("GET", "/orders/2")[0] == 404
    assert service.request("GET", "/health")[0] == 200


def test_a_shutdown_lets_the_running_attempt_finish(service: Service) -> None:
    with psycopg.connect(service.postgres.url("postgres")) as database:
        database.execute("LOCK invoices")
        task = service.request("PUT", "/orders/1", {"cents": 1000})[1]["task"]
        blocked = "SELECT 1 FROM pg_locks WHERE NOT granted"
        poll("the handler waits for the lock", lambda: database.execute(blocked).fetchone())
        service.process.signal(signal.SIGTERM)
        service.process.until("the port is closed", lambda: not is_listening(service.port))
    service.process.finish()

    view = service.node.get(f"/v1/tasks/{task}")
    assert (view["state"], len(view["attempts"])) == ("succeeded", 1)
