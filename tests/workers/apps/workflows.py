"""Workflows in several deployments, which `SUITE_VERSION` selects. `workflows.mjs` defines the same ones."""

import os
import secrets
import time
from collections.abc import Callable
from typing import Any

from marking import hold, mark
from taskd_worker import App, Fail, Flow, SignalTimeout, Task, TaskFailed, context

VERSION = int(os.environ.get("SUITE_VERSION", "1"))
EDITION: Any = os.environ.get("SUITE_EDITION") or None


def report(result: object, tag: str) -> None:
    mark(tag, "report", result)


def decline(tag: str = "") -> None:
    if tag:
        mark(tag, "decline")
    raise ValueError("no funds")


def text(length: int) -> str:
    return "x" * length


def where() -> object:
    step = context().step
    return step and [step.run, step.job, step.name]


def define(name: str) -> tuple[App, dict[str, Task[..., Any]]]:
    app = App(name, edition=EDITION, request_timeout=60)
    handlers: list[Callable[..., Any]] = [mark, report, hold, decline, text, where]
    tasks: dict[str, Task[..., Any]] = {handler.__name__: app.task(handler) for handler in handlers}

    def workflow(function: Callable[..., Any]) -> None:
        tasks[function.__name__] = app.workflow(version=VERSION)(function)

    def marked(flow: Flow, tag: str, name: str, seen: object = None) -> Any:
        return flow.run(name, tasks["mark"].step(tag, name, seen))

    @workflow
    def order(flow: Flow, tag: str, timeout: str | None = None) -> object:
        token = flow.value("token", lambda: ["python", VERSION, secrets.token_hex(8)])
        paid = marked(flow, tag, "charge", token)
        flow.cleanup("close", tasks["mark"].step(tag, "close", paid))
        flow.cleanup("undo", tasks["mark"].step(tag, "undo", paid), on="failure")
        parcels = [flow.start(f"pack-{n}", tasks["mark"].step(tag, f"pack-{n}", paid, 50)) for n in (0, 1)]
        winner = flow.first(parcels).name
        shipped = marked(flow, tag, "ship", [winner, flow.all(parcels)])
        flow.sleep("transit", "100ms")
        try:
            delivery = flow.signal("delivered", timeout=timeout)
        except SignalTimeout:
            delivery = marked(flow, tag, "refund", shipped)
        if VERSION >= 2 and flow.version >= 2:
            marked(flow, tag, "survey", shipped)
        return {"token": token, "winner": winner, "shipped": shipped, "delivery": delivery, "id": flow.id}

    @workflow
    def race(flow: Flow, tag: str) -> object:
        steps = [flow.start("slow", tasks["hold"].step(tag)), flow.start("fast", tasks["text"].step(2))]
        winner = flow.first(steps).name
        marked(flow, tag, f"after-{winner}")
        return [winner, flow.all(steps)]

    @workflow
    def late(flow: Flow, tag: str) -> object:
        try:
            answer = flow.signal("answer", timeout="50ms")
        except SignalTimeout:
            answer = "timeout"
        marked(flow, tag, "waited", answer)
        flow.signal("continue")
        return answer

    @workflow
    def guarded(flow: Flow, tag: str) -> object:
        try:
            flow.sleep("pause", "50ms")
            marked(flow, tag, "work")
            return flow.run("charge", tasks["decline"].step())
        except TaskFailed as error:
            return error.message
        except:  # noqa: E722 - must not affect the workflow
            return marked(flow, tag, "wrong")
        finally:
            marked(flow, tag, "release")

    @workflow
    def unlucky(flow: Flow, tag: str) -> None:
        flow.cleanup("undo", tasks["mark"].step(tag, "undo"), on="failure")
        flow.run("charge", tasks["decline"].step())

    @workflow
    def wrapped(flow: Flow, tag: str) -> None:
        try:
            flow.run("charge", tasks["decline"].step(tag))
        except TaskFailed as error:
            flow.value("failed_at", time.time)
            raise Fail("declined") from error

    @workflow
    def holding(flow: Flow, tag: str) -> None:
        flow.cleanup("close", tasks["mark"].step(tag, "close"))
        flow.cleanup("undo", tasks["mark"].step(tag, "undo"), on="failure")
        flow.run("hold", tasks["hold"].step(tag))

    @workflow
    def broken(flow: Flow, tag: str, how: str) -> str:
        """Has a bug in version 2 only."""
        bug = how if VERSION == 2 else None
        flow.run("first", tasks["text"].step(1) if bug == "kind" else tasks["mark"].step(tag, "first"))
        flow.signal("continue")
        if bug == "exception":
            raise KeyError("no such customer")
        if bug == "submit":
            tasks["mark"].submit(tag, "submitted")
        flow.run("first" if bug == "duplicate" else "second", tasks["mark"].step(tag, "second"))
        return "fixed"

    @workflow
    def payout(flow: Flow, tag: str) -> None:
        """Takes another path after version 1, and declares that in version 3."""
        if VERSION >= 3:
            flow.drop("wire")
            flow.drop("settled")
        marked(flow, tag, "wire" if VERSION == 1 else "instant")
        flow.signal("settled")

    @workflow
    def deadline(flow: Flow, tag: str) -> None:
        held = flow.start("hold", tasks["hold"].step(tag))
        if flow.first([held, flow.start_signal("deadline")]) is held:
            marked(flow, tag, "charge")
        flow.start("apologize", tasks["mark"].step(tag, "apologize"))

    @workflow
    def forgetful(flow: Flow, _tag: str) -> None:
        flow.start("receipt", tasks["decline"].step())

    @workflow
    def unrefunded(flow: Flow, tag: str, fails: bool) -> None:
        flow.cleanup("undo", tasks["mark"].step(tag, "undo"), on="failure")
        flow.cleanup("give-back", tasks["decline"].step())
        if fails:
            flow.run("ship", tasks["decline"].step())

    tasks["unrefunded"].on_failure(lambda failure: mark(failure.args[0], "callback", failure.error.message))

    @workflow
    def direct(flow: Flow, tag: str) -> None:
        tasks["mark"](tag, "charge", None)
        marked(flow, tag, "pack")

    @workflow
    def large(flow: Flow, tag: str, batches: list[int], length: int) -> list[int]:
        """Runs batches of tasks, or of sleeps if `length` is 0."""
        flow.cleanup("close", tasks["mark"].step(tag, "close"))
        lengths: list[int] = []
        for batch, count in enumerate(batches):
            names = [f"{batch}-{number}" for number in range(count)]
            if length:
                lengths += map(len, flow.all(flow.start(name, tasks["text"].step(length)) for name in names))
            else:
                flow.all(flow.start_sleep(name, "1ms") for name in names)
        return lengths

    @workflow
    def loop(flow: Flow, tag: str, rounds: int) -> None:
        marked(flow, tag, f"round-{rounds}")
        if rounds > 1:
            flow.run("next", tasks["successor"].step(tag, rounds - 1))

    def successor(tag: str, rounds: int) -> None:
        tasks["loop"].using(key=f"{tag}-{rounds}").submit(tag, rounds)

    def converted(flow: Flow, tag: str) -> object:
        return flow.run("where", tasks["where"].step())

    # The workers of version 1 have a task of the same kind.
    if os.environ.get("SUITE_VERSION") == "1":
        app.task(name="converted")(lambda tag: mark(tag, "old handler"))
    else:
        workflow(converted)
    tasks["successor"] = app.task(successor)
    return app, tasks


app, _ = define(os.environ.get("SUITE_APP", "unused"))
