"""Unwinding at a restart, and the cleanups of restarts and children, in test mode."""

import cProfile
import itertools
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from typing import Any

import pytest
from taskd_worker import App, Fail, Flow, Handle, TaskFailed
from taskd_worker._edition import defaults_of

pytestmark = pytest.mark.usefixtures("tasks")

app = App("loop", edition="0.6", typed=False)
calls: list[str] = []
numbers = itertools.count()

Body = Callable[[Flow], object]


@app.task
def act(name: str) -> None:
    calls.append(name)
    if name == "broken":
        raise ValueError("no funds")


@pytest.fixture(params=[None, "0.5", "0.6"])
def edition(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> object:
    monkeypatch.setattr(app, "_defaults", defaults_of(request.param))
    return request.param


def define(function: Callable[..., Any]) -> Any:
    return app.workflow(name=f"flow{next(numbers)}")(function)


def start(first: Body, successor: Body = lambda _: "restarted") -> Handle[Any]:
    return define(lambda flow, index=1: [first, successor][index](flow)).submit(0)


def run(flow: Flow, name: str) -> None:
    flow.run(name, act.step(name))


def failure(handle: Handle[Any]) -> TaskFailed:
    with pytest.raises(TaskFailed) as raised:
        handle.result()
    return raised.value


@contextmanager
def machine(flow: Flow, name: str) -> Iterator[None]:
    try:
        yield
    except BaseException:
        run(flow, f"refund-{name}")
        raise
    finally:
        run(flow, name)


def nested_finally(flow: Flow) -> None:
    try:
        try:
            flow.restart()
        except ValueError:
            run(flow, "refund")
        finally:
            flow.sleep("pause", "1h")
            run(flow, "a")
    finally:
        flow.cleanup("b", act.step("b"))


def generators(flow: Flow) -> None:
    with machine(flow, "b"), machine(flow, "a"):
        flow.restart()


def exit_stack(flow: Flow) -> None:
    with ExitStack() as stack:
        stack.callback(run, flow, "b")
        stack.enter_context(machine(flow, "a"))
        flow.restart()


def inside_except(flow: Flow) -> None:
    try:
        raise ValueError
    except ValueError:
        with machine(flow, "a"):
            flow.restart()
    finally:
        run(flow, "b")


def except_inside_finally(flow: Flow) -> None:
    try:
        flow.restart()
    finally:
        try:
            raise ValueError
        except ValueError:
            run(flow, "a")
        run(flow, "b")


def bare_except(flow: Flow) -> None:
    try:
        generators(flow)
    except:  # noqa: E722
        run(flow, "refund")


def blocks_inside_except(flow: Flow) -> None:
    try:
        generators(flow)
    except BaseException:  # noqa: BLE001
        with Guard(flow, "commit"):
            nested_finally(flow)


def return_in_finally(flow: Flow) -> str:
    try:
        flow.restart()
    finally:
        run(flow, "a")
        flow.start("b", act.step("b"))
        return "returned"  # noqa: B012


def restart_in_finally(flow: Flow) -> None:
    with machine(flow, "b"):
        try:
            flow.restart()
        finally:
            run(flow, "a")
            flow.restart(2)


@pytest.mark.parametrize(
    "body",
    [
        nested_finally,
        generators,
        exit_stack,
        inside_except,
        except_inside_finally,
        bare_except,
        blocks_inside_except,
        return_in_finally,
        restart_in_finally,
    ],
)
@pytest.mark.usefixtures("edition")
def test_finally_and_with_take_effect_but_except_does_not(body: Body) -> None:
    assert (start(body).result(), calls) == ("restarted", ["a", "b"])


class Guard:
    def __init__(self, flow: Flow, name: str) -> None:
        self.end = lambda *details: run(flow, f"refund-{name}" if any(details) else name)

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: object, frames: object) -> Any:
        self.end(kind, error, frames)


class Aliased(Guard):
    def close(self, kind: object, *rest: object) -> None:
        def closure() -> None:
            self.end(kind, *rest)

        closure()

    __exit__ = close


class Suppressing(Guard):
    def __exit__(self, *details: object) -> bool:
        self.end(*details)
        return True


@contextmanager
def flagged(flow: Flow, name: str) -> Iterator[None]:
    ok = False
    try:
        yield
        ok = True
    finally:
        run(flow, name if ok else f"refund-{name}")


@contextmanager
def committing(flow: Flow, name: str) -> Iterator[None]:
    yield
    run(flow, name)


@contextmanager
def fallback(flow: Flow, name: str) -> Iterator[None]:
    try:
        raise ValueError
    except ValueError:
        with flagged(flow, name):
            yield


def stacked(flow: Flow, name: str) -> ExitStack:
    stack = ExitStack()
    stack.push(Guard(flow, f"pushed-{name}").end)
    stack.enter_context(flagged(flow, name))
    return stack


@pytest.mark.parametrize("manager", [Guard, Aliased, Suppressing, flagged, committing, fallback, stacked])
@pytest.mark.parametrize("name", ["a", "broken"])
@pytest.mark.usefixtures("edition")
def test_context_managers_see_a_return(
    manager: Callable[[Flow, str], AbstractContextManager[object]], name: str
) -> None:
    def observe(end: Body) -> list[object]:
        def body(flow: Flow) -> object:
            @flagged(flow, "c")
            def decorated() -> object:
                with Guard(flow, "b"), manager(flow, name):
                    return end(flow)

            return decorated()

        calls.clear()
        return [start(body).status().state, *calls]

    assert observe(Flow.restart) == observe(lambda _: None)
    assert calls[-1] == ("refund-c" if name == "broken" else "c")


def reads_the_exception(flow: Flow) -> None:
    try:
        flow.restart()
    finally:
        if sys.exc_info()[0]:
            run(flow, "refund")


def removes_the_hook(flow: Flow) -> None:
    with Guard(flow, "a"), ExitStack() as stack:
        stack.callback(sys.setprofile, None)
        flow.restart()


def swallows_inside_with(flow: Flow) -> None:
    with machine(flow, "a"):
        try:
            flow.restart()
        except BaseException:  # noqa: BLE001
            return


def sets_a_flag(flow: Flow) -> None:
    has_failed = False
    try:
        flow.restart()
    except ValueError:
        pass
    except:
        has_failed = True
        raise
    finally:
        if has_failed:
            run(flow, "refund")


def catches_in_a_helper(flow: Flow) -> None:
    with Guard(flow, "a"):
        swallow(flow)


def fails_after_reading(flow: Flow) -> None:
    flow.cleanup("undo", act.step("undo"), on="failure")
    try:
        flow.restart()
    finally:
        if sys.exc_info()[0]:
            raise Fail("wrapped")


@pytest.mark.parametrize(
    "body",
    [
        reads_the_exception,
        removes_the_hook,
        swallows_inside_with,
        sets_a_flag,
        catches_in_a_helper,
        fails_after_reading,
    ],
)
def test_a_restart_that_differs_from_a_return_suspends_the_workflow(body: Body) -> None:
    with pytest.raises(RuntimeError, match=r"suspended.*call flow.restart\(\) after"):
        start(body).result()
    assert not calls


def test_earlier_hooks_are_restored() -> None:
    restored: list[bool] = []
    hooked = App("hooked")

    @hooked.around_task
    def profile(_: object) -> Iterator[None]:
        with cProfile.Profile():
            hooks = sys.getprofile(), sys.gettrace()
            yield
            restored.append((sys.getprofile(), sys.gettrace()) == hooks)

    class Quiet(Suppressing):
        def __init__(self) -> None:
            self.end = lambda *_: None

    @hooked.workflow
    def once(flow: Flow, is_first: bool) -> None:
        with Quiet():
            if is_first:
                flow.restart(False)

    with hooked.testing():
        once.submit(True).result()
    assert restored == [True, True]


def swallow(flow: Flow) -> None:
    try:  # noqa: SIM105
        flow.restart()
    except BaseException:  # noqa: BLE001, S110
        pass
    with committing(flow, "commit"):
        run(flow, "unreachable")


def wrap(flow: Flow) -> None:
    try:
        flow.restart()
    except (ValueError, BaseException) as error:
        raise Fail("wrapped") from error


def loop(flow: Flow) -> None:
    while True:
        try:
            flow.restart()
        except:  # noqa: E722, S112
            continue


@pytest.mark.parametrize("body", [swallow, wrap, loop])
def test_a_caught_restart_still_applies(body: Body, caplog: pytest.LogCaptureFixture) -> None:
    assert (start(body).result(), calls) == ("restarted", [])
    assert ("catch only Exception" in caplog.text) == (body is not wrap)


@pytest.mark.usefixtures("edition")
def test_an_error_while_unwinding_replaces_the_restart() -> None:
    def body(flow: Flow) -> None:
        try:
            with machine(flow, "broken"):
                flow.restart()
        except TaskFailed:
            run(flow, "alert")
            raise

    assert (failure(start(body)).message, calls) == ("step broken failed: no funds", ["broken", "alert"])


def test_cancelled_steps_cause_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    def window(flow: Flow) -> None:
        slow = [flow.start(name, act.using(delay="1h").step(name)) for name in "ba"]
        flow.first([*slow, flow.start("fast", act.step("fast")), flow.start_sleep("limit", "1d")])
        flow.restart()

    assert (start(window).result(), calls) == ("restarted", ["fast"])
    assert "the restart cancels the unfinished steps 'a', 'b': wait" in caplog.text


@pytest.mark.parametrize("has_decided", [False, True])
def test_failure_cleanups_last_until_the_first_decision_of_the_successor(has_decided: bool) -> None:
    def first(flow: Flow) -> None:
        flow.cleanup("close", act.step("close"))
        flow.cleanup("undo", act.step("undo"), on="failure")
        flow.restart()

    handle = start(first, lambda flow: flow.signal("never") if has_decided else 1 / 0)
    handle.cancel()
    assert (failure(handle).state, calls) == ("cancelled", ["close"] if has_decided else ["close", "undo"])


@pytest.mark.parametrize("end", ["return", "restart", "cancel", "timeout"])
def test_a_failed_cleanup_reaches_the_root(end: str) -> None:
    def tree(flow: Flow, depth: int) -> None:
        if depth == 2:
            flow.cleanup("undo", act.step("broken"))
            flow.sleep("pause", "1d")
            return
        with suppress(TaskFailed):
            flow.run(f"c{depth}", workflow.step(depth + 1))
        if end == "restart" and depth == 0:
            flow.restart(0)

    workflow = define(tree)
    handle = workflow.using(timeout="1h" if end == "timeout" else "9d").submit(0)
    if end == "cancel":
        handle.cancel()
    error = failure(handle)
    assert error.state == ("timed_out" if end == "timeout" else "failed")
    assert error.message.startswith("child c0: child c1: cleanup undo failed: no funds")


def test_the_time_starts_after_a_delay() -> None:
    child = define(lambda flow: flow.now().timestamp()).using(delay=60)
    assert round(start(lambda flow: flow.now().timestamp() - flow.run("c", child.step())).result()) == -60
