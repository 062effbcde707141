"""Unwinding at a restart, and the cleanups of restarts and children, in test mode."""

import itertools
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

import pytest
from taskd_worker import App, Fail, Flow, Handle, TaskFailed, Testing
from taskd_worker._edition import defaults_of

app = App("loop", edition="0.6")
calls: list[str] = []
numbers = itertools.count()

Body = Callable[[Flow], object]


@app.task
def act(name: str) -> None:
    calls.append(name)
    if name == "broken":
        raise ValueError("no funds")


@pytest.fixture(autouse=True)
def tasks() -> Iterator[Testing]:
    calls.clear()
    with app.testing() as testing:
        yield testing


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
        with machine(flow, "a"):
            flow.restart()
    except:  # noqa: E722
        run(flow, "refund")
    finally:
        run(flow, "b")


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
        return_in_finally,
        restart_in_finally,
    ],
)
@pytest.mark.usefixtures("edition")
def test_finally_and_with_take_effect_but_except_does_not(body: Body) -> None:
    assert (start(body).result(), calls) == ("restarted", ["a", "b"])


class Guard:
    def __init__(self, compensate: Callable[[], object]) -> None:
        self._compensate = compensate

    def __enter__(self) -> None:
        pass

    def __exit__(self, _type: object, error: object, _frames: object) -> None:
        if error is not None:
            self._compensate()


def guarded(flow: Flow) -> None:
    with machine(flow, "b"), Guard(lambda: run(flow, "exit")), machine(flow, "a"):
        flow.restart()


def pushed(flow: Flow) -> None:
    with ExitStack() as stack:
        stack.callback(run, flow, "b")
        stack.push(lambda *_: run(flow, "exit"))
        stack.enter_context(machine(flow, "a"))
        flow.restart()


@pytest.mark.parametrize("body", [guarded, pushed])
def test_exit_requires_the_edition(body: Body, edition: object, caplog: pytest.LogCaptureFixture) -> None:
    assert start(body).result() == "restarted"
    assert calls == (["a", "exit", "b"] if edition == "0.6" else ["a", "b"])
    assert ('use the edition "0.6"' in caplog.text) == (edition != "0.6")


def test_an_error_of_exit_requires_the_edition(edition: object) -> None:
    def fail() -> None:
        raise Fail("wrapped")

    def body(flow: Flow) -> None:
        with Guard(lambda: run(flow, "refund")), Guard(fail):
            flow.restart()

    if edition == "0.6":
        assert (failure(start(body)).message, calls) == ("wrapped", ["refund"])
    else:
        assert (start(body).result(), calls) == ("restarted", [])


@pytest.mark.usefixtures("edition")
def test_exit_compensates_for_an_error_while_unwinding() -> None:
    def body(flow: Flow) -> None:
        with Guard(lambda: run(flow, "refund")), machine(flow, "broken"):
            flow.restart()

    assert (failure(start(body)).state, calls) == ("failed", ["broken", "refund"])


def swallow(flow: Flow) -> None:
    with suppress(BaseException):
        flow.restart()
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
