"""Workers and clients of both SDKs behind one interface. They run the programs in `apps`."""

import contextlib
import itertools
import json
import os
import shutil
import sys
import threading
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from .cluster import Node
from .processes import DEADLINE_S, ROOT, Process, poll, run
from .records import Execution, Records

CLIENTS = ROOT / "clients"
NPM_PACKAGE = CLIENTS / "typescript"
EXAMPLES = ROOT / "examples/workflows"

SDKS = ("python", "typescript")
PROCESS_POOL = "process-pool"
# The ways to run handlers: each SDK with its defaults, and Python with `--pool process`.
RUNTIMES = (*SDKS, PROCESS_POOL)
# The runtime of the crate in `rust`, and the name of its only app. Only the conformance suite runs it.
RUST = "rust"
CLIENT_COMMANDS = {"python": [sys.executable, "client.py"], "typescript": ["node", "client.mjs"]}

Plan = dict[str, Any]


def sdk_of(runtime: str) -> str:
    """Returns the SDK whose client submits a runtime's tasks."""
    return runtime if runtime in SDKS else "python"


def releases_with(file: str) -> list[Path]:
    """Returns the fixture directory of each release that has the file, oldest first."""
    directories = (path.parent for path in ROOT.glob(f"tests/released/[0-9]*/{file}"))
    return sorted(directories, key=lambda directory: int(directory.name))


def previous_release() -> int:
    """Returns the format version of the newest release."""
    return int(releases_with("sdks.tar.gz")[-1].name)


def unpack(archive: Path, directory: Path) -> Path:
    directory.mkdir(exist_ok=True)
    run(["tar", "-xzf", archive, "--no-same-owner", "-C", directory])
    return directory


def step(task: str, *args: object, **options: object) -> Plan:
    return {"task": task, "args": args, "options": options, "pipe": False}


def pipe(task: str, *args: object, **options: object) -> Plan:
    return step(task, *args, **options) | {"pipe": True}


def chain(*parts: Plan) -> Plan:
    return {"chain": parts}


def group(*members: Plan) -> Plan:
    return {"group": members}


class ClientError(Exception):
    """An exception that an SDK's client raised. `name` is its class."""

    def __init__(self, fields: Mapping[str, Any]) -> None:
        super().__init__(fields)
        self.name = fields["name"]
        self.state = fields.get("state")
        self.status = fields.get("status")
        self.type = fields.get("type")
        self.message = fields["message"]
        self.traceback = fields.get("traceback") or ""


class ClientProcess:
    """Sends concurrent requests to `client.py` or `client.mjs`."""

    def __init__(self, process: Process) -> None:
        assert process.child.stdin and process.child.stdout
        self._process = process
        self.pid = process.child.pid
        self._requests, self._responses = process.child.stdin, process.child.stdout
        self._numbers = itertools.count()
        self._pending: dict[int, Future[Any]] = {}
        self._writing = threading.Lock()
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def call(self, request: dict[str, object]) -> Any:
        future: Future[Any] = Future()
        with self._writing:
            number = next(self._numbers)
            self._pending[number] = future
            self._requests.write(json.dumps({"number": number, **request}).encode() + b"\n")
            self._requests.flush()
        return future.result(5 * DEADLINE_S)

    def close(self) -> None:
        self._process.close()
        self._reader.join()

    def _read(self) -> None:
        for line in self._responses:
            response = json.loads(line)
            future = self._pending.pop(response["number"])
            if "error" in response:
                future.set_exception(ClientError(response["error"]))
            else:
                future.set_result(response["value"])
        for future in list(self._pending.values()):
            future.set_exception(RuntimeError(f"the client exited:\n{self._process.output()}"))


@dataclass(frozen=True)
class Client:
    """An SDK's client for one app. Options have their Python names, and tasks are identified by their IDs."""

    process: ClientProcess
    app: str
    # The file in `apps` that defines the tasks.
    module: str = "handlers"
    # The default options of `submit` and `submit_many`.
    options: dict[str, object] = field(default_factory=dict)

    def submit(self, task: str, *args: object, **options: object) -> str:
        return str(self._call("submit", task=task, args=args, options=self.options | options))

    def submit_many(self, task: str, args: Sequence[Sequence[object]], **options: object) -> list[str]:
        return list(self._call("submit_many", task=task, args=args, options=self.options | options))

    def submit_plan(self, plan: Plan) -> str:
        return str(self._call("submit_plan", plan=plan))

    def submit_job(self, job: str, key: str | None = None, **params: object) -> str:
        return str(self._call("submit_job", job=job, key=key, params=params))

    def result(self, task: str, timeout_s: float = DEADLINE_S) -> Any:
        return self._call("result", id=task, timeout=timeout_s)

    def results(self, tasks: Sequence[str], timeout_s: float = DEADLINE_S) -> list[Any]:
        return list(self._call("results", ids=tasks, timeout=timeout_s))

    def run(self, task: str, *args: object, **options: object) -> Any:
        return self.result(self.submit(task, *args, **options))

    def status(self, task: str) -> dict[str, Any]:
        return dict(self._call("status", id=task))

    def cancel(self, task: str) -> None:
        self._call("cancel", id=task)

    def signal(self, task: str, name: str, value: object = None) -> None:
        self._call("signal", id=task, name=name, value=value)

    def send(self, task: str, topic: str, value: object = None, key: str | None = None) -> None:
        self._call("send", id=task, topic=topic, value=value, key=key)

    def send_or_start(self, workflow: Plan, topic: str, value: object = None, key: str | None = None) -> str:
        return str(self._call("send_or_start", plan=workflow, topic=topic, value=value, key=key))

    def get(self, task: str, name: str, timeout_s: float = DEADLINE_S) -> Any:
        return self._call("get", id=task, name=name, timeout=timeout_s)

    def stream(
        self, task: str, after: str | None = None, size: int | None = None, timeout_s: float = DEADLINE_S
    ) -> list[Any]:
        """Returns the events up to the end, or until their text has at least `size` bytes."""
        return list(self._call("stream", id=task, after=after, size=size, timeout=timeout_s))

    def stall(self, task: str, readers: int) -> None:
        """Starts readers that consume one event, and then remain open."""
        self._call("stall", id=task, readers=readers)

    def _call(self, call: str, **fields: object) -> Any:
        return self.process.call({"app": self.app, "module": self.module, "call": call, **fields})


class Project:
    """A copy of `apps` and `EXAMPLES` that can import both SDKs. Closing `stack` kills its processes."""

    def __init__(
        self,
        stack: contextlib.ExitStack,
        directory: Path,
        clients: Path = CLIENTS,
        rust_worker: Path | None = None,
    ) -> None:
        """`clients` contains the SDKs to use."""
        self.stack = stack
        self._clients = clients
        self._rust_worker = rust_worker
        self.directory = directory / "apps"
        shutil.copytree(ROOT / "tests/workers/apps", self.directory)
        for sdk in SDKS:
            ignored = shutil.ignore_patterns(
                ".*", "__pycache__", "blobs", "calls.jsonl", "node_modules", "package*"
            )
            shutil.copytree(EXAMPLES / sdk, self.directory, ignore=ignored, dirs_exist_ok=True)
        (self.directory / "node_modules").mkdir()
        (self.directory / "node_modules/taskd-worker").symlink_to(clients / "typescript")
        self.records = Records(self.directory / "records")
        self._numbers = itertools.count(1)

    def client(self, sdk: str, url: str, token: str = "") -> ClientProcess:
        log = self.directory / f"{sdk}-client-{next(self._numbers)}.log"
        client = ClientProcess(
            Process(CLIENT_COMMANDS[sdk], log, env=self._environment(url, token), piped=True)
        )
        self.stack.callback(client.close)
        return client

    def worker(
        self,
        runtime: str,
        app: str,
        url: str,
        *flags: str,
        token: str = "",
        module: str = "handlers",
        env: Mapping[str, str] | None = None,
        is_logged: bool = True,
    ) -> "Worker":
        """Starts a worker. For Rust, `url` is an RPC address, and `app` is the value of the label `app`."""
        name = f"{runtime}-{next(self._numbers)}"
        env = self._environment(url, token) | {"SUITE_APP": app, "SUITE_WORKER": name, **(env or {})}
        commands = self._commands("run", module)
        commands[PROCESS_POOL] = [*commands["python"], "--pool", "process"]
        if self._rust_worker:
            commands[RUST] = [str(self._rust_worker), "--address", url]
        command = [*commands[runtime], "--name", name, *flags]
        log = self.directory / f"{app}-{name}.log" if is_logged else Path(os.devnull)
        worker = Worker(name, Process(command, log, cwd=self.directory, env=env))
        self.stack.callback(worker.process.close)
        return worker

    def check(self, sdk: str, app: str, url: str, token: str, module: str, env: Mapping[str, str]) -> Process:
        """Starts `taskd-worker check`."""
        log = self.directory / f"{sdk}-check-{next(self._numbers)}.log"
        env = self._environment(url, token) | {"SUITE_APP": app, **env}
        process = Process(self._commands("check", module)[sdk], log, env=env)
        self.stack.callback(process.close)
        return process

    def script(
        self, file: str, url: str, cwd: Path | None = None, *, args: Sequence[str] = (), **env: str
    ) -> str:
        """Runs a Python or JavaScript file of the project, and returns its output."""
        interpreter = sys.executable if file.endswith(".py") else "node"
        command: list[str | Path] = [interpreter, self.directory / file, *args]
        return run(command, cwd or self.directory, self._environment(url, "") | env)

    def program(self, sdk: str, module: str, url: str, *args: str) -> Process:
        """Starts an SDK's variant of a module."""
        command = [sys.executable, f"{module}.py"] if sdk == "python" else ["node", f"{module}.mjs"]
        log = self.directory / f"{sdk}-{module}-{next(self._numbers)}.log"
        process = Process([*command, *args], log, env=self._environment(url, ""))
        self.stack.callback(process.close)
        return process

    def started(self, task: str, count: int = 1) -> Execution:
        """Waits until a task's handler has been called `count` times, and returns that call."""
        return poll(f"start {count} of {task}", lambda: self.records.executions(task)[count - 1 :])[0]

    def _commands(self, verb: str, module: str) -> dict[str, list[str]]:
        return {
            "python": [sys.executable, "-m", "taskd_worker", verb, f"{module}:app"],
            "typescript": ["node", str(self._clients / "typescript/dist/cli.js"), verb, f"{module}.mjs"],
        }

    def _environment(self, url: str, token: str) -> dict[str, str]:
        return {
            "TASKD_URL": url,
            "SUITE_RECORDS": str(self.records.path),
            "PYTHONPATH": str(self._clients / "python/src"),
            **({"TASKD_BEARER": token} if token else {}),
        }


@dataclass(frozen=True)
class Worker:
    name: str
    process: Process

    def state(self, node: Node) -> str | None:
        """Returns the state of the worker's session, if the leader knows it."""
        views = node.get("/v1/workers")["workers"]
        return next((view["state"] for view in views if view["worker"].startswith(f"{self.name}-")), None)

    def wait_until(self, node: Node, state: str) -> None:
        self.process.until(f"{self.name} is {state}", lambda: self.state(node) == state)
