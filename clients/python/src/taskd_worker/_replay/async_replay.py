"""Runs an async workflow function against its history. A wait parks it until a later decision."""

from __future__ import annotations

import asyncio
import inspect
import json
import sys
import threading
import zlib
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, NoReturn, TypeVar

from .._client.transport import replaying
from .._edition import Defaults
from .._encoding import json as _json
from .._errors import Fail, TaskdError
from . import log as _replay_log
from .frames import is_workflow_code, place, place_of
from .history import History
from .loop import Loop, Task, switched_to
from .replay import NON_TASK_KINDS, Replay, race_record
from .restart import Restart
from .scheduler import Scheduler
from .timers import Timers

T = TypeVar("T")

# The time after which a discarded function runs no further `finally` block.
_DISCARD_SECONDS = 1.0

_STUCK = (
    "the workflow function waits for something other than its flow, such as a thread, a socket or an event "
    "that nothing sets: move that into a step"
)


class AsyncReplay(Replay):
    """A single call of an async workflow function, which can span several decisions."""

    def __init__(
        self, kind: str, history: History, version: int, defaults: Defaults, *, may_defer: bool = True
    ) -> None:
        defaults = defaults._replace(strict_restart=True, strict_threads=True)
        super().__init__(kind, history, version, defaults, may_defer=may_defer)
        self._loop = Loop(self, zlib.crc32(history.id.encode()))
        self._scheduler = Scheduler(history, self._loop)
        self._main: Task | None = None
        self._result: object = None
        self._error: BaseException | None = None
        self._is_ending = False
        self._replayed_count = len(history.order)
        # The members of the races that are waiting.
        self._races: list[Sequence[str]] = []
        self._timers = Timers(self, self._loop, self._scheduler)
        # The tasks that do nothing but return a message, by the name of its step.
        self._receivers: dict[str, Task] = {}

    def decide(self) -> dict[str, Any]:
        """Starts the function, or continues it after `resume`."""
        try:
            return super().decide()
        finally:
            self._thread = None

    def resume(self, state: Mapping[str, Any]) -> bool:
        """Extends the history, which must precede `state`. Returns false if the function must be replayed."""
        history = self.history
        # The winner of such a race depends on an event that another branch can take.
        has_blocked_race = any(name in history.finished for names in self._races for name in names)
        added = history.extend(state)
        # Without replays, a function that is not deterministic would fail only after the next deployment.
        has_doubled = len(history.order) >= 2 * max(self._replayed_count, 1)
        if has_blocked_race or has_doubled or history.version != self.version:
            return False
        if self._loop.is_abandoned or not self.decision.is_recorded(self._claimed):
            return False
        self.decision.begin()
        self.audit.begin(name for name in added if name not in self._claimed and not history.is_forced)
        self._is_final = self._fault is not None
        return True

    def discard(self) -> None:
        """Unwinds the function with a closed flow and without logs."""
        self._is_final, self._thread = True, threading.get_ident()
        token, tracer = replaying.set(self), sys.gettrace()
        try:
            with _replay_log.once(lambda: True):
                self._loop.abandon(_DISCARD_SECONDS)
        finally:
            replaying.reset(token)
            self._restore_tracer(tracer)
            self._main = self._result = self._error = None
            self._receivers.clear()
            super().discard()

    async def until_all(self, names: Collection[str]) -> None:
        """Returns when the steps have finished."""
        self._check_open()
        if missing := self._scheduler.undelivered(names):
            with self._cancellable(names):
                await self._scheduler.wait("all", missing, lambda: not missing)

    async def until_first(self, names: Sequence[str]) -> str:
        """Returns the winner of a race."""
        self._check_open()
        winner, awaited, record = None, self._scheduler.undelivered(names), race_record(names)

        def is_over() -> bool:
            nonlocal winner
            if winner is None and (len(awaited) < len(names) or record in self.decision.values):
                with self:
                    winner = self.winner_of(names)
            # A retry can repeat the recorded winner. No loser may take a message meanwhile.
            for loser in [name for name in awaited if winner not in (None, name)]:
                del awaited[loser]
            return winner is not None and self._scheduler.is_delivered(winner)

        self._races.append(names)
        try:
            await self._scheduler.wait("any", awaited, is_over)
        finally:
            self._races.remove(names)
        assert winner is not None
        await self._until_unblocked(record)
        self.wait_for_all([winner])
        return winner

    async def _until_unblocked(self, record: str) -> None:
        """Delays the end of a race that was still open when an earlier decision delivered its winner."""
        history, values, name = self.history, self.decision.values, f"{record}:after"
        was_open = history.is_repeating and record not in history.values and name not in values
        if was_open and (unseen := [step for step in history.order if not history.was_seen(step)]):
            with self:
                self.decision.record_internal(name, _json.dumps(unseen[0]))
        if name in values and (step := json.loads(values[name])) in history.finished:
            await self.until_all([step])

    def claim(self, name: str, kind: str) -> bool:
        self._timers.note_name(name)
        return super().claim(name, kind)

    def result(self, name: str) -> Any:
        result = super().result(name)
        if name in self.topics:
            self._note_receiver(name)
        return result

    def drop(self, name: str) -> None:
        super().drop(name)
        self._receivers.pop(name, None)
        if name in self.history.kinds and name not in self._claimed:
            self._timers.note_name(name)

    def outside(self, function: Callable[[], T]) -> T:
        def call() -> Any:
            with switched_to(None):
                result = function()
                return asyncio.run(_awaited(result)) if inspect.isawaitable(result) else result

        value: T = super().outside(call)
        return value

    def restart(self, payload: str) -> NoReturn:
        if asyncio.current_task(self._loop) is not self._main:
            self.abort(RuntimeError("call flow.restart() in the workflow function, not in one of its tasks"))
        # The hook that hides the exception from context managers cannot span a wait.
        self._restart = self._restart or Restart(payload, place(), is_hidden=False)
        super().restart(payload)

    def _is_restart_exposed(self) -> bool:
        is_branch = self._loop.is_running() and asyncio.current_task(self._loop) is not self._main
        return not is_branch and super()._is_restart_exposed()

    def _run(self) -> object:
        """Runs the loop until the function has ended, or needs an outcome that the history lacks."""
        loop = self._loop
        with loop.running():
            self._main = self._main or loop.create_task(self._call_function())
            while True:
                loop.run_callbacks(lambda: self._is_final)
                if self._is_final:
                    return None
                if self._main.done() and not self._is_ending:
                    self._cancel_branches()
                elif self._main.done() and not loop.tasks:
                    break
                elif self._timers.start():
                    continue
                elif name := self._scheduler.deliver():
                    self._timers.note_delivery(name)
                elif self._park():
                    return None
                else:
                    break
        if self._error:
            raise self._error
        return self._result

    async def _call_function(self) -> None:
        try:
            self._result = await self._function()
        except KeyboardInterrupt:
            raise
        except BaseException as error:  # noqa: BLE001 - `_run` raises it
            self._error = self._ungrouped(error)

    def _ungrouped(self, error: BaseException) -> BaseException:
        """Returns the error that ends the workflow, if the group of a `TaskGroup` contains no bug."""
        members = list(_leaves(error))
        failures = [member for member in members if member is not self._restart]
        if all(isinstance(member, Fail | TaskdError) for member in failures):
            return (failures or members)[0]
        return error

    def _cancel_branches(self) -> None:
        """Cancels the tasks that outlive the function, as `asyncio.run` does. Their started steps finish."""
        self._is_ending = True
        if self._error and not isinstance(self._error, Fail | TaskdError | Restart):
            raise self._error
        awaited = [name for wait in self._scheduler.open_waits() for name in wait.names]
        names = [name for name in awaited if self._claimed[name] not in NON_TASK_KINDS]
        if names and not isinstance(self._error, Fail | TaskdError):
            self.audit.report_abandoned(names)
        for task in self._loop.tasks:
            task.cancel()

    def _park(self) -> bool:
        """Sets the wait of the decision. Returns false if there is none, because the function has ended."""
        assert self._main is not None
        if waits := self._scheduler.open_waits():
            mode = waits[0].mode if len(waits) == 1 else "any"
            self._set_wait(mode, [name for wait in waits for name in wait.names])
            for error in self._unretrieved_errors():
                self.audit.report_unretrieved(error)
        elif not self._main.done():
            stuck = RuntimeError(_STUCK).with_traceback(place_of(self._main.get_coro()))
            raise next(iter(self._unretrieved_errors()), stuck)
        return bool(waits)

    def _conclude(self, encode_result: Callable[[], str | None]) -> None:
        for error in self._unretrieved_errors():
            if not isinstance(error, TaskdError):
                raise error
            self.audit.report_unretrieved(error)
        for name, task in self._receivers.items():
            if not task.is_read:
                self.audit.report_unread(name)
        super()._conclude(encode_result)

    def _unretrieved_errors(self) -> list[Exception]:
        """Returns the errors of the tasks that nothing has awaited."""
        self._loop.failed = [task for task in self._loop.failed if task.unretrieved_error()]
        return [error for task in self._loop.failed if (error := task.unretrieved_error())]

    def _note_receiver(self, name: str) -> None:
        task = asyncio.current_task(self._loop)
        frame = getattr(task and task.get_coro(), "cr_frame", None)
        if isinstance(task, Task) and task is not self._main and frame and not is_workflow_code(frame):
            self._receivers[name] = task
        else:
            self._receivers.pop(name, None)

    @contextmanager
    def _cancellable(self, names: Collection[str]) -> Iterator[None]:
        """Treats the steps of a cancelled wait like the losers of a race."""
        try:
            yield
        except asyncio.CancelledError:
            if not self._is_ending:
                self.required.difference_update(names)
            # A `TaskGroup` cancels its other tasks after a failure. A retry must repeat their failures too.
            if self._recent_failures:
                self.interrupted.update(names)
            raise


async def _awaited(awaitable: Awaitable[T]) -> T:
    return await awaitable


def _leaves(error: BaseException) -> Iterator[BaseException]:
    # On Python 3.10, libraries use a backport of the class.
    if any(kind.__name__ == "BaseExceptionGroup" for kind in type(error).__mro__):
        for member in getattr(error, "exceptions"):  # noqa: B009
            yield from _leaves(member)
    else:
        yield error
