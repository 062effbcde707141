"""The workers and clients of a load with edition 0.7, and the requests that it makes in the background."""

import contextlib
import functools
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from harness.processes import Process
from harness.sdks import SDKS, Client, Project

from .load import Report, Service
from .workflows import persistently

SDK_NAMES = {"python": "Python", "typescript": "TypeScript"}
# The time limit for a result or a stream. The SDKs retry during outages, so any error is a violation.
READ_WITHIN_S = 170
# The threads of one load, which suffice for the work that accumulates during consecutive faults.
THREADS_MAX = 48
WORKER_ENVIRONMENT = {
    "SUITE_EDITION": "0.7",
    # The caches reach this size within minutes, so that later growth is a leak.
    "TASKD_WORKFLOW_CACHE_BYTES": str(8 << 20),
    # By default, glibc retains freed large values in the arena of each thread, which looks like a leak.
    "MALLOC_MMAP_THRESHOLD_": str(128 << 10),
}


class Crew:
    """An app for each SDK, with two workers. One is killed regularly, and the other is *steady*.

    The suite samples the memory of the steady workers, whose process IDs are in the directory `steady`.
    """

    def __init__(self, stack: contextlib.ExitStack, directory: Path, url: str, token: str, app: str) -> None:
        """`app` is the name of a module in `apps`."""
        self.project = Project(stack, directory)
        self._url, self._token, self._app = url, token, app
        self._clients = {sdk: self.project.client(sdk, url, token) for sdk in SDKS}
        self._mortal = [Service(functools.partial(self.start, self.project, sdk, "mortal")) for sdk in SDKS]
        steady = [Service(functools.partial(self._start_steady, sdk)) for sdk in SDKS]
        self.services: Sequence[Service] = [*self._mortal, *steady]

    def start(self, project: Project, sdk: str, role: str, **env: str) -> Process:
        """Starts a worker whose name begins with its role, which is also its label `role`."""
        flags = ["--processes", "1", "--concurrency", "16", "--label", f"role={role}"]
        flags += ["--name", f"{role}-{self._app}-{sdk}"]
        app, env = f"{self._app}.{sdk}", WORKER_ENVIRONMENT | env
        return project.worker(
            sdk, app, self._url, *flags, token=self._token, module=self._app, env=env
        ).process

    def _start_steady(self, sdk: str) -> Process:
        process = self.start(self.project, sdk, "steady")
        steady = self.project.directory.parent.with_name("steady")
        steady.mkdir(exist_ok=True)
        (steady / f"{self._app}-{sdk}").write_text(str(process.child.pid))
        return process

    def crash(self) -> None:
        for service in self._mortal:
            service.crash()

    def clients(self, sdk: str) -> list[Client]:
        """Returns a client of each SDK for the app of `sdk`."""
        return [Client(process, f"{self._app}.{sdk}", self._app) for process in self._clients.values()]


def submit(client: Client, task: str, key: str, *args: object, **options: object) -> str:
    ids: list[str] = []
    persistently(lambda: ids.append(client.submit(task, *args, key=key, **options)))
    return ids[0]


class Probes:
    """Runs functions that submit work and check it. A fault delays them, but does not lower their rate."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self._pool = ThreadPoolExecutor(THREADS_MAX)
        # Closing the clients ends the threads.
        stack.callback(self._pool.shutdown, wait=False, cancel_futures=True)
        self._probes: dict[str, Future[Report]] = {}

    def start(self, name: str, probe: Callable[[], Report]) -> None:
        self._probes[name] = self._pool.submit(probe)

    def report(self) -> Report:
        """Returns the sum of all reports. An exception is a violation."""
        total = Report()
        for name, probe in dict(self._probes).items():
            if not probe.done():
                total.pending.append(name)
            elif error := probe.exception():
                total.violations.append(f"Error: {name}: {error!r}")
            else:
                total += probe.result()
        return total
