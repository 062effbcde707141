"""Decisions for histories in the form of the worker protocol, including those that test mode never has."""

import itertools
import json
import logging
from collections import UserDict, deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import date
from typing import Any

import pytest
from taskd_worker import App, Context, Fail, Flow, LimitExceeded, TaskFailed, _execution
from taskd_worker._replay import digest as _digest

strict = App("shop", edition="0.5")
lenient = App("shop")
numbers = itertools.count()
log = logging.getLogger("shop")

Function = Callable[[Flow], object]


@strict.task
def act(value: Any = None) -> None: ...


def step(name: str, state: str | None = "succeeded", kind: str = "shop.act", **fields: Any) -> dict[str, Any]:
    return {"name": name, "kind": kind, "id": "0" * 32, **({"state": state} if state else {}), **fields}


def attempt(function: Function, state: dict[str, Any], app: App = strict) -> dict[str, Any]:
    start = {
        "attempt": {"task": "1" * 32, "number": 1},
        "kind": app.workflow(name=f"flow{next(numbers)}")(function).kind,
        "payload": "",
        "token": "",
        "retries_left": 1,
        "workflow": {"run": "2" * 32, **state},
    }
    return _execution.run(app, Context(start, lambda *_: None))


def decide(function: Function, *steps: dict[str, Any], app: App = strict, **fields: Any) -> dict[str, Any]:
    end = attempt(function, {"level": 5, "steps": steps, **fields}, app)
    assert end["outcome"] == "succeeded", end["error"]["traceback"]
    return end["decision"]


def suspension(function: Function, app: App = strict, **state: Any) -> dict[str, str]:
    end = attempt(function, state, app)
    assert (end["outcome"], end["permanent"]) == ("failed", False)
    return end["error"]


def result(decision: dict[str, Any]) -> Any:
    return json.loads(decision["outcome"]["result"])


def test_a_traceback_starts_at_the_workflow_function() -> None:
    def broken(flow: Flow) -> None:
        raise KeyError("missing")

    first_frame = suspension(broken)["traceback"].splitlines()[1]
    assert first_frame.endswith("in broken")


def race(flow: Flow) -> str:
    members = [
        flow.start("task", act.step()),
        flow.start_signal("signal"),
        flow.start_receive("message", "t"),
    ]
    return flow.first(members).name


def test_the_lowest_sequence_wins() -> None:
    steps = step("task", sequence=8), step("signal", kind="signal", sequence=7)
    assert result(decide(race, *steps, unread_messages={"t": 9, "other": 1})) == "signal"


@pytest.mark.parametrize("unread", [{"unread_signals": {"signal": 7}}, {"unread_messages": {"t": 7}}])
def test_an_earlier_unread_event_keeps_a_race_open(unread: dict[str, Any]) -> None:
    decision = decide(race, step("task", sequence=8), **unread)
    assert (decision["wait"], "values" in decision) == ({"any": ["signal", "message"]}, False)


def test_a_history_of_release_4_keeps_its_order_and_its_winner() -> None:
    def old(flow: Flow) -> str:
        return flow.first([flow.start_signal("a"), flow.start_signal("b")]).name

    steps = [step("b", kind="signal"), step("a", kind="signal")]
    decision = attempt(old, {"steps": steps})["decision"]
    assert decision["values"] == {"first:7e18f737311b2dc3b2f269dd78396b03": '"b"'}
    steps = [step("b", kind="signal", sequence=2), step("a", kind="signal", sequence=1)]
    assert result(decide(old, *steps, values=decision["values"])) == "b"


FEATURES: list[Function] = [
    lambda flow: flow.receive("a", "t"),
    lambda flow: flow.publish("a", 1),
    lambda flow: flow.run("a", strict.workflow(name="child")(race).step()),
    lambda flow: flow.run("a", act.step("x" * 16384)),
    lambda flow: flow.restart(),
    lambda flow: flow.now(),
]


@pytest.mark.parametrize("level", [{}, {"level": 4}])
@pytest.mark.parametrize("function", FEATURES)
def test_new_features_require_the_upgrade(function: Function, level: dict[str, int]) -> None:
    assert "taskd cluster finish-upgrade" in suspension(function, **level)["message"]
    assert decide(function)["seen"] == 0


def test_a_failure_lists_the_steps_that_the_code_has_not_reacted_to() -> None:
    def order(flow: Flow) -> None:
        steps = {name: flow.start(name, act.step()) for name in ["unread", "a", "b", "caught", "cause"]}
        with suppress(TaskFailed):
            flow.all([steps["a"], steps["b"]])
        flow.run("compensate", act.step())
        with suppress(TaskFailed):
            steps["caught"].result()
        steps["cause"].result()

    failed = [step(name, "failed") for name in ["unread", "a", "b", "caught", "cause"]]
    outcome = decide(order, *failed, step("compensate"))["outcome"]
    assert (outcome["step"], outcome["unhandled"]) == ("cause", ["unread", "caught", "cause"])


def test_a_failure_omits_the_loser_of_a_race() -> None:
    def order(flow: Flow) -> None:
        flow.first([flow.start(name, act.step()) for name in ["a", "b"]]).result()
        flow.run("ship", act.step())

    outcome = decide(order, step("b"), step("a", "failed"), step("ship", "failed"))["outcome"]
    assert outcome["unhandled"] == ["ship"]


def test_all_handles_every_failure_of_its_members(caplog: pytest.LogCaptureFixture) -> None:
    def tolerant(flow: Flow) -> None:
        with suppress(TaskFailed):
            flow.all(flow.start(name, act.step()) for name in "ab")

    assert result(decide(tolerant, step("a", "failed"), step("b", "failed"))) is None
    assert not caplog.records


@pytest.mark.parametrize(
    ("action", "function"),
    [("starts the step 'new'", lambda flow: flow.sleep("new", 1)), ("restarts", lambda flow: flow.restart())],
)
def test_only_a_forced_retry_may_skip_steps(action: str, function: Function) -> None:
    assert f"the replay {action}, but" in suspension(function, level=5, steps=[step("old")])["message"]
    assert decide(function, step("old"), forced=True)["seen"] == 1


def test_a_restart_reports_the_signals_that_were_read() -> None:
    def again(flow: Flow) -> None:
        flow.first([flow.start_signal("loser"), flow.start_signal("winner")])
        flow.start_sleep("ignored", 1)
        flow.restart()

    signals = step("winner", kind="signal", sequence=1), step("loser", kind="signal", sequence=2)
    decision = decide(again, *signals)
    assert decision["restart"] == {"payload": '{"args":[]}', "read_signals": ["winner"]}
    assert decision.keys() == {"version", "seen", "values", "restart"}


@dataclass
class Basket:
    day: date
    items: set[int]


@strict.task
def pack(basket: Basket, labels: dict[str, int]) -> None: ...


def test_only_changed_arguments_cause_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    def packing(items: list[int], labels: str) -> Function:
        basket = Basket(date(2030, 1, 1), set(items))
        return lambda flow: flow.run("pack", pack.step(basket, dict.fromkeys(labels, 1)))

    assert list({0, 8}) != list({8, 0}), "the sets must differ in their order"
    (added,) = decide(packing([0, 8], "ab"))["steps"]
    recorded = step("pack", kind="shop.pack", digest=added["digest"])
    decide(packing([8, 0], "ba"), recorded)
    decide(packing([1], "ab"), step("pack", kind="shop.pack"))
    assert not caplog.records
    assert result(decide(packing([1], "ab"), recorded)) is None
    assert "the arguments of the step 'pack' differ" in caplog.text


@pytest.mark.parametrize(("digest", "warns"), [(0xFFFFFFF0, True), (0xFFFFFFF1, False)])
def test_only_digests_of_this_sdk_are_compared(
    digest: int, warns: bool, caplog: pytest.LogCaptureFixture
) -> None:
    decide(lambda flow: flow.run("a", act.step("x")), step("a", digest=digest))
    assert ("differ" in caplog.text) == warns


def test_a_digest_ignores_the_order_of_a_set_in_any_container() -> None:
    def digest(*items: int) -> int | None:
        return _digest.of([deque([set(items)]), UserDict(key=set(items))])

    assert digest(0, 8) == digest(8, 0) != digest(0, 9)


@pytest.mark.parametrize(("size", "seen", "warns"), [(1, 1, True), (2000, 0, True), (2000, 1, False)])
def test_large_arguments_are_compared_until_the_outcome_was_seen(
    size: int, seen: int, warns: bool, caplog: pytest.LogCaptureFixture
) -> None:
    decide(lambda flow: flow.run("a", act.step("x" * size)), step("a", digest=0), seen=seen)
    assert ("differ" in caplog.text) == warns


LIMITS: dict[str, Function] = {
    "maximum 262144": lambda flow: flow.start("a", act.step("x" * 262144)),
    "maximum 4096": lambda flow: flow.value("a", lambda: "x" * 4096),
    "maximum 65536": lambda flow: flow.publish("a", "x" * 65536),
    "700 KiB": lambda flow: [flow.start(str(n), act.step("x" * 250_000)) for n in range(3)],
    "1000 steps": lambda flow: [flow.start_sleep(str(n), 1) for n in range(1001)],
}


@pytest.mark.parametrize("message", LIMITS)
def test_a_limit_can_be_caught_only_with_an_edition(message: str) -> None:
    def careful(flow: Flow) -> None:
        try:
            LIMITS[message](flow)
        except LimitExceeded as error:
            raise Fail(f"caught: {error}") from error

    caught = decide(careful)["outcome"]["error"]["message"]
    assert caught.startswith("caught: ")
    assert message in caught
    for function, app in [(careful, lenient), (LIMITS[message], strict)]:
        if message == "1000 steps":
            error = decide(function, app=app)["outcome"]["error"]
        else:
            error = suspension(function, app, level=5)
        assert error["message"] == caught.removeprefix("caught: ")


def test_a_caught_limit_is_raised_in_every_replay_and_frees_its_name() -> None:
    values = iter(["x" * 4096, "small", "never"])

    def batches(flow: Flow) -> list[object]:
        with suppress(LimitExceeded):
            flow.value("value", lambda: next(values))
        events: list[object] = [flow.value("value", lambda: next(values))]
        started = []
        for name in "abcd":
            try:
                started.append(flow.start(name, act.step("x" * 250_000)))
            except LimitExceeded:
                flow.all(started)
                events.append(name)
                started.append(flow.start(name, act.step("x" * 250_000)))
        return events

    first = decide(batches)
    assert first["wait"] == {"all": ["a", "b"]}
    second = decide(batches, *map(step, "ab"), values=first["values"])
    assert ([each["name"] for each in second["steps"]], "values" in second) == (["c", "d"], False)
    assert result(decide(batches, *map(step, "abcd"), values=first["values"])) == ["small", "c"]


def chatty(flow: Flow) -> None:
    log.warning("start")
    try:
        flow.run("a", act.step())
        log.warning("after a")
        flow.run("b", act.step())
    finally:
        log.warning("end")


@pytest.mark.parametrize(
    ("app", "lines"),
    [
        (strict, ["start", "after a", "end"]),
        (lenient, ["start", "end", "start", "after a", "end", "start", "after a", "end"]),
    ],
)
def test_an_edition_logs_each_line_once(app: App, lines: list[str], caplog: pytest.LogCaptureFixture) -> None:
    seen: dict[str, int] = {}
    for names in ["", "a", "ab"]:
        seen = {"seen": decide(chatty, *map(step, names), app=app, **seen)["seen"]}
    assert caplog.messages == lines


@pytest.mark.parametrize(("seen", "lines"), [(0, ["before the bug"]), (1, ["start", "before the bug"])])
def test_a_suspended_replay_keeps_its_lines(
    seen: int, lines: list[str], caplog: pytest.LogCaptureFixture
) -> None:
    def broken(flow: Flow) -> None:
        log.warning("start")
        flow.run("a", act.step())
        log.warning("before the bug")
        raise KeyError

    suspension(broken, steps=[step("a")], seen=seen)
    assert [record.message for record in caplog.records if record.name == "shop"] == lines


@pytest.mark.parametrize(("edition", "level"), [("0.5", 6), ("0.6", 5), ("0.6", 6)])
def test_discarding_arguments_requires_the_edition_and_the_level(edition: Any, level: int) -> None:
    decision = decide(lambda flow: flow.run("a", act.step()), app=App("shop", edition=edition), level=level)
    assert decision.get("discard_arguments", False) == ((edition, level) == ("0.6", 6))


def test_an_oversized_payload_has_a_hint() -> None:
    error = suspension(lambda flow: flow.run("a", act.step("x" * 2**18)), level=6)
    assert "archive.url" in error["message"]
    error = suspension(lambda flow: flow.run("a", act.step("x" * 2**25)), level=7, has_storage=True)
    assert '"documents" in examples/workflows' in error["message"]


@pytest.mark.parametrize(("version", "outcome"), [(2, "succeeded"), (3, "declined")])
def test_a_step_of_a_newer_workflow_is_declined(version: int, outcome: str) -> None:
    kind = strict.workflow(name="versioned", version=2)(race).kind
    start = {
        "attempt": {"task": "1" * 32, "number": 1},
        "kind": act.kind,
        "payload": "",
        "token": "",
        "retries_left": 0,
        "step": {"versions": {"other.order": 9, kind: version}},
    }
    assert _execution.run(strict, Context(start, lambda *_: None))["outcome"] == outcome
