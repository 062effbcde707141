"""The resources of a case, and the list of all cases."""

import contextlib
import json
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import pytest
from harness.cluster import Node
from harness.journal import read_journal
from harness.processes import is_running, poll
from harness.proxy import Proxy, RpcProxy
from harness.records import Execution, overlaps
from harness.sdks import (
    PROCESS_POOL,
    RUNTIMES,
    RUST,
    SDKS,
    Client,
    ClientError,
    ClientProcess,
    Project,
    Worker,
    sdk_of,
)

from .exemptions import NOT_FOR_RUST

# Longer than any test runs.
FOREVER_MS = 600_000
# The values for a time limit that a case waits for. Only a machine that misses one pays for the next.
LIMITS = ("1s", "4s", "16s")
# Starting all workers at once would starve the running ones of CPU time.
starting = threading.Semaphore(2)


@dataclass
class Site:
    """The resources of one case."""

    runtime: str
    # Unique among the cases.
    name: str
    node: Node
    project: Project
    clients: dict[str, ClientProcess]
    stack: contextlib.ExitStack = field(default_factory=contextlib.ExitStack)

    @property
    def app(self) -> str:
        return RUST if self.runtime == RUST else self.name

    @property
    def stubborn(self) -> str:
        """A handler that ignores cancellation, but that its worker can stop without exiting."""
        return "spin" if self.runtime == RUST else "block"

    @property
    def sdk(self) -> str:
        return sdk_of(self.runtime)

    @property
    def shared(self) -> Client:
        """The client for the runtime's shared worker, whose handlers are never stopped."""
        return Client(self.clients[self.sdk], self.runtime)

    @property
    def own(self) -> Client:
        """The client for the workers that the case starts."""
        return self.own_through(self.clients[self.sdk])

    @property
    def other_sdk(self) -> str:
        return next(sdk for sdk in SDKS if sdk != self.sdk)

    def own_through(self, process: ClientProcess) -> Client:
        options: dict[str, object] = {"require": [f"app={self.name}"]} if self.runtime == RUST else {}
        return Client(process, self.app, options=options)

    def worker(self, *flags: str, via: Proxy | None = None, module: str = "handlers", **env: str) -> Worker:
        with starting:
            direct = self.node.address if self.runtime == RUST else self.node.url
            url = via.url if via else direct
            flags = ("--kill-grace", "500ms", "--concurrency", "3", *flags)
            worker = self.project.worker(self.runtime, self.name, url, *flags, module=module, env=env)
            self.stack.callback(worker.process.close)
            worker.wait_until(self.node, "ready")
        return worker

    def worker_with_two_processes(self, *flags: str) -> Worker:
        """Starts a worker that runs one task in each process."""
        if self.runtime == PROCESS_POOL:
            return self.worker("--concurrency", "2", *flags)
        return self.worker("--processes", "2", "--concurrency", "1", *flags)

    def ready_workers(self) -> int:
        kinds = self.node.get("/v1/workers")["kinds"]
        return sum(kind["workers"] for kind in kinds if kind["kind"] == f"{self.app}.work")

    def proxy(self, drop: Callable[[bytes], bool] = lambda _: False) -> Proxy:
        proxy = RpcProxy(self.node.rpc_port, drop) if self.runtime == RUST else Proxy(self.node.port, drop)
        return self.stack.enter_context(contextlib.closing(proxy))

    def is_killed(self, execution: Execution) -> bool:
        """Returns true if a handler's process has exited, or if a Rust worker has dropped the handler."""
        if self.runtime == RUST and self.project.started(execution.task).last_event == "stop":
            return True
        return not is_running(execution.pid)

    def returned(self, task: str) -> list[int]:
        """Waits for a result of the form `[number, attempt]`, and returns `[number, call of the handler]`."""
        number, attempt = self.own.result(task)
        attempts = [execution.attempt for execution in self.project.records.executions(task)]
        return [number, attempts.index(attempt) + 1]

    def time_out(self, handler: str, *args: object, option: str = "timeout") -> str:
        """Returns a task that has timed out after its handler's first record."""
        for limit in LIMITS:
            task = self.own.submit(handler, *args, **{option: limit})
            assert failure(self.own, task).state == "timed_out"
            if self.project.records.executions(task):
                return task
        pytest.fail(f"{handler} did not start within {limit}")

    def reported_failures(self, task: str) -> list[Any]:
        """Returns the argument of each call of a `doomed` task's failure callback."""
        return [json.loads(line) for line in read_journal(self.project.directory / f"failure-{task}")]

    def reported_failure(self, task: str) -> Any:
        (reported,) = poll(f"the failure callback of {task}", lambda: self.reported_failures(task))
        return reported

    def assert_no_overlap(self, task: str, executions: int) -> None:
        found = self.project.records.executions(task)
        assert len(found) == executions
        assert overlaps(found) == []


Case = Callable[[Site], None]
# Each case, once for each runtime that it applies to.
CASES: list[tuple[Case, str]] = []


def rust_case(function: Case) -> Case:
    """Registers a case for the Rust worker, unless it is exempt."""
    if function.__name__ not in NOT_FOR_RUST:
        CASES.append((function, RUST))
    return function


def sdk_case(function: Case) -> Case:
    """Registers a case for each SDK."""
    CASES.extend((function, sdk) for sdk in SDKS)
    return function


def case(function: Case) -> Case:
    """Registers a case for each SDK, and for Rust."""
    return rust_case(sdk_case(function))


def worker_case(function: Case) -> Case:
    """Registers a case for each SDK, for Python's process pool, and for Rust."""
    CASES.extend((function, runtime) for runtime in RUNTIMES)
    return rust_case(function)


def failure(client: Client, task: str) -> ClientError:
    with pytest.raises(ClientError) as raised:
        client.result(task)
    assert raised.value.name == "TaskFailed"
    return raised.value
