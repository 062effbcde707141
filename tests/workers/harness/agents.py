"""The workers of `examples/agents`, and their mock with a request log."""

import contextlib
import itertools
import re
import runpy
import shutil
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from .processes import DEADLINE_S, ROOT, Command, Process, poll
from .sdks import CLIENTS, NPM_PACKAGE, Worker

EXAMPLES = ROOT / "examples/agents"
MOCK_MODEL = runpy.run_path(str(EXAMPLES / "mock_model.py"))
# The first import of a framework compiles over a thousand modules, which takes many seconds of CPU time.
IMPORT_DEADLINE_S = 5 * DEADLINE_S
CONNECTED = re.compile("connected (to|as) ")


class Mock:
    """Serves `mock_model.py`. Requests have names such as `model 1`, `orders A-1` and `refunds A-1`."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self.requests: list[str] = []
        self.script = MOCK_MODEL["SCRIPT"]
        self.failing: set[str] = set()
        """The requests that get an error."""
        self._barriers: dict[str, threading.Barrier] = {}
        self._holds: dict[str, threading.Event] = {}
        server = MOCK_MODEL["listen"](0, self._respond)
        server.RequestHandlerClass.log_message = lambda *_: None
        self.url = f"http://127.0.0.1:{server.server_port}/v1"
        threading.Thread(target=stack.enter_context(server).serve_forever, args=[0.05]).start()
        stack.callback(server.shutdown)

    def require_overlap(self, *names: str) -> None:
        """Responds to the first of each of these requests only when all of them have arrived."""
        self._barriers = dict.fromkeys(names, threading.Barrier(len(names)))

    @contextlib.contextmanager
    def holding(self, name: str) -> Iterator[None]:
        """Delays the responses to a request until the block ends."""
        self._holds[name] = threading.Event()
        try:
            yield
        finally:
            self._holds.pop(name).set()

    def wait_for(self, name: str, count: int = 1) -> None:
        poll(f"request {count} for {name}", lambda: self.requests.count(name) >= count)

    def _respond(self, method: str, path: str, body: Any) -> Any:
        is_model = path.endswith("/completions")
        name = f"model {MOCK_MODEL['turn_of'](body)}" if is_model else " ".join(path.split("/")[-2:])
        self.requests.append(name)
        if barrier := self._barriers.pop(name, None):
            try:
                barrier.wait(DEADLINE_S)
            except threading.BrokenBarrierError:
                # A retry of the step must not hide that.
                self.failing.add(name)
        if hold := self._holds.get(name):
            hold.wait()
        if name in self.failing:
            return 400, {"error": {"message": "planted failure"}}
        return MOCK_MODEL["respond"](method, path, body, self.script)


class Example:
    """Starts the workers of one example. Closing `stack` kills them."""

    _numbers = itertools.count(1)

    def __init__(self, stack: contextlib.ExitStack, directory: Path, command: Command, mock: Mock) -> None:
        self._stack = stack
        self._directory = directory
        self._command = command
        self._mock = mock

    def worker(self, url: str, token: str, flags: Sequence[str] = ()) -> Worker:
        """Returns when the worker has imported its framework and connected."""
        name = f"agent-{next(self._numbers)}"
        env = environment(self._mock) | {"TASKD_URL": url, "TASKD_BEARER": token}
        command = [*self._command, "--name", name, *flags]
        worker = Worker(name, Process(command, self._directory / f"{name}.log", env=env))
        process = worker.process
        self._stack.callback(process.close)
        process.until(f"{name} connects", lambda: CONNECTED.search(process.output()), IMPORT_DEADLINE_S)
        return worker


def environment(mock: Mock) -> dict[str, str]:
    return {"OPENAI_BASE_URL": mock.url, "PYTHONPATH": f"{CLIENTS / 'python/src'}:{EXAMPLES / 'python'}"}


def link_typescript(installation: Path, directory: Path) -> Path:
    """Copies the TypeScript example, and links the installed packages and the SDK. Returns the copy."""
    copy = directory / "typescript"
    shutil.copytree(EXAMPLES / "typescript", copy, ignore=shutil.ignore_patterns(".*", "node_modules"))
    (copy / "node_modules").mkdir()
    packages = {path.name: path for path in (installation / "node_modules").iterdir()}
    for name, path in (packages | {"taskd-worker": NPM_PACKAGE}).items():
        (copy / "node_modules" / name).symlink_to(path)
    return copy
