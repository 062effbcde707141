"""Workflows with an edition that use messages, children and restarts. `conversations.mjs` has the same."""

import contextlib
import logging
import os
import secrets
from collections.abc import Callable
from typing import Any

from marking import hold, is_released, mark
from taskd_worker import App, Fail, Flow, LimitExceeded, Task, TaskFailed

VERSION = int(os.environ.get("SUITE_VERSION", "1"))
EDITION: Any = os.environ.get("SUITE_EDITION") or "0.5"
MESSAGES_PER_RESTART = 3

log = logging.getLogger(__name__)


def flaky(tag: str, name: str) -> None:
    """Fails until the tag is released."""
    mark(tag, name)
    if not is_released(tag):
        raise ValueError("the carrier is down")


def text(length: int) -> str:
    return "x" * length


def length(content: str) -> int:
    return len(content)


def answer(tag: str, transcript: list[str]) -> str:
    """Records the size of the transcript, and returns 1,500 random characters."""
    mark(tag, "answer", sum(map(len, transcript)))
    return secrets.token_hex(750)


def define(name: str) -> tuple[App, dict[str, Task[..., Any]]]:
    app = App(name, edition=EDITION, request_timeout=60)
    handlers: list[Callable[..., Any]] = [mark, hold, flaky, text, length, answer]
    tasks: dict[str, Task[..., Any]] = {handler.__name__: app.task(handler) for handler in handlers}

    def workflow(function: Callable[..., Any]) -> None:
        tasks[function.__name__] = app.workflow(version=VERSION)(function)

    def marked(flow: Flow, tag: str, name: str, seen: object = None) -> Any:
        return flow.run(name, tasks["mark"].step(tag, name, seen))

    @workflow
    def inbox(flow: Flow, tag: str, received: list[Any]) -> list[Any]:
        """Returns the messages before the first None."""
        for number in range(MESSAGES_PER_RESTART):
            flow.publish("received", received)
            if (message := flow.receive(f"message-{number}", "inbox")) is None:
                return received
            received = [*received, message]
        flow.restart(tag, received)

    @workflow
    def impatient(flow: Flow, _tag: str) -> object:
        return flow.receive("reply", "replies", timeout="50ms")

    @workflow
    def undecided(flow: Flow, tag: str) -> object:
        winner = flow.first([flow.start_receive("loser", "inbox"), flow.start_sleep("limit", "1ms")])
        marked(flow, tag, "decided")
        flow.signal("continue")
        return [winner.name, flow.receive("next", "inbox", timeout=0)]

    @workflow
    def merged(flow: Flow, tag: str, count: int) -> list[str]:
        """Returns the messages of two topics in the order of their arrival, and runs a step for each."""
        messages: list[str] = []
        for number in range(count):
            first = flow.first(flow.start_receive(f"{topic}-{number}", topic) for topic in "ab")
            messages.append(first.result())
            marked(flow, tag, messages[-1])
        return messages

    @workflow
    def ticking(flow: Flow, tag: str, ticks: list[Any]) -> list[Any]:
        """Restarts after each signal `tick`, and returns their values before the first None."""
        flow.publish("ticks", ticks)
        if (tick := flow.signal("tick")) is None:
            return ticks
        flow.restart(tag, [*ticks, tick])

    @workflow
    def renewed(flow: Flow, tag: str, versions: list[int]) -> object:
        """Restarts twice. Only the last successor reads the signal `early` and the topic `letters`."""
        versions = [*versions, flow.version]
        flow.cleanup("close", tasks["mark"].step(tag, "close", flow.id))
        if len(versions) == 1:
            flow.publish("greeting", "hello")
            flow.signal("renew")
        if len(versions) < 3:
            flow.restart(tag, versions)
        flow.signal("proceed")
        return [versions, flow.signal("early"), flow.receive("letter", "letters")]

    @workflow
    def heavy(flow: Flow, tag: str, content: str, restarts: int) -> object:
        if restarts:
            flow.restart(tag, content, restarts - 1)
        try:
            return flow.run("double", tasks["length"].step(content * 2))
        except LimitExceeded:
            return ["exceeded", flow.run("single", tasks["length"].step(content))]

    @workflow
    def timed(flow: Flow, tag: str) -> object:
        """Returns its times in milliseconds. The step records the time that an earlier replay had."""
        log.warning("%s has begun", tag)
        begun = round(flow.now().timestamp() * 1000)
        marked(flow, tag, "begun", begun)
        flow.sleep("pause", "100ms")
        log.warning("%s has slept", tag)
        marked(flow, tag, "slept")
        return [begun, round(flow.now().timestamp() * 1000)]

    @workflow
    def parent(flow: Flow, tag: str, child: str, catches: bool) -> object:
        marked(flow, tag, "before")
        try:
            return flow.run("child", tasks[child].step(tag))
        except TaskFailed as error:
            if not catches:
                raise
            return error.state

    @workflow
    def holding(flow: Flow, tag: str) -> object:
        flow.cleanup("undo", tasks["mark"].step(tag, "undo"), on="failure")
        marked(flow, tag, "begin", flow.id)
        return flow.run("hold", tasks["hold"].step(tag))

    @workflow
    def shipment(flow: Flow, tag: str) -> str:
        marked(flow, tag, "pack")
        flow.run("label", tasks["flaky"].step(tag, "label"))
        marked(flow, tag, "ship")
        return "shipped"

    @workflow
    def postponed(flow: Flow, tag: str) -> None:
        flow.cleanup("undo", tasks["mark"].step(tag, "undo"), on="failure")
        flow.publish("begun", True)
        flow.run("charge", tasks["mark"].using(delay="1h").step(tag, "charge"))

    @workflow
    def leaky(flow: Flow, tag: str, levels: int) -> str:
        """Ignores the failure of its child. The innermost workflow has a cleanup that fails."""
        if levels:
            with contextlib.suppress(TaskFailed):
                flow.run(f"level-{levels}", tasks["leaky"].step(tag, levels - 1))
        else:
            flow.cleanup("release", tasks["flaky"].step(tag, "release"))
            marked(flow, tag, "rent", flow.id)
            flow.signal("finish")
        return "done"

    @workflow
    def punctual(flow: Flow, tag: str) -> int:
        """Returns its start in milliseconds. The first step records the start of an earlier replay."""
        begun = round(flow.now().timestamp() * 1000)
        marked(flow, tag, "begun", begun)
        flow.run("label", tasks["flaky"].step(tag, "label"))
        return begun

    @workflow
    def chat(flow: Flow, tag: str, document: str, turns: int) -> None:
        transcript = [document]
        for turn in range(turns):
            transcript.append(flow.receive(f"question-{turn}", "questions"))
            transcript.append(flow.run(f"answer-{turn}", tasks["answer"].step(tag, transcript)))
        flow.publish("idle", True)
        flow.signal("close")
        flow.run("export", tasks["flaky"].step(tag, "export"))

    @workflow
    def nested(flow: Flow, tag: str, level: int) -> None:
        if level == 8:
            marked(flow, tag, "deepest", flow.id)
        flow.run("child", tasks["nested"].step(tag, level + 1))

    @workflow
    def unrelated(flow: Flow, tag: str) -> str:
        """Starts a step after another has failed, but before it receives that failure."""
        label = flow.start("label", tasks["flaky"].step(tag, "label"))
        flow.signal("continue")
        marked(flow, tag, "mail")
        label.result()
        return "shipped"

    @workflow
    def compensated(flow: Flow, tag: str) -> str:
        marked(flow, tag, "quote")
        marked(flow, tag, "reserve")
        try:
            flow.run("label", tasks["flaky"].step(tag, "label"))
        except TaskFailed:
            marked(flow, tag, "unreserve")
            raise
        return "shipped"

    @workflow
    def expiring(flow: Flow, tag: str) -> str:
        marked(flow, tag, "ask")
        winner = flow.first([flow.start_signal("approved"), flow.start_sleep("limit", "30d")])
        if winner.name == "limit":
            raise Fail("not approved")
        return winner.name

    @workflow
    def sleepy(flow: Flow, tag: str) -> None:
        naps = [flow.start_sleep(name, "30d") for name in ("short-nap", "long-nap")]
        marked(flow, tag, flow.first(naps).name + "-ended")
        flow.all(naps)

    @workflow
    def sequential(flow: Flow, steps: int, size: int) -> int:
        return sum(len(flow.run(f"step-{number}", tasks["text"].step(size))) for number in range(steps))

    @workflow
    def campaign(flow: Flow, steps: int, size: int) -> int:
        mails = [flow.start(f"mail-{number}", tasks["length"].step("x" * size)) for number in range(steps)]
        return sum(flow.all(mails))

    return app, tasks


app, _ = define(os.environ.get("SUITE_APP", "unused"))
