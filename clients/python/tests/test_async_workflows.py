"""Async workflows in test mode, which replays them at every wait."""

import asyncio
import contextlib
import itertools
import sys
import threading
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any

import anyio
import pytest
from decisions import Leader, requested
from taskd_worker import App, AsyncFlow, Fail, Handle, TaskFailed, Testing

app = App("agents", edition="0.7")
calls: list[Any] = []
numbers = itertools.count()

needs_task_groups = pytest.mark.skipif(sys.version_info < (3, 11), reason="requires Python 3.11")


@app.task
def act(value: Any = None) -> Any:
    calls.append(value)
    if value == "fail":
        raise ValueError("the service is down")
    return value


def submit(function: Callable[..., Any], *args: object) -> Handle[Any]:
    return app.workflow(name=f"flow{next(numbers)}")(function).submit(*args)


def leader_of(function: Callable[..., Any]) -> Leader:
    return Leader(app.workflow(name=f"flow{next(numbers)}")(function))


def test_every_wait_of_the_flow(tasks: Testing) -> None:
    async def fetch() -> str:
        await asyncio.sleep(0.001)
        return await asyncio.to_thread(lambda: "fetched")

    async def function(flow: AsyncFlow) -> list[Any]:
        start = flow.now()
        flow.cleanup("undo", act.step("undo"))
        await flow.sleep("pause", "1h")
        pending = flow.start("b", act.step("b"))
        winner = await flow.first([flow.start_sleep("limit", "1d"), flow.start_signal("go")])
        return [
            await flow.run("a", act.step("a")),
            [await pending, await pending.result()],
            await flow.all(flow.start(name, act.step(name)) for name in "cd"),
            [winner.name, await winner],
            await flow.receive("mail", "inbox"),
            [await flow.value("plain", lambda: 1), await flow.value("async", fetch)],
            (flow.now() - start).total_seconds(),
        ]

    handle = submit(function)
    handle.signal("go", 7)
    handle.send("inbox", "hello")
    assert handle.result() == ["a", ["b", "b"], ["c", "d"], ["go", 7], "hello", [1, "fetched"], 3600]
    assert sorted(calls) == ["a", "b", "c", "d", "undo"]


def test_test_mode_works_inside_an_event_loop() -> None:
    async def function(flow: AsyncFlow) -> list[int]:
        return await asyncio.gather(*(flow.run(f"n{n}", act.step(n)) for n in range(3)))

    async def main() -> Any:
        task = asyncio.current_task()
        async with app.testing():
            result = await (await app.workflow(name="inside")(function).asubmit()).aresult()
        return result, asyncio.current_task() is task

    assert asyncio.run(main()) == ([0, 1, 2], True)


def test_branches_run_their_steps_side_by_side() -> None:
    async def function(flow: AsyncFlow) -> None:
        async def branch(name: str) -> None:
            await flow.run(f"{name}1", act.step())
            await flow.run(f"{name}2", act.step())

        await asyncio.gather(branch("a"), branch("b"))

    leader = leader_of(function)
    assert requested(leader.decide()) == ["a1", "b1"]
    leader.finish("b1")
    decision = leader.decide()
    assert (requested(decision), decision["wait"]) == (["b2"], {"any": ["a1", "b2"]})


def test_timers_are_durable_sleeps(tasks: Testing) -> None:
    async def function(flow: AsyncFlow) -> list[Any]:
        start, clock = flow.now(), asyncio.get_running_loop().time
        await asyncio.sleep(0)
        await asyncio.sleep(3600)
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(flow.signal("never"), 60)
        with anyio.move_on_after(40):
            await anyio.sleep_forever()
        result = await asyncio.wait_for(flow.run("quick", act.step("done")), 86400)
        return [result, clock(), flow.now() - start == timedelta(seconds=3700)]

    assert submit(function).result() == ["done", 3700, True]


@pytest.mark.parametrize("order", ["ab", "ba"])
def test_the_names_of_timers_do_not_depend_on_other_branches(order: str) -> None:
    async def function(flow: AsyncFlow) -> None:
        async def branch(name: str) -> None:
            await flow.run(name, act.step())
            await asyncio.sleep(1)
            await asyncio.sleep(1)

        await asyncio.gather(branch("a"), branch("b"))

    leader = leader_of(function)
    leader.decide()
    for names in (order, [f"taskd:timer:0:{name}" for name in order]):
        for name in names:
            leader.finish(name)
        decision = leader.decide()
    assert requested(decision) == [f"taskd:timer:1:{name}" for name in order]


def test_the_step_of_a_cancelled_wait_is_not_awaited() -> None:
    async def function(flow: AsyncFlow) -> str:
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(flow.run("slow", act.step()), 60)
        return "gave up"

    leader = leader_of(function)
    leader.decide()
    leader.finish("taskd:timer:0:slow")
    assert leader.decide()["outcome"] == {"result": '"gave up"'}


def test_a_cancelled_receive_takes_no_message(tasks: Testing) -> None:
    async def function(flow: AsyncFlow) -> Any:
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(flow.receive("early", "inbox"), 60)
        await flow.sleep("pause", "1h")
        return await flow.receive("late", "inbox")

    handle = submit(function)
    tasks.run(advance="10m")
    handle.send("inbox", "hello")
    assert handle.result() == "hello"


@pytest.mark.parametrize("drops", [False, True])
def test_a_message_that_a_forgotten_task_has_taken_is_reported(tasks: Testing, drops: bool) -> None:
    async def function(flow: AsyncFlow) -> None:
        waits = [flow.receive("mail", "inbox"), flow.sleep("limit", "1m")]
        await asyncio.wait(list(map(asyncio.create_task, waits)), return_when=asyncio.FIRST_COMPLETED)
        await flow.sleep("pause", "1h")
        if drops:
            flow.drop("mail")

    handle = submit(function)
    tasks.run(advance="10m")
    handle.send("inbox", "hello")
    with contextlib.nullcontext() if drops else pytest.raises(RuntimeError, match="nothing has read"):
        handle.result()


def test_tasks_that_outlive_the_function_are_cancelled(tasks: Testing, caplog: Any) -> None:
    async def function(flow: AsyncFlow) -> int:
        async def background() -> None:
            try:
                await flow.run("started", act.step("started"))
                await flow.run("skipped", act.step("skipped"))
            finally:
                await flow.run("release", act.step("release"))

        return len([asyncio.create_task(background()), asyncio.create_task(flow.signal("never"))])

    assert submit(function).result() == 2
    assert calls == ["started", "release"]
    assert "steps 'started' do not continue" in caplog.text


@needs_task_groups
def test_the_failed_step_of_a_task_group_fails_the_workflow(tasks: Testing) -> None:
    async def function(flow: AsyncFlow) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(flow.signal("never"))
            group.create_task(flow.run("charge", act.step("fail")))

    with pytest.raises(TaskFailed, match="step charge failed: the service is down"):
        submit(function).result()


def test_a_bug_in_a_task_group_suspends_the_workflow(tasks: Testing) -> None:
    async def broken(error: Exception) -> None:
        raise error

    async def function(flow: AsyncFlow) -> None:
        async with anyio.create_task_group() as group:
            group.start_soon(broken, Fail("expected"))
            group.start_soon(broken, KeyError("a bug"))

    with pytest.raises(RuntimeError, match="is suspended"):
        submit(function).result()


def test_a_restart_runs_finally_blocks(tasks: Testing) -> None:
    async def function(flow: AsyncFlow, number: int) -> int:
        try:
            async with asyncio.Lock():
                await flow.run("work", act.step(number))
            if number < 2:
                flow.restart(number + 1)
        finally:
            await flow.run("release", act.step("release"))
        return number

    assert submit(function, 0).result() == 2
    assert calls == [0, "release", 1, "release", 2, "release"]


def test_a_context_manager_cannot_mistake_a_restart_for_a_failure(tasks: Testing) -> None:
    @contextlib.asynccontextmanager
    async def saga(flow: AsyncFlow) -> AsyncIterator[None]:
        try:
            yield
        except BaseException:
            await flow.run("refund", act.step("refund"))
            raise

    async def function(flow: AsyncFlow) -> None:
        async with saga(flow):
            flow.restart()

    with pytest.raises(RuntimeError, match=r"call flow\.restart\(\) after the block"):
        submit(function).result()
    assert calls == []


def test_a_restart_can_leave_a_task_group(tasks: Testing) -> None:
    async def function(flow: AsyncFlow, is_last: bool) -> str:
        async with anyio.create_task_group() as group:
            if not is_last:
                group.start_soon(flow.signal, "never")
                await flow.sleep("pause", "1m")
                flow.restart(True)
        return "restarted"

    assert submit(function, False).result() == "restarted"


def in_pool(flow: AsyncFlow) -> Any:
    with ThreadPoolExecutor(1) as pool:
        return asyncio.wrap_future(pool.submit(calls.append, "effect"))


async def restart(flow: AsyncFlow) -> None:
    flow.restart()


@pytest.mark.parametrize(
    ("action", "message"),
    [
        (lambda flow: asyncio.to_thread(calls.append, "effect"), "cannot use threads"),
        (lambda flow: anyio.to_thread.run_sync(calls.append, "effect"), "cannot use threads"),
        (in_pool, "cannot use threads"),
        (lambda flow: asyncio.open_connection("127.0.0.1", 9), "cannot use sockets"),
        (lambda flow: anyio.connect_tcp("127.0.0.1", 9), "cannot use sockets"),
        (lambda flow: asyncio.create_subprocess_exec("true"), "cannot use subprocesses"),
        (lambda flow: act.asubmit(), "cannot submit tasks"),
        (lambda flow: asyncio.create_task(restart(flow)), "not in one of its tasks"),
    ],
)
def test_an_effect_suspends_the_workflow_even_if_it_is_caught(action: Any, message: str) -> None:
    async def function(flow: AsyncFlow) -> None:
        flow.start_signal("approval")
        with contextlib.suppress(BaseException):
            await action(flow)

    calls.clear()
    threads = threading.active_count()
    end = leader_of(function).attempt()
    assert message in end["error"]["message"]
    assert (end["permanent"], calls) == (False, [])
    assert threading.active_count() <= threads


def test_a_wait_that_nothing_ends_is_reported_with_its_position() -> None:
    async def function(flow: AsyncFlow) -> None:
        await asyncio.Event().wait()

    error = leader_of(function).attempt()["error"]
    assert "waits for something other than its flow" in error["message"]
    assert "await asyncio.Event().wait()" in error["traceback"]


def test_a_recorded_history_of_a_synchronous_function_replays(tasks: Testing) -> None:
    def before(flow: Any) -> Any:
        winner = flow.first([flow.start_sleep("limit", "1d"), flow.start("a", act.step())])
        return winner.name, flow.signal("go")

    async def after(flow: AsyncFlow) -> Any:
        winner = await flow.first([flow.start_sleep("limit", "1d"), flow.start("a", act.step())])
        return winner.name, await flow.signal("go")

    old, new = leader_of(before), leader_of(after)
    old.decide()
    old.finish("a")
    old.decide()
    old.finish("go", 1)
    assert new.propose(state=old.state()) == old.propose()


def test_a_timer_advances_the_time_of_the_flow(tasks: Testing) -> None:
    async def function(flow: AsyncFlow) -> float:
        start = flow.now()
        await asyncio.sleep(60)
        return (flow.now() - start).total_seconds()

    assert submit(function).result() == 60


@pytest.mark.parametrize("change", ["drop", "unknown drop", "new step", "no timeout"])
def test_a_deployment_never_revives_an_expired_wait(change: str) -> None:
    async def function(flow: AsyncFlow, change: str = "") -> str:
        if change == "drop":
            flow.drop("old")
        else:
            await flow.run("old", act.step())
        await asyncio.sleep(60)
        if change == "unknown drop":
            flow.drop("unknown")
        if change == "new step":
            flow.start("new", act.step())
        try:
            await asyncio.wait_for(flow.signal("approval"), None if change == "no timeout" else 60)
        except asyncio.TimeoutError:
            return "expired"
        return "approved"

    leader = leader_of(function)
    for name in ("old", "taskd:timer:0:old", "taskd:timer:0:approval"):
        assert name in requested(leader.decide())
        leader.finish(name)
    leader.finish("approval")
    leader.payload = f'{{"args":["{change}"]}}'
    end = leader.attempt()
    if "drop" in change:
        assert end["decision"]["outcome"] == {"result": '"expired"'}
    else:
        assert "has not reached the recorded step 'taskd:timer:0:approval'" in end["error"]["message"]


async def skips(flow: AsyncFlow) -> None:
    flow.run("charge", act.step())


async def approves(flow: AsyncFlow) -> None:
    if flow.signal("approval", timeout="1d"):
        await flow.run("refund", act.step())


async def rejects(flow: AsyncFlow) -> bool:
    return not flow.start_signal("approval").result()


@pytest.mark.parametrize("function", [skips, approves, rejects])
def test_a_forgotten_await_suspends_the_workflow(function: Any) -> None:
    assert "has no effect without `await`" in leader_of(function).attempt()["error"]["message"]


@needs_task_groups
def test_a_retry_would_repeat_all_failures_of_a_task_group() -> None:
    async def function(flow: AsyncFlow) -> None:
        async with asyncio.TaskGroup() as group:
            for name in "abc":
                group.create_task(flow.run(name, act.step()))

    leader = leader_of(function)
    for name in requested(leader.decide()):
        leader.finish(name, fails=True)
    assert leader.decide()["outcome"]["unhandled"] == ["a", "b", "c"]


@pytest.mark.parametrize("is_stuck", [False, True])
def test_the_bug_of_an_unawaited_task_suspends_the_workflow(tasks: Testing, is_stuck: bool) -> None:
    async def broken() -> None:
        raise KeyError("the bug")

    async def function(flow: AsyncFlow) -> None:
        calls.append(asyncio.create_task(broken()))
        await (asyncio.Event().wait() if is_stuck else flow.sleep("pause", "1m"))

    with pytest.raises(RuntimeError, match=r"is suspended.*the bug"):
        submit(function).result()


def test_as_completed_takes_flow_calls_and_tasks(tasks: Testing) -> None:
    async def function(flow: AsyncFlow, has_coroutine: bool) -> list[Any]:
        async def branch() -> str:
            await flow.sleep("short", "1m")
            return "branch"

        members = [flow.signal("go"), branch() if has_coroutine else asyncio.create_task(branch())]
        try:
            return [await each for each in asyncio.as_completed([*members, flow.start_sleep("long", "1d")])]
        finally:
            for member in filter(asyncio.iscoroutine, members):
                member.close()

    handle = submit(function, False)
    handle.signal("go", "signal")
    assert handle.result() == ["signal", "branch", None]
    with pytest.raises(RuntimeError, match="pass it tasks"):
        submit(function, True).result()


def test_polling_suspends_the_workflow(monkeypatch: pytest.MonkeyPatch) -> None:
    async def function(flow: AsyncFlow) -> None:
        task = asyncio.create_task(flow.signal("go"))
        while not task.done():
            await asyncio.sleep(0)

    monkeypatch.setattr("taskd_worker._replay.loop._CALLBACKS_MAX", 1000)
    assert "never waits" in leader_of(function).attempt()["error"]["message"]


def test_a_race_that_another_branch_unblocks_ends_after_the_recorded_steps() -> None:
    async def function(flow: AsyncFlow) -> None:
        names = iter(["first", "second"])

        async def race() -> None:
            await flow.first([flow.start("a", act.step()), flow.start_receive("loser", "inbox")])
            await flow.run(next(names), act.step("race"))

        async def other() -> None:
            await flow.run("b", act.step())
            await flow.run(next(names), act.step("other"))

        await asyncio.gather(flow.receive("taker", "inbox"), race(), other())

    leader = leader_of(function)
    leader.decide()
    leader.inbox.add_message("inbox", "1", "key", None)
    leader.finish("a")
    leader.finish("b")
    assert requested(leader.decide()) == ["first"]
    assert leader.is_due()
    (step,) = leader.decide()["steps"]
    assert (step["name"], "race" in step["task"]["payload"]) == ("second", True)


def test_a_finalizer_adds_no_task(tasks: Testing) -> None:
    class Client:
        def __del__(self) -> None:
            with contextlib.suppress(Exception):
                calls.append(asyncio.create_task(asyncio.open_connection("127.0.0.1", 9)))

    async def function(flow: AsyncFlow) -> None:
        Client()
        await flow.sleep("pause", "1m")

    submit(function).result()
    assert calls == []


def test_a_repeated_step_has_a_new_timeout() -> None:
    async def function(flow: AsyncFlow) -> Any:
        return await asyncio.wait_for(flow.run("ask", act.step()), 60)

    leader = leader_of(function)
    for name in requested(leader.decide()):
        leader.finish(name)
    del leader.journal.finished["ask"]
    assert requested(leader.decide()) == ["ask", "taskd:timer:1:ask"]
    leader.finish("ask", 7)
    assert leader.decide()["outcome"] == {"result": "7"}
