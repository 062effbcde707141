"""Unwinding at a restart, and the cleanups of restarts and children, in test mode."""

import cProfile
import io
import itertools
import logging
import sqlite3
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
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


def unrelated_clauses(flow: Flow) -> None:
    errors = (KeyError, OSError)
    try:
        generators(flow)
    except errors:
        run(flow, "refund")
    except (sqlite3.Error, KeyboardInterrupt):
        run(flow, "refund")
    finally:
        logging.getLogger(__name__).warning("leaving", exc_info=True)  # noqa: LOG014
        flow.sleep("pause", "1h")


def exposed_afterwards(flow: Flow) -> None:
    try:
        with io.StringIO(), machine(flow, "b"), machine(flow, "a"):
            flow.restart()
    except BaseException:  # noqa: BLE001
        return


def counts_in_a_loop(flow: Flow) -> None:
    count = 0
    try:
        while True:
            if count == 2:
                flow.restart()
            count += 1
    finally:
        for name in "abc"[:count]:
            run(flow, name)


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
        unrelated_clauses,
        exposed_afterwards,
        counts_in_a_loop,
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


def blocks_inside_except(flow: Flow) -> None:
    try:
        flow.restart()
    except:  # noqa: E722
        with Guard(flow, "commit"):
            nested_finally(flow)


def native_exit(flow: Flow) -> None:
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("CREATE TABLE paid (id)")
        try:
            with database:
                database.execute("INSERT INTO paid VALUES (1)")
                flow.restart()
        finally:
            if not database.execute("SELECT * FROM paid").fetchall():
                run(flow, "refund")


def aliased_class(flow: Flow) -> None:
    anything = (ValueError, BaseException)
    errors = []
    try:
        flow.restart()
    except anything as error:
        errors.append(error)
        raise
    finally:
        if errors:
            run(flow, "refund")


def computed_class(flow: Flow) -> None:
    try:
        flow.restart()
    except Exception.mro()[1]:  # type: ignore[misc]
        run(flow, "refund")


def reads_in_a_helper(flow: Flow) -> None:
    try:
        flow.restart()
    finally:
        if "Traceback" in traceback.format_exc():
            run(flow, "refund")


def skips_a_flag(flow: Flow) -> None:
    ok = False
    try:
        if flow.version:
            flow.restart()
        ok = True
    finally:
        if not ok:
            run(flow, "refund")


def skips_the_result_of_a_helper(flow: Flow, helper: Body = lambda flow: flow.restart()) -> None:
    result = None
    try:
        result = helper(flow)
    finally:
        run(flow, "commit" if result else "refund")


@pytest.mark.parametrize(
    "body",
    [
        reads_the_exception,
        removes_the_hook,
        swallows_inside_with,
        sets_a_flag,
        catches_in_a_helper,
        fails_after_reading,
        swallow,
        wrap,
        loop,
        blocks_inside_except,
        native_exit,
        aliased_class,
        computed_class,
        reads_in_a_helper,
        skips_a_flag,
        skips_the_result_of_a_helper,
    ],
)
def test_an_exposed_restart_compensates_nothing(
    body: Body, edition: object, caplog: pytest.LogCaptureFixture
) -> None:
    if edition == "0.6":
        with pytest.raises(RuntimeError, match=r"suspended.*call flow.restart\(\) after"):
            start(body).result()
    else:
        assert (start(body).result(), calls) == ("restarted", [])
        assert "call flow.restart() after" in caplog.text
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


@pytest.mark.usefixtures("edition")
def test_an_error_while_unwinding_replaces_the_restart() -> None:
    def body(flow: Flow) -> None:
        try:
            with io.StringIO(), machine(flow, "broken"):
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
