"""A workflow that runs the programs of `harness/programs.py`. `interpreter.mjs` is its counterpart.

An app whose name contains `parked` has async workflows.
"""

import functools
import os
import random
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

from taskd_worker import App, AsyncFlow, Context, Flow, MessageTimeout, SignalTimeout, Task, TaskFailed

# A result of this size makes a history long enough to be cached.
BALLAST_BYTES = 20_000

# The share of the decisions that fail after the function has made them.
REJECTED = float(os.environ.get("SUITE_REJECTED", "0"))


def traced(read: Callable[[], Any]) -> object:
    """Returns a result or the name of its error. Modifies a list, which must not affect other replays."""
    try:
        value = read()
    except (MessageTimeout, SignalTimeout, TaskFailed) as error:
        return type(error).__name__
    if isinstance(value, list):
        value.append("modified")
    return value


async def atraced(awaitable: Awaitable[Any]) -> object:
    try:
        value = await awaitable
    except (MessageTimeout, SignalTimeout, TaskFailed) as error:
        return type(error).__name__
    return traced(lambda: value)


def reject_some(context: Context) -> Iterator[None]:
    yield
    if context.step and not context.step.name and random.random() < REJECTED:
        raise RuntimeError("this decision is rejected")


def define(name: str) -> tuple[App, Task[..., Any]]:
    is_parked = "parked" in name
    app = App(name, edition="0.7" if is_parked else "0.5", request_timeout=60)
    app.around_task(reject_some)

    @app.task
    def echo(value: Any) -> Any:
        if value is None:
            raise ValueError("there is no value")
        return value

    @app.workflow
    def child(flow: Flow, value: Any) -> Any:
        return flow.run("echo", echo.step(value))

    def start(flow: Flow | AsyncFlow, kind: str, name: str, argument: Any) -> Any:
        match kind:
            case "receive":
                return flow.start_receive(name, argument)
            case "signal":
                return flow.start_signal(name, timeout=argument)
            case "sleep":
                return flow.start_sleep(name, "1ms")
            case _:
                return flow.start(name, child.step(argument) if kind == "child" else echo.step(argument))

    def interpret(flow: Flow, operations: list[Any], trace: list[Any]) -> list[Any]:
        started: dict[str, Any] = {}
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

    async def ainterpret(flow: AsyncFlow, operations: list[Any], trace: list[Any]) -> list[Any]:
        started: dict[str, Any] = {}
        now = flow.now()
        for position, operation in enumerate(operations):
            match operation:
                case ["round", name]:
                    flow.publish(name, True)
                    await flow.signal(name)
                case ["ballast"]:
                    await flow.run("ballast", echo.step("x" * BALLAST_BYTES))
                case ["start", kind, name, argument]:
                    started[name] = start(flow, kind, name, argument)
                case ["first", names]:
                    trace.append((await flow.first(started[name] for name in names)).name)
                case ["result", name]:
                    trace.append(await atraced(started[name]))
                case ["wait", name]:
                    await flow.first([started[name]])
                case ["poll", name, topic]:
                    trace.append(await atraced(flow.receive(name, topic, timeout=0)))
                case ["publish"]:
                    flow.publish("latest", trace[-2:])
                case ["restart"]:
                    flow.restart(operations[position + 1 :], trace)
            if flow.now() < now:
                trace.append("the time has decreased")
            now = flow.now()
        return trace

    named = app.workflow(name="interpret")
    return app, named(ainterpret) if is_parked else named(interpret)


app, _ = define(os.environ.get("SUITE_APP", "unused"))
