"""Runs the code of the short guides on real nodes.

`cargo xtask acceptance install --only application` runs the worker's unit under a real systemd.
"""

import ast
import contextlib
import http.client
import http.server
import json
import os
import re
import shlex
import shutil
import signal
import ssl
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from conftest import missing, provided
from harness.cluster import Cluster, Node, single_node
from harness.processes import (
    DEADLINE_S,
    ROOT,
    Process,
    environment,
    free_port,
    is_listening,
    poll,
    run,
)
from harness.sdks import CLIENTS

SETTINGS = {"coordination.session_timeout": "20s"}
CHARGED = "charged ada 1200 cents on attempt 2"
# The duration also identifies the container's process, whose ID differs between PID namespaces.
SLEEP_S = f"600.{os.getpid()}"


def page(name: str) -> str:
    return (ROOT / f"docs/guides/{name}.md").read_text()


def block(name: str, heading: str, language: str) -> str:
    """Returns the first code block in a language after a heading."""
    return page(name).split(f"# {heading}\n", 1)[1].split(f"```{language}\n", 1)[1].split("```", 1)[0]


def require(*programs: str) -> None:
    for program in programs:
        if not shutil.which(program):
            missing(f"{program} is not installed")


def script(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


class Terminal:
    """A reader's directory, with `shop.py` of the Python guide and the guides' programs on the path."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path, taskd: Path) -> None:
        self._stack, self._taskd = stack, taskd
        self.directory = directory
        self.env = {"PATH": f"{directory}/bin:{os.environ['PATH']}", "PYTHONPATH": f"{CLIENTS}/python/src"}
        self.shop = directory / "shop.py"
        self.shop.write_text(block("python", "Quick start", "python"))
        script(directory / "bin/taskd", f'exec {taskd} "$@"')
        script(directory / "bin/sudo", 'exec "$@"')
        self.use_python(Path(sys.executable))

    def use_python(self, python: Path) -> None:
        for program in ("taskd-worker", "flask", "uvicorn"):
            script(self.directory / "bin" / program, f'exec {python} -m {program.replace("-", "_")} "$@"')
        script(self.directory / "bin/python", f'exec {python} "$@"')

    def start_node(self, settings: dict[str, object] | None = None) -> Node:
        node = single_node(self._taskd, self.directory, SETTINGS | (settings or {}))
        self._stack.callback(node.close)
        self.env |= {"TASKD_ADDR": node.address, "TASKD_URL": node.url}
        return node

    def start(self, line: str) -> Process:
        process = Process(["sh", "-c", f"exec {line}"], self.directory / "programs.log", env=self.env)
        self._stack.callback(process.close)
        return process

    def run(self, lines: str) -> str:
        return run(["bash", "-ec", lines], self.directory, self.env)

    def attempt(self, lines: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["bash", "-c", lines],
            cwd=self.directory,
            env=environment(self.env),
            capture_output=True,
            text=True,
            timeout=2 * DEADLINE_S,
            check=False,
        )

    def evaluate(self, expression: str) -> str:
        return self.run("python -c " + shlex.quote(f"from shop import *; print({expression})")).strip()

    def apply(self, config: str) -> None:
        (self.directory / "cluster.toml").write_text(config)
        self.run("taskd config apply cluster.toml")


@pytest.fixture
def terminal(stack: contextlib.ExitStack, tmp_path: Path, taskd: Path) -> Terminal:
    return Terminal(stack, tmp_path, taskd)


def serve_posts(
    stack: contextlib.ExitStack, respond: Callable[[Any, bytes], int | None], bundle: Path | None = None
) -> int:
    """Starts a server that responds with the returned status, or else disconnects. Returns its port."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            if status := respond(self, self.rfile.read(int(self.headers["Content-Length"]))):
                self.send_response(status)
                self.send_header("Content-Length", "0")
                self.end_headers()

    server = stack.enter_context(http.server.HTTPServer(("127.0.0.1", free_port()), Handler))
    if bundle:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(bundle)
        server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    stack.callback(server.shutdown)
    return server.server_port


def start_web(terminal: Terminal, heading: str, file: str) -> Callable[[str, str], tuple[int, Any]]:
    """Starts a framework's example and its worker, and returns a client."""
    (terminal.directory / file).write_text(block("fastapi-and-flask", heading, "python"))
    web, worker = block("fastapi-and-flask", heading, "sh").splitlines()
    port = free_port()
    terminal.start(f"{web} --port {port}").until("the server listens", lambda: is_listening(port))

    def request(method: str, path: str) -> tuple[int, Any]:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, DEADLINE_S)) as connection:
            connection.request(method, path)
            response = connection.getresponse()
            return response.status, json.load(response)

    terminal.start(f"{worker} --concurrency 1")
    return request


def test_flask_tasks_have_an_application_context(terminal: Terminal) -> None:
    terminal.start_node()
    request = start_web(terminal, "Flask", "views.py")
    status, task = request("POST", "/orders/7/receipt")
    assert status == 202
    assert request("POST", "/orders/7/receipt") == (202, task)
    assert terminal.evaluate(f"app.handle({task['id']!r}).result(60)") == "receipt 7 from shop@example.com"


@pytest.mark.long
def test_fastapi_reports_each_state(terminal: Terminal) -> None:
    node = terminal.start_node()
    terminal.use_python(provided("TASKD_FRAMEWORKS_PYTHON"))
    node.cli("kind", "pause", "shop.charge")
    request = start_web(terminal, "FastAPI", "api.py")
    orders = (request("POST", f"/orders/{order}/payment?customer=ada&cents=1200") for order in (7, 7, 8))
    paid, repeated, cancelled = (f"/payments/{task['id']}" for _, task in orders)
    assert repeated == paid
    assert request("GET", paid) == (200, {"state": "pending"})
    node.cli("task", "cancel", cancelled.removeprefix("/payments/"))
    assert request("GET", cancelled) == (200, {"state": "cancelled"})
    node.cli("kind", "resume", "shop.charge")
    poll("the payment", lambda: request("GET", paid)[1]["state"] != "pending")
    assert request("GET", paid) == (200, {"state": "succeeded", "result": CHARGED})
    assert [request("GET", f"/payments/{id}")[0] for id in ("typo", "5" * 32)] == [404, 404]
    node.close()
    assert request("POST", "/orders/9/payment?customer=ada&cents=1200")[0] == 503


def test_the_http_client_submits_once_despite_faults(
    terminal: Terminal, stack: contextlib.ExitStack, tmp_path: Path
) -> None:
    require("curl", "jq")
    terminal.run("taskd cert ca --dir ca; taskd cert node n1 --dir ca")
    bundle, rules, file = tmp_path / "n1.pem", tmp_path / "access.toml", tmp_path / "shop.json"
    rules.write_text('operator = ["user:*"]\n')
    rules.chmod(0o644)
    node = terminal.start_node({"tls.cert": str(bundle), "http.cert": str(bundle), "access.file": str(rules)})
    grants = f"--work 'shop.*' --submit 'shop.*' --url https://127.0.0.1:{node.port}"
    terminal.run(f"taskd token new shop {grants} --config n1.toml --connection-file shop.json >>access.toml")
    node.process.signal(signal.SIGHUP)
    poll("the token", lambda: "shop" in node.cli("token", "list", "-o", "json"))
    del terminal.env["TASKD_URL"]
    terminal.env["TASKD_CONNECTION_FILE"] = str(file)
    terminal.start("taskd-worker run shop:app --concurrency 1")
    connection = json.loads(file.read_text())
    trust = ssl.create_default_context(cadata=connection["ca"])
    trust.check_hostname = False
    stored = []

    def lose_response(request: Any, body: bytes) -> None:
        if request.path == "/v1/tasks":
            upstream = http.client.HTTPSConnection("127.0.0.1", node.port, timeout=DEADLINE_S, context=trust)
            with contextlib.closing(upstream):
                upstream.request("POST", request.path, body, dict(request.headers))
                stored.append(json.load(upstream.getresponse())["id"])

    faulty = [
        free_port(),
        serve_posts(stack, lambda *_: 503, bundle),
        serve_posts(stack, lose_response, bundle),
    ]
    urls = [f"https://127.0.0.1:{port}" for port in faulty] + connection["urls"]
    (tmp_path / "faulty.json").write_text(json.dumps(connection | {"urls": urls}))
    terminal.env["TASKD_CONNECTION_FILE"] = str(tmp_path / "faulty.json")
    client = block("other-languages", "Submit tasks from other languages", "bash")
    # With a short wait, the first responses list no task.
    assert json.loads(terminal.run(client.replace("25000", "100"))) == CHARGED
    assert json.loads(terminal.run(client)) == CHARGED
    tasks = json.loads(terminal.run("taskd task list -o json"))["tasks"]
    assert stored == 2 * [task["id"] for task in tasks]

    failed = terminal.attempt(client.replace('"retries": 3', '"retries": 0').replace("order-7", "order-8"))
    assert failed.returncode and "the bank is busy" in failed.stderr
    reused = terminal.attempt(client.replace('"ada"', '"bob"'))
    assert reused.returncode and '"differs":true' in reused.stderr
    rejected = terminal.attempt(client.replace("shop.charge", "bank.charge"))
    assert rejected.returncode and rejected.stderr.count('"forbidden"') == 1


def test_dead_letters_are_stored_listed_and_retried(terminal: Terminal, tmp_path: Path) -> None:
    node = terminal.start_node()
    callback = block("recipes", "Dead letters", "python").replace("/srv/dead-letters", str(tmp_path))
    terminal.shop.write_text(terminal.shop.read_text() + callback)
    terminal.start("taskd-worker run shop:app --concurrency 1")
    id = terminal.evaluate("charge.using(retries=0).submit('ada', cents=1200).id")
    letter = tmp_path / f"{id}.txt"
    stored = ast.literal_eval(poll("the letter", lambda: letter.exists() and letter.read_text()))
    assert stored["error"] == "the bank is busy"
    assert [*stored["args"], *stored["kwargs"].values()] == ["ada", 1200]
    listing, retry = block("recipes", "Dead letters", "sh").splitlines()
    assert all("--state dead,failed,timed_out,lost" in command for command in (listing, retry))
    assert id[:12] in terminal.run(listing)
    terminal.run(retry)
    assert terminal.evaluate(f"charge.handle({id!r}).result(60)") == CHARGED

    request = {"kind": "shop.charge", "worker": True, "payload": {"args": ["bob", 5]}}
    id = node.post("/v1/tasks", request | {"on_failure_kind": "shop.charge.on_failure"})["id"]
    poll("the letter of an HTTP request", (tmp_path / f"{id}.txt").exists)


def test_holidays_are_skipped(terminal: Terminal, tmp_path: Path) -> None:
    script(tmp_path / "bin/settle", f'echo "$1" >>{tmp_path}/settled')
    node = terminal.start_node({"exec.allow": True})
    # A backfill needs past dates. Christmas is on a Friday in both years.
    config = block("recipes", "Skip holidays", "toml").replace("2026-", "2020-")
    terminal.apply(config.replace('["settle"', f'["{tmp_path}/bin/settle"'))
    node.cli("schedule", "backfill", "settle", "--from", "2020-12-24", "--to", "2020-12-29T00:00:00Z")
    runs = "/v1/tasks?job=settle&without_steps=true&state=succeeded"
    poll("three runs", lambda: len(node.get(runs)["tasks"]) >= 3)
    assert (tmp_path / "settled").read_text().split()[:2] == ["2020-12-24", "2020-12-28"]


def test_the_units_commands_reload_and_stop_a_worker(terminal: Terminal, tmp_path: Path) -> None:
    node = terminal.start_node()
    unit = dict(re.findall(r"(?m)^(\w+)=(.*)", block("systemd-worker", "Install the service", "ini")))
    worker = terminal.start(unit["ExecStart"].removeprefix("/srv/shop/.venv/bin/") + " --concurrency 1")
    charge = "charge.using(retry_backoff='10ms').submit('ada', 1200).result(60)"
    assert terminal.evaluate(charge) == CHARGED
    slow = "\nimport os, time\n@app.task\ndef slow():\n    while not os.path.exists('go'): time.sleep(0.05)\n"
    terminal.shop.write_text(terminal.shop.read_text() + slow)
    reload = unit["ExecReload"].removeprefix("/srv/shop/.venv/bin/")
    terminal.run(reload.replace("$MAINPID", str(worker.child.pid)))
    id = terminal.evaluate("slow.submit().id")
    poll("the new task starts", lambda: node.get(f"/v1/tasks/{id}")["state"] == "running")
    worker.signal(signal.SIGTERM)
    poll("the worker drains", lambda: node.get("/v1/workers")["workers"][0]["state"] == "draining")
    (tmp_path / "go").touch()
    assert worker.wait() == 0
    assert node.get(f"/v1/tasks/{id}")["state"] == "succeeded"


def test_the_checklist_detects_what_is_missing(
    terminal: Terminal, stack: contextlib.ExitStack, tmp_path: Path, taskd: Path
) -> None:
    commands = re.findall(r"(?m)^\|.*?\| `(.*?)` \|", page("production-checklist"))
    # `cargo xtask acceptance install` runs these on real machines.
    doctor, redundant, status, archive, diff, notify, prometheus, *rest = commands
    snapshot, quotas, workers, handover = rest
    assert (doctor, prometheus in page("monitoring")) == ("sudo taskd doctor", True)
    snapshot = snapshot.replace("/var/backups/taskd/", "")
    messages: list[bytes] = []
    port = serve_posts(stack, lambda _, body: messages.append(body) or 200)
    config = f'[notify.ops]\nwebhook = "http://127.0.0.1:{port}"\n[quota."shop.charge"]\nqueued = 1000\n'
    (tmp_path / "cluster.toml").write_text(config)
    is_open = re.compile(r"(?m)^access +OPEN").search

    single = terminal.start_node({"archive.url": ""})
    assert is_open(terminal.attempt(status).stdout)
    for command in (redundant, archive, diff, notify, snapshot):
        assert terminal.attempt(command).returncode, command
    assert "shop.charge" not in terminal.run(f"{quotas}; {workers}")
    single.close()

    directory = tmp_path / "cluster"
    (directory / "archive").mkdir(parents=True)
    cluster = Cluster(stack, taskd, directory, "shop", SETTINGS | {"archive.url": f"{directory}/archive"})
    node, leader = cluster.nodes[0], cluster.leader()
    terminal.env |= {"TASKD_ADDR": node.address, "TASKD_CONFIG": str(directory / "n1.toml")}
    terminal.env |= {"TASKD_URL": node.url, "TASKD_BEARER": cluster.workflow_token}
    terminal.apply(config)
    terminal.run(snapshot.replace("inspect", "save"))
    for name in ("a", "b"):
        terminal.start(f"taskd-worker run shop:app --concurrency 1 --name {name}")
    poll("two workers", lambda: re.search(r"KIND +WORKERS.*\nshop.charge +2 ", terminal.run(workers)))
    poll("a working archive", lambda: terminal.attempt(archive).returncode == 0)
    assert not is_open(terminal.run(status))
    terminal.run(f"{diff}; {notify}; {snapshot}")
    assert messages
    assert "shop.charge" in terminal.run(quotas)
    terminal.run(handover)
    assert cluster.leader() is not leader
    assert terminal.evaluate("charge.submit('ada', 1200).result(60)") == CHARGED


@pytest.fixture(params=["local", "service"])
def podman(request: pytest.FixtureRequest, terminal: Terminal, tmp_path: Path) -> Iterator[Path]:
    """A private Podman with an image that ignores SIGTERM. As a service, it behaves like Docker."""
    require("podman", "runc")
    if os.geteuid() != 0:
        missing("containers require root")
    root = tmp_path / "image"
    script(root / "report", f"trap '' TERM; sleep {SLEEP_S}")
    for program in ("/bin/sh", "/bin/sleep"):
        for file in (program, *re.findall(r"/\S+", run(["ldd", program]))):
            (root / file[1:]).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(file, root / file[1:])
    # Podman limits the length of this path.
    state = Path(run(["mktemp", "-d", "/tmp/podman.XXXXXX"]).strip())
    (state / "containers.conf").write_text(
        '[containers]\nnetns = "none"\ndefault_ulimits = []\n'
        '[engine]\ncgroup_manager = "cgroupfs"\nevents_logger = "file"\nruntime = "runc"\n'
    )
    options = f"--storage-driver vfs --root {state}/root --runroot {state}/run --tmpdir {state}/tmp"
    engine = f"env CONTAINERS_CONF={state}/containers.conf {shutil.which('podman')} {options}"
    terminal.run(f"""tar -C image -c . | {engine} import -c 'CMD ["/report"]' - localhost/report""")
    client = engine
    if request.param == "service":
        service = terminal.start(f"{engine} system service --time 0 unix://{state}/socket")
        service.until("the service listens", (state / "socket").exists)
        client = f"{shutil.which('podman')} --url unix://{state}/socket"
    script(tmp_path / "bin/podman", f'exec {client} "$@"')
    yield tmp_path / "bin/podman"
    terminal.run(f"{engine} rm --all --force --time 0")
    shutil.rmtree(state)


def is_container_running() -> bool:
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            if file.read_bytes() == f"sleep\0{SLEEP_S}\0".encode():
                return True
    return False


@pytest.mark.long
@pytest.mark.parametrize("end", ["cancelled", "timed_out"])
def test_a_container_ends_with_its_step(terminal: Terminal, podman: Path, end: str) -> None:
    node = terminal.start_node({"exec.allow": True})
    config = block("recipes", "A container as a step", "toml").replace("exec podman", f"exec {podman}")
    terminal.apply(config.replace('"1h"', '"10s"') if end == "timed_out" else config)
    id = node.post("/v1/jobs/report/runs", {})["id"]
    for is_resumed in (False, True):
        if is_resumed:
            node.cli("task", "retry", id)
        poll("the container", is_container_running)
        if end == "cancelled":
            node.cli("task", "cancel", id)
        node.cli("task", "wait", id, check=False)
        steps = node.get(f"/v1/tasks?run={id}")["tasks"]
        assert {step["state"] for step in steps} == {end, "succeeded"}
        assert not is_container_running()
        assert not terminal.run("podman ps --all --quiet")
