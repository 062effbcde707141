"""Flask, SQLAlchemy, Django and Sentry in both pools."""

import socketserver
import threading
from pathlib import Path

import pytest
from processes import WORKER, Dev, Worker, environment, until
from taskd_worker import App


@pytest.mark.parametrize("pool", ["thread", "process"])
def test_tasks_share_no_state_and_crashes_reach_sentry(dev: Dev, tmp_path: Path, pool: str) -> None:
    client = App("storefront", url=dev.url, request_timeout=60)
    visit, crash, hang = (client.task(name=name)(lambda *_: None) for name in ("visit", "crash", "hang"))
    command = [*WORKER, "run", "storefront:app", "--pool", pool, "--concurrency", "2"]
    events = tmp_path / "events"
    events.touch()
    with Worker(tmp_path, command, environment(TASKD_URL=dev.url)) as worker:
        for count, (a, b) in enumerate(["ab", "cd"], 1):
            results = client.results(visit.submit_many([(a, b), (b, a)]), 60)
            assert [result["session"] for result in results] == [[a], [b]]
            assert all(result["cache"] == result["cache"][:1] * count for result in results)
        until(lambda: sorted((tmp_path / "queued").read_text().split()) == list("abcd"), "the log records")
        assert "on import" not in worker.log()
        crash.using(on_lost="fail").submit()
        until(lambda: "storefront.crash: the handler process exited" in events.read_text(), "the crash")
        hang.using(timeout="1s").submit()
        until(lambda: "storefront.hang" in events.read_text(), "the timeout")


class PortEcho(socketserver.StreamRequestHandler):
    """Responds to HTTP requests and to Redis's DBSIZE with the client's port."""

    def handle(self) -> None:
        port = self.client_address[1]
        for line in self.rfile:
            if line.startswith(b"*"):
                command = [self.rfile.readline().strip() for _ in range(2 * int(line[1:]))]
                self.wfile.write(b":%d\r\n" % port if b"DBSIZE" in command else b"+OK\r\n")
            elif line == b"\r\n":
                self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n%5d" % port)


def test_forked_processes_open_their_own_connections(dev: Dev, tmp_path: Path) -> None:
    client = App("connected", url=dev.url, request_timeout=60)
    connect = client.task(name="connect")(lambda *_: None)
    command = [*WORKER, "run", "connected:app", "--pool", "process", "--concurrency", "2"]
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), PortEcho) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever).start()
        try:
            env = environment(TASKD_URL=dev.url, SERVER_PORT=str(server.server_address[1]))
            with Worker(tmp_path, command, env) as worker:
                first, second = client.results(connect.submit_many([("a", "b"), ("b", "a")]), 60)
        finally:
            server.shutdown()
    assert len({*first, *second}) == 12
    assert "WARNING" not in worker.log()
