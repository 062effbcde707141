"""Runs operations against a cluster or its replacement in test mode.

An operation is a generator that yields requests and receives their responses. The blocking and the async API
therefore share their logic.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Generator
from contextvars import ContextVar
from typing import Any, NamedTuple, NoReturn, Protocol, TypeVar

from .._errors import RequestError

S = TypeVar("S")
T = TypeVar("T")


class Request(NamedTuple):
    """A request that is safe to repeat."""

    method: str
    path: str
    body: bytes = b""
    wait: float = 0
    """The time for which the node may hold the request, in seconds."""
    deadline: float | None = None
    """The end of retries according to `time.monotonic`. It replaces the request timeout."""
    incomplete: Callable[[dict[str, Any]], bool] | None = None
    """Returns true for a successful response that is worth a retry. The last one is returned anyway."""
    once: bool = False
    """Disables retries, so that a rejection proves that the request had no effect."""
    idempotency_key: str | None = None
    timeout: float | None = None
    """Replaces the request timeout. Among several nodes, the first try gets at most half of it."""
    once_per_node: bool = False


Operation = Generator[Request, dict[str, Any], T]


class RunningReplay(Protocol):
    def abort(self, error: Exception) -> NoReturn: ...
    def check_direct_call(self, kind: str) -> None: ...
    def make_step(self, outline: Any, encode: Callable[[], Any]) -> Any: ...


# Set while a workflow function runs.
replaying: ContextVar[RunningReplay | None] = ContextVar("taskd_worker.replaying", default=None)


def reject_in_workflow() -> None:
    """Rejects an action that every replay of a workflow function would repeat."""
    if replay := replaying.get():
        replay.abort(
            RuntimeError(
                "a workflow function cannot submit tasks or use handles, because it is replayed: "
                "use flow.run(name, task.step(...)), or move the call into a step or flow.value()"
            )
        )


class Transport(ABC):
    @abstractmethod
    def request(self, request: Request) -> dict[str, Any]:
        """Returns the body of the response, or raises `RequestError`."""

    @abstractmethod
    async def arequest(self, request: Request) -> dict[str, Any]:
        """Returns the body of the response, or raises `RequestError`."""

    def defer(self, request: Request) -> dict[str, Any]:
        """Like `request`, but test mode does not run a submitted task yet."""
        return self.request(request)

    def run(self, operation: Operation[T]) -> T:
        reject_in_workflow()
        return drive(operation, self.request)

    async def arun(self, operation: Operation[T]) -> T:
        reject_in_workflow()
        return await adrive(operation, self.arequest)


def drive(steps: Generator[S, Any, T], perform: Callable[[S], object]) -> T:
    """Performs each step of a generator, and resumes the generator with the result or the `RequestError`."""
    try:
        step = next(steps)
        while True:
            try:
                response = perform(step)
            except RequestError as error:
                step = steps.throw(error)
            else:
                step = steps.send(response)
    except StopIteration as stop:
        result: T = stop.value
        return result


async def adrive(steps: Generator[S, Any, T], perform: Callable[[S], Awaitable[object]]) -> T:
    """The async variant of `drive`."""
    try:
        step = next(steps)
        while True:
            try:
                response = await perform(step)
            except RequestError as error:
                step = steps.throw(error)
            else:
                step = steps.send(response)
    except StopIteration as stop:
        result: T = stop.value
        return result
