"""Runs the Compose example on an image archive. Start it with `cargo xtask acceptance image`."""

import http.client
import json
import os
import signal
import socket
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from engine import Container, Project

COMPOSE = Path(__file__).resolve().parents[3] / "etc/container/compose.yaml"
WAIT_SECONDS_MAX = 90
CHARGE = 'from shop import charge; print(charge.submit("ada", 1200).result(timeout=60))'
ANONYMOUS = """
import http.client
connection = http.client.HTTPConnection("node", 10680, timeout=30)
connection.request("GET", "/v1/tasks")
print(connection.getresponse().status)
"""


def eventually(check: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while True:
        try:
            assert check()
            return
        except AssertionError:
            if time.monotonic() > deadline:
                raise
        time.sleep(0.2)


def start_node(project: Project) -> Container:
    node = Container(project, "node")
    kind, *check = node.service["healthcheck"]["test"]
    assert [kind, *check] == project.config["Healthcheck"]["Test"]
    eventually(lambda: node.process.poll() is not None or node.execute(*check))
    assert node.process.poll() is None, "the node exited"
    return node


def status(project: Project, path: str, token: str = "", body: object = None) -> int:
    """Sends a request from the host, and returns the status of the response."""
    connection = http.client.HTTPConnection(project.addresses["node"], 10680, timeout=30)
    headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {token}"} if token else {})
    connection.request("POST" if body else "GET", path, json.dumps(body) if body else None, headers)
    return connection.getresponse().status


def charge(project: Project) -> None:
    output = Container(project, "worker", ["python3", "-c", CHARGE]).output()
    assert output == "charged ada 1200 cents\n", output


def check_access(project: Project, node: Container, worker: Container, operator: str) -> None:
    assert all(
        port.startswith("127.0.0.1:") for it in project.services.values() for port in it.get("ports", [])
    )
    command = {"command": ["true"]}
    for path, body in [("/v1/status", None), ("/v1/tasks", None), ("/metrics", None), ("/v1/tasks", command)]:
        for token, expected in [("", 403), ("taskd_" + "0" * 64, 401)]:
            assert (code := status(project, path, token, body)) == expected, f"{path}: {code}"
    assert worker.execute("python3", "-c", ANONYMOUS) == "403\n"
    for port in (10601, 2181):
        with socket.socket() as probe:
            probe.settimeout(30)
            assert probe.connect_ex((project.addresses["node"], port)), f"port {port} is reachable"
    print("ok: anonymous requests from the host and from the worker are rejected")

    restricted = worker.execute("cat", worker.service["environment"]["TASKD_BEARER_FILE"]).strip()
    assert status(project, "/v1/tasks", restricted, command) == 403
    assert status(project, "/v1/tasks", operator, command) == 201
    assert status(project, "/") == 200
    assert status(project, "/v1/login", body={"token": operator}) in (200, 204)
    assert worker.execute("ls", "-A", "/var/lib/taskd") == ""
    assert not any(token in it.log.read_text() for token in (operator, restricted) for it in (node, worker))
    print("ok: only the operator's token can submit commands, and no token is logged")


def check_processes(container: Container) -> None:
    fields = dict(line.split(":\t") for line in container.execute("cat", "/proc/1/status").splitlines())
    assert fields["Uid"].split()[0] != "0" and int(fields["CapBnd"], 16) == 0, fields
    orphan = container.execute("sh", "-c", "sleep 0.2 >/dev/null 2>&1 & echo $!").strip()
    eventually(lambda: orphan not in container.execute("ls", "/proc").split())


def scenario(project: Project) -> None:
    node = start_node(project)
    worker = Container(project, "worker")
    charge(project)
    print("ok: the node is healthy, and the worker runs a task")

    assert node.execute("taskd", "task", "submit", "--wait", "--", "sh", "-c", "echo hello") == "hello\n"
    print("ok: the node runs a command")

    operator = node.execute("cat", "/var/lib/taskd/access/operator.token").strip()
    check_access(project, node, worker, operator)
    for container in (node, worker):
        check_processes(container)
    print("ok: PID 1 has no privileges and reaps orphaned processes in both containers")

    for how in (signal.SIGTERM, signal.SIGKILL):
        # The first attempt runs until the container stops.
        marker = f"/var/lib/taskd/started-{how.name}"
        script = f"test -e {marker} || {{ touch {marker}; sleep 600; }}"
        task = node.execute("taskd", "task", "submit", "--", "sh", "-c", script).strip()
        eventually(lambda it=node, marker=marker: it.execute("ls", marker))
        assert (node.stop(how) == 0) == (how == signal.SIGTERM)
        node = start_node(project)
        node.execute("taskd", "task", "wait", task)
        assert status(project, f"/v1/tasks/{task}", operator) == 200
        charge(project)
        print(f"ok: after {how.name}, a new container keeps the tokens and completes the interrupted task")

    assert (worker.stop(), node.stop()) == (0, 0)
    print("ok: both containers stop gracefully")


def main() -> None:
    if os.getpid() != 1:
        sys.exit("this scenario changes mounts and interfaces; run `cargo xtask acceptance image`")
    started = time.monotonic()
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        try:
            scenario(Project(COMPOSE, Path(sys.argv[1]), work))
        except BaseException:
            for log in work.glob("*.log"):
                print(f"--- {log.stem}", *log.read_text().splitlines()[-20:], sep="\n")
            raise
    print(f"all checks of the image passed in {time.monotonic() - started:.0f} s")


if __name__ == "__main__":
    main()
