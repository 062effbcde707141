"""Runs operations against a cluster or its replacement in test mode.

An operation is a generator that yields requests and receives their responses. The blocking and the async API
therefore share their logic.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Generator
from contextvars import ContextVar
from typing import Any, NamedTuple, NoReturn, Protocol, TypeVar

from .._encoding.references import Reference
from .._errors import RequestError
from .reader import PATH, Event, Reader, request_body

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
    is_abandoned: Callable[[], bool] | None = None
    """Is called regularly while a blocking request waits. A true result raises `Abandoned`."""
    on_retry: Callable[[str], None] | None = None
    """Receives the cause before a blocking request is repeated."""
    task_id: str | None = None
    """The ID in the path of a submission that may share its first try with concurrent ones."""


class Abandoned(Exception):
    """The response to a request is no longer needed."""


class Upload(NamedTuple):
    """Stores a large payload. The response is the text that replaces it."""

    text: str
    kind: str


class Download(NamedTuple):
    """Reads a large value. The response is its text."""

    reference: Reference
    deadline: float | None = None
    """The end of retries according to `time.monotonic`. It replaces the request timeout."""


Transfer = Upload | Download

Operation = Generator[Request | Transfer, Any, T]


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

    def transfer(self, transfer: Transfer) -> str:
        """Raises `RequestError`. Test mode has no references, because it retains whole values."""
        return transfer.text if isinstance(transfer, Upload) else transfer.reference.text

    async def atransfer(self, transfer: Transfer) -> str:
        """The async variant of `transfer`."""
        return self.transfer(transfer)

    def read(self, reader: Reader) -> list[Event]:
        """Waits for events of a stream. Raises `RequestError`, and can return early without an event."""
        for page in self.request(_read_request(reader))["pages"]:
            reader.accept(page)
        return reader.take()

    async def aread(self, reader: Reader) -> list[Event]:
        """The async variant of `read`."""
        for page in (await self.arequest(_read_request(reader)))["pages"]:
            reader.accept(page)
        return reader.take()

    def run(self, operation: Operation[T]) -> T:
        reject_in_workflow()
        return drive(operation, self._perform_step)

    async def arun(self, operation: Operation[T]) -> T:
        reject_in_workflow()
        return await adrive(operation, self._aperform_step)

    def _perform_step(self, step: Request | Transfer) -> object:
        return self.request(step) if isinstance(step, Request) else self.transfer(step)

    def _aperform_step(self, step: Request | Transfer) -> Awaitable[object]:
        return self.arequest(step) if isinstance(step, Request) else self.atransfer(step)


def _read_request(reader: Reader) -> Request:
    wait = min(reader.remaining(), 1)
    return Request("POST", PATH, request_body([reader], wait), wait)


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
