"""A workflow that runs the programs of `harness/programs.py`. `interpreter.mjs` is its counterpart."""

import functools
import os
from collections.abc import Callable
from typing import Any

from taskd_worker import App, Flow, MessageTimeout, Pending, SignalTimeout, Task, TaskFailed

# A result of this size makes a history long enough to be cached.
BALLAST_BYTES = 20_000


def traced(read: Callable[[], Any]) -> object:
    """Returns a result or the name of its error. Modifies a list, which must not affect other replays."""
    try:
        value = read()
    except (MessageTimeout, SignalTimeout, TaskFailed) as error:
        return type(error).__name__
    if isinstance(value, list):
        value.append("modified")
    return value


def define(name: str) -> tuple[App, Task[..., Any]]:
    app = App(name, edition="0.5", request_timeout=60)

    @app.task
    def echo(value: Any) -> Any:
        if value is None:
            raise ValueError("there is no value")
        return value

    @app.workflow
    def child(flow: Flow, value: Any) -> Any:
        return flow.run("echo", echo.step(value))

    def start(flow: Flow, kind: str, name: str, argument: Any) -> Pending[Any]:
        match kind:
            case "receive":
                return flow.start_receive(name, argument)
            case "signal":
                return flow.start_signal(name, timeout=argument)
            case "sleep":
                return flow.start_sleep(name, "1ms")
            case _:
                return flow.start(name, child.step(argument) if kind == "child" else echo.step(argument))

    @app.workflow
    def interpret(flow: Flow, operations: list[Any], trace: list[Any]) -> list[Any]:
        started: dict[str, Pending[Any]] = {}
        now = flow.now()
        for position, operation in enumerate(operations):
            match operation:
                case ["round", name]:
                    flow.publish(name, True)
                    flow.signal(name)
                case ["ballast"]:
                    flow.run("ballast", echo.step("x" * BALLAST_BYTES))
                case ["start", kind, name, argument]:
                    started[name] = start(flow, kind, name, argument)
                case ["first", names]:
                    trace.append(flow.first(started[name] for name in names).name)
                case ["result", name]:
                    trace.append(traced(started[name].result))
                case ["wait", name]:
                    flow.first([started[name]])
                case ["poll", name, topic]:
                    trace.append(traced(functools.partial(flow.receive, name, topic, timeout=0)))
                case ["publish"]:
                    flow.publish("latest", trace[-2:])
                case ["restart"]:
                    flow.restart(operations[position + 1 :], trace)
            if flow.now() < now:
                trace.append("the time has decreased")
            now = flow.now()
        return trace

    return app, interpret


app, _ = define(os.environ.get("SUITE_APP", "unused"))
