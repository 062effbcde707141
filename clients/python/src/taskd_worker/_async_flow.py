"""The interface between an async workflow function and its history."""

from __future__ import annotations

import functools
import sys
import zlib
from collections.abc import Callable, Coroutine, Generator, Iterable
from typing import Any, Generic, TypeVar, cast, overload

from ._flow import BaseFlow, Encode, Flow, Pending, Time
from ._graph import Step
from ._replay.async_replay import AsyncReplay
from ._replay.blocks import is_result_unused

R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)
Method = TypeVar("Method", bound=Callable[..., Any])


def _awaited(method: Method) -> Method:
    """Rejects the plain forms of a forgotten `await`, which would skip a step or an approval."""

    @functools.wraps(method)
    def call(self: AsyncFlow | AsyncPending[Any], /, *args: Any, **kwargs: Any) -> Any:
        if is_result_unused(sys._getframe(1)):
            self._replay.abort(RuntimeError(f"{method.__name__}() has no effect without `await`"))
        return method(self, *args, **kwargs)

    return cast(Method, call)


class AsyncPending(Generic[R_co]):
    """A `Pending` of an async workflow. Awaiting it is the same as awaiting `result()`."""

    def __init__(self, replay: AsyncReplay, pending: Pending[R_co]) -> None:
        self.name = pending.name
        """The name of the step."""
        self._replay = replay
        self._pending = pending

    def __repr__(self) -> str:
        return f"<AsyncPending {self.name}>"

    def __hash__(self) -> int:
        # `asyncio.as_completed` iterates over a set, whose order must be the same in every replay.
        return zlib.crc32(self.name.encode())

    def __await__(self) -> Generator[Any, None, R_co]:
        return self.result().__await__()

    @_awaited
    async def result(self) -> R_co:
        """Waits for the step and returns its result. Raises `TaskFailed` or `SignalTimeout`."""
        await self._replay.until_all([self.name])
        return self._pending.result()


class AsyncFlow(BaseFlow):
    """The first argument of an async workflow function. It is a `Flow` whose waits are coroutines."""

    _replay: AsyncReplay

    def __init__(self, replay: AsyncReplay, encode: Encode) -> None:
        super().__init__(replay, encode)
        self._flow = Flow(replay, encode)

    @_awaited
    async def run(self, name: str, step: Step[R]) -> R:
        """Runs a task or a workflow as a step, and returns its result. Raises `TaskFailed`."""
        return await self.start(name, step).result()

    def start(self, name: str, step: Step[R]) -> AsyncPending[R]:
        """Starts a task or a workflow as a step without waiting for it."""
        return AsyncPending(self._replay, self._flow.start(name, step))

    @_awaited
    async def sleep(self, name: str, duration: Time) -> None:
        """Waits for a duration or until an aware `datetime`, without occupying a worker."""
        await self.start_sleep(name, duration).result()

    def start_sleep(self, name: str, duration: Time) -> AsyncPending[None]:
        """Starts a sleep without waiting for it."""
        return AsyncPending(self._replay, self._flow.start_sleep(name, duration))

    @_awaited
    async def signal(self, name: str, *, timeout: Time | None = None) -> Any:
        """Waits for a signal, which may already have arrived, and returns its value.

        Raises `SignalTimeout`, or `TaskFailed` if the sender rejects it.
        """
        return await self.start_signal(name, timeout=timeout).result()

    def start_signal(self, name: str, *, timeout: Time | None = None) -> AsyncPending[Any]:
        """Starts the wait for a signal without blocking the workflow."""
        return AsyncPending(self._replay, self._flow.start_signal(name, timeout=timeout))

    @_awaited
    async def receive(self, name: str, topic: str, *, timeout: Time | None = None) -> Any:
        """Waits for the oldest unread message of a topic, and returns its value. Raises `MessageTimeout`."""
        return await AsyncPending(self._replay, self._flow._start_receive(name, topic, timeout)).result()

    def start_receive(self, name: str, topic: str) -> AsyncPending[Any]:
        """Returns a wait for a message. It takes a message only while the workflow waits for it."""
        return AsyncPending(self._replay, self._flow.start_receive(name, topic))

    @_awaited
    async def all(self, steps: Iterable[AsyncPending[R]]) -> list[R]:
        """Waits until all steps have finished, and returns their results in order.

        Raises the error of the first step in the list that did not succeed.
        """
        members = self._members(steps, AsyncPending)
        await self._replay.until_all([member.name for member in members])
        return self._flow.all(member._pending for member in members)

    @_awaited
    async def first(self, steps: Iterable[AsyncPending[R]]) -> AsyncPending[R]:
        """Returns the step that finishes first, even if it fails. The others run until the workflow ends."""
        members = self._race(steps, AsyncPending)
        return members[await self._replay.until_first(list(members))]

    @overload
    async def value(self, name: str, function: Callable[[], Coroutine[Any, Any, R]]) -> R: ...
    @overload
    async def value(self, name: str, function: Callable[[], R]) -> R: ...
    async def value(self, name: str, function: Callable[[], Any]) -> Any:
        """Calls a function once, and records its JSON result of up to 4 KiB for all replays.

        An async function runs on a new event loop. The other branches of the workflow wait meanwhile.
        """
        return self._flow.value(name, function)
