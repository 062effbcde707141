"""The arguments that a replay encodes, and the results and times that a workflow accepts."""

import itertools
import json
import logging
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import datetime, timedelta, timezone
from typing import Any

import pytest
from decisions import Leader
from pydantic import BaseModel, field_serializer
from taskd_worker import App, Flow, MessageTimeout, SignalTimeout, TaskFailed, Testing
from taskd_worker._replay import digest

app = App("values", edition="0.7")
earlier = App("values", edition="0.6")
calls: list[Any] = []
numbers = itertools.count()


class Message(BaseModel):
    content: str

    @field_serializer("content")
    def count(self, content: str) -> str:
        calls.append("encoded")
        return content


@app.task
def ask(messages: list[Message]) -> int:
    return len(messages)


@app.task(retries=3)
def answer(value: Any) -> str:
    calls.append(value)
    return object() if value == "opaque" else value


def define(function: Any, owner: App = app) -> Any:
    return owner.workflow(name=f"flow{next(numbers)}")(function)


def converse(flow: Flow, turns: int) -> list[Message]:
    messages = [Message(content="x" * 10_000)]
    for turn in range(turns):
        flow.run(f"ask-{turn}", ask.step(messages))
        messages.append(Message(content="more"))
    return messages


def test_the_arguments_of_each_step_are_encoded_about_once(tasks: Testing) -> None:
    assert define(lambda flow: len(converse(flow, 30))).submit().result() == 31
    assert calls.count("encoded") == sum(range(1, 31)) + 1


def test_a_step_that_starts_after_a_wait_has_its_snapshot(tasks: Testing, caplog: Any) -> None:
    def function(flow: Flow) -> int:
        messages = converse(flow, 3)
        early = ask.step(messages)
        messages.clear()
        flow.sleep("pause", "1h")
        logging.getLogger("values").warning("awake")
        flow.value("once", lambda: calls.append("computed"))
        return flow.run("late", early)

    assert define(function).submit().result() == 4
    assert (calls.count("computed"), caplog.messages) == (1, ["awake"])


@pytest.mark.parametrize("turns", [0, 3])
def test_every_replay_raises_the_error_of_invalid_arguments(tasks: Testing, turns: int) -> None:
    def function(flow: Flow) -> bool:
        messages, was_rejected = converse(flow, turns), False
        try:
            flow.run("ask", ask.step([7]))
        except TypeError:
            was_rejected = True
            flow.run("ask", ask.step(messages * 2))
        flow.sleep("pause", "1h")
        return was_rejected

    assert define(function).submit().result() is True


@pytest.mark.parametrize("value", [None, 7, "opaque"])
def test_an_invalid_result_fails_its_step_without_a_retry(tasks: Testing, value: Any) -> None:
    def function(flow: Flow) -> str:
        try:
            return flow.run("answer", answer.step(value))
        except TaskFailed as error:
            return error.message

    assert "the result of values.answer" in define(function).submit().result()
    assert calls == [value]


def test_only_the_results_that_a_workflow_reads_are_validated(tasks: Testing) -> None:
    define(lambda flow: flow.cleanup("undo", answer.step(None))).submit().result()
    handle = answer.submit(None)
    tasks.run()
    assert handle.status().state == "succeeded"


def test_an_invalid_result_of_the_function_suspends_the_workflow(tasks: Testing) -> None:
    def function(flow: Flow) -> str:
        return None

    with pytest.raises(RuntimeError, match=r"is suspended.*does not match its annotation"):
        define(function).submit().result()


def test_a_recorded_result_that_does_not_decode_names_its_repair() -> None:
    leader = Leader(define(lambda flow: flow.run("first answer", answer.step(1))))
    leader.decide()
    leader.finish("first answer", None)
    message = leader.attempt()["error"]["message"]
    assert message.endswith(f"`taskd task retry --force --from 'first answer' {leader.id}`")


def test_waits_end_at_a_point_in_time(tasks: Testing) -> None:
    def function(flow: Flow) -> list[float]:
        start, ends = flow.now(), []
        noon = (start + timedelta(hours=1)).astimezone(timezone(timedelta(hours=-5)))
        flow.sleep("pause", "10m")
        flow.sleep("noon", noon)
        ends.append(flow.now())
        with suppress(SignalTimeout):
            flow.signal("approval", timeout=noon + timedelta(hours=1))
        ends.append(flow.now())
        with suppress(MessageTimeout):
            flow.receive("mail", "inbox", timeout=datetime(1960, 1, 1, tzinfo=timezone.utc))
        return [round((end - start).total_seconds()) for end in [*ends, flow.now()]]

    assert define(function).submit().result() == [3600, 7200, 7200]


@pytest.mark.parametrize(
    ("time", "level", "message"),
    [
        (datetime.fromisoformat("2030-01-01T12:00"), 7, "has no time zone"),
        (datetime(2300, 1, 1, tzinfo=timezone.utc), 7, "more than 10 years"),
        (datetime(2030, 1, 1, tzinfo=timezone.utc), 6, "upgrade all nodes to taskd 0.7"),
    ],
)
def test_an_unusable_time_suspends_the_workflow(time: datetime, level: int, message: str) -> None:
    leader = Leader(define(lambda flow: flow.sleep("pause", time)))
    assert message in leader.attempt(state={**leader.state(), "level": level})["error"]["message"]


def in_thread(flow: Flow) -> str:
    with ThreadPoolExecutor(1) as pool, suppress(Exception):
        pool.submit(flow.publish, "state", 1).result()
    return "ignored"


def after_a_wait(flow: Flow) -> None:
    try:
        flow.sleep("pause", "1h")
    finally:
        in_thread(flow)


@pytest.mark.parametrize("function", [in_thread, after_a_wait])
def test_a_flow_call_from_another_thread_suspends_the_workflow(function: Any) -> None:
    assert "from another thread" in Leader(define(function)).attempt()["error"]["message"]


def test_earlier_editions_warn_about_threads(caplog: Any) -> None:
    decision = Leader(define(in_thread, earlier)).decide()
    assert (json.loads(decision["outcome"]["result"]), decision["published"]) == ("ignored", {"state": "1"})
    assert "from another thread" in caplog.text


def test_the_digest_of_a_model_is_that_of_its_fields() -> None:
    class Extended(BaseModel, extra="allow"):
        inner: list[Message]
        _private: int = 1

    model = Extended(inner=[Message(content="a")], more=2)
    assert digest.of([model]) == digest.of([{"inner": [{"content": "a"}], "more": 2}])
