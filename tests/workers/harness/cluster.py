"""taskd nodes, a keeper or ZooKeeper, and HAProxy."""

import contextlib
import http.client
import json
import os
import shutil
import signal
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from .processes import DEADLINE_S, Process, free_port, is_listening, poll, run

# Node configuration keys, such as `tasks.fence_after`, and their values.
Settings = Mapping[str, object]

ZOOKEEPER_JAR = Path("/usr/share/java/zookeeper.jar")


def short_fence(seconds: int) -> Settings:
    return {
        "tasks.fence_after": f"{seconds}s",
        "tasks.drift": "200ms",
        "tasks.heartbeat": "300ms",
        "tasks.kill_grace": "500ms",
    }


QUICK_FAILOVER: Settings = {
    **short_fence(4),
    "coordination.session_timeout": "4s",
    "coordination.tick": "500ms",
    "coordination.margin": "600ms",
    "election.hold_down": "1s",
}


class Node:
    """A node that can be stopped and started again on the same ports."""

    def __init__(
        self, taskd: Path, directory: Path, name: str, settings: Settings, token: str | None
    ) -> None:
        self.name = name
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.rpc_port = free_port()
        self.address = f"127.0.0.1:{self.rpc_port}"
        self._taskd = taskd
        self._token = token
        self._config = directory / f"{name}.toml"
        keys = {
            "node.id": name,
            "node.listen": self.address,
            "node.data_dir": str(directory / name),
            "http.listen": f"127.0.0.1:{self.port}",
            "vip.backend": "off",
            **settings,
        }
        self._config.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items()))
        self.start()

    def start(self) -> None:
        self.process = Process(
            [self._taskd, "serve", "--config", self._config], self._config.with_suffix(".log")
        )

    def stop(self, number: signal.Signals) -> int:
        self.process.signal(number)
        return self.process.wait()

    def close(self) -> None:
        self.process.close()

    def wait_until_ready(self) -> None:
        self.process.until(f"{self.name} is ready", lambda: self.passes("/readyz"))

    def passes(self, check: str) -> bool:
        try:
            with self.open(check) as response:
                return response.status == 200
        except (OSError, http.client.HTTPException):
            return False

    @contextlib.contextmanager
    def open(self, path: str, body: object = None) -> Iterator[http.client.HTTPResponse]:
        """Sends a GET request as an operator, or a POST request if there is a JSON body."""
        headers = {"Authorization": f"Bearer {self._token}"} if self._token else {}
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, DEADLINE_S)) as connection:
            if body is None:
                connection.request("GET", path, headers=headers)
            else:
                headers["Content-Type"] = "application/json"
                connection.request("POST", path, json.dumps(body).encode(), headers)
            with connection.getresponse() as response:
                yield response

    def get(self, path: str) -> Any:
        """Returns a JSON response. Waits while the cluster has no leader."""

        def request() -> bytes | None:
            with self.open(path) as response:
                body = response.read()
            if response.status not in (200, 503):
                raise RuntimeError(f"GET {path} returned {response.status}: {body!r}")
            return body if response.status == 200 else None

        return json.loads(poll(f"a leader to respond to GET {path}", request))

    def post(self, path: str, body: object) -> Any:
        """Returns a JSON response. Sends the request only once."""
        with self.open(path, body) as response:
            if response.status >= 300:
                raise RuntimeError(f"POST {path} returned {response.status}: {response.read()!r}")
            return json.load(response)

    def metric(self, name: str) -> float:
        """Returns the sum of the samples whose names start with `name`."""
        with self.open("/metrics") as response:
            lines = response.read().decode().splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(name))

    def attempts(self, task: str) -> list[Any]:
        """Returns a task's attempts, without those that a worker declined or never received."""
        view = self.get(f"/v1/tasks/{task}")
        return [attempt for attempt in view["attempts"] if "never started" not in str(attempt.get("end"))]

    def cli(self, *args: str, check: bool = True) -> str:
        return run([self._taskd, *args], env={"TASKD_ADDR": self.address}, check=check)


def single_node(taskd: Path, directory: Path, settings: Settings) -> Node:
    """Starts a node with an embedded keeper and without access rules, and waits until it leads."""
    embedded = {"coordination.embedded": True, "coordination.embedded_listen": "127.0.0.1:0"}
    node = Node(taskd, directory, "n1", {**embedded, **settings}, None)
    with contextlib.ExitStack() as stack:
        stack.callback(node.close)
        node.process.until("the node leads", lambda: node.passes("/leader"))
        stack.pop_all()
    return node


class Cluster:
    """Three nodes. `work_token` and `submit_token` each have one grant for `app`; `workflow_token` has both.

    The grants also cover `other_apps`.
    The nodes use a new keeper, unless `settings` contains `coordination.hosts`.
    """

    def __init__(
        self,
        stack: contextlib.ExitStack,
        taskd: Path,
        directory: Path,
        app: str,
        settings: Settings,
        other_apps: Sequence[str] = (),
    ) -> None:
        kinds = json.dumps([f"{each}.*" for each in (app, *other_apps)])
        rules = f'operator = ["user:{os.getuid()}", "token:admin"]\n'
        tokens = {}
        for name in ("admin", "work", "submit", "work-submit"):
            created = json.loads(run([taskd, "token", "new", name, "-o", "json"]))
            tokens[name] = created["token"]
            rules += f'[token.{name}]\nsha256 = "{created["sha256"]}"\n'
            rules += "".join(f"{grant} = {kinds}\n" for grant in name.split("-") if grant != "admin")
        self.operator_token: str = tokens["admin"]
        self.work_token: str = tokens["work"]
        self.submit_token: str = tokens["submit"]
        self.workflow_token: str = tokens["work-submit"]
        access = directory / "access.toml"
        access.write_text(rules)
        access.chmod(0o644)

        hosts = settings.get("coordination.hosts") or start_keeper(stack, taskd, directory, settings)
        settings = {"coordination.hosts": hosts, "access.file": str(access), **settings}
        self.nodes: list[Node] = []
        for name in ("n1", "n2", "n3"):
            self.nodes.append(Node(taskd, directory, name, settings, tokens["admin"]))
            stack.callback(self.nodes[-1].close)
        for node in self.nodes:
            node.wait_until_ready()
        self.leader()

    def leader(self) -> Node:
        return poll("a leader", lambda: next((node for node in self.nodes if node.passes("/leader")), None))

    def followers(self) -> list[Node]:
        leader = self.leader()
        return [node for node in self.nodes if node is not leader]


def start_keeper(stack: contextlib.ExitStack, taskd: Path, directory: Path, settings: Settings) -> str:
    """Starts a keeper for nodes with the given settings, and returns its address."""
    port = free_port()
    hosts, tick = f"127.0.0.1:{port}", str(settings.get("coordination.tick", "2s"))
    options = ["--listen", hosts, "--tick", tick, "--data-dir", str(directory / "keeper")]
    keeper = Process([taskd, "keeper", *options], directory / "keeper.log")
    stack.callback(keeper.close)
    keeper.until("the keeper listens", lambda: is_listening(port))
    return hosts


def start_zookeeper(stack: contextlib.ExitStack, jar: Path, directory: Path) -> str:
    """Starts one server with the heap that the manual recommends, and returns its address."""
    port, data, config = free_port(), directory / "zookeeper", directory / "zoo.cfg"
    config.write_text(
        f"tickTime=2000\ndataDir={data}\nclientPort={port}\nclientPortAddress=127.0.0.1\n"
        "admin.enableServer=false\n4lw.commands.whitelist=*\n"
    )
    # The transaction logs grow to gigabytes, and pytest retains its directories.
    stack.callback(shutil.rmtree, data, ignore_errors=True)
    options = ["-Xmx1024m", "-XX:+ExitOnOutOfMemoryError", "-cp", f"{jar}:{jar.parent}/slf4j-simple.jar"]
    main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
    server = Process(["java", *options, main, config], directory / "zookeeper.log")
    stack.callback(server.close)
    server.until("ZooKeeper listens", lambda: is_listening(port))
    return f"127.0.0.1:{port}"


def start_haproxy(stack: contextlib.ExitStack, program: Path, directory: Path, nodes: list[Node]) -> int:
    """Starts HAProxy, which sends each request to the next node, and returns its port."""
    port = free_port()
    servers = "".join(f"  server {node.name} 127.0.0.1:{node.port} check inter 500ms\n" for node in nodes)
    config = directory / "haproxy.cfg"
    config.write_text(
        "global\n  maxconn 1000\n"
        "defaults\n  mode http\n  timeout connect 5s\n  timeout client 50s\n  timeout server 50s\n"
        f"listen taskd\n  bind 127.0.0.1:{port}\n  balance roundrobin\n"
        f"  option httpchk GET /readyz\n{servers}"
    )
    haproxy = Process([program, "-db", "-f", config], directory / "haproxy.log")
    stack.callback(haproxy.close)
    haproxy.until("HAProxy listens", lambda: is_listening(port))
    return port
