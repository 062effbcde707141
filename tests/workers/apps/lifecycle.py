"""Workflows that run the programs of `harness/lifecycles.py`. `lifecycle.mjs` is the counterpart.

An app whose name ends with `.testing` is in test mode. Version 2 has async workflows, which also take over
those of version 1.
"""

import contextlib
import functools
import os
from typing import Any, NoReturn

from marking import is_released, mark
from taskd_worker import App, AsyncFlow, Fail, Flow, Task, TaskFailed

VERSION = int(os.environ.get("SUITE_VERSION", "1"))


def define(name: str) -> tuple[App, dict[str, Task[..., Any]]]:
    app = App(name, edition="0.7" if VERSION > 1 else "0.6", typed=False, request_timeout=60)

    @app.task
    def act(scope: dict[str, Any], name: str, fails: bool) -> None:
        mark(scope["tag"], name, {"required": scope["version"], "worker": VERSION})
        if fails and not is_released(scope["tag"]):
            raise ValueError("the service is down")

    @app.task
    def cancel(id: str) -> None:
        app.handle(id).cancel()

    @app.task
    def notify(id: str, signal: str) -> None:
        app.handle(id).signal(signal)

    def cancel_and_suspend(id: str) -> NoReturn:
        app.handle(id).cancel()
        raise RuntimeError("this decision is never stored")

    def apply(flow: Flow, scope: dict[str, Any], operations: list[Any], later_rounds: list[Any]) -> None:
        for operation in operations:
            match operation:
                case ["step", name]:
                    flow.run(name, act.step(scope, name, False))
                case ["cleanup", name, on, fails]:
                    flow.cleanup(name, act.step(scope, name, fails), on=on)
                case ["finally", name, body]:
                    try:
                        apply(flow, scope, body, later_rounds)
                    finally:
                        flow.run(name, act.step(scope, name, False))
                case ["child", name, kind, program, mode]:
                    child = flow.start(name, tasks[kind].step({**scope, "parent": flow.id}, program))
                    if mode == "race":
                        flow.first([child, flow.start_signal(f"{name}-lingers")])
                    elif mode == "catch":
                        with contextlib.suppress(TaskFailed):
                            child.result()
                    else:
                        child.result()
                case ["restart"] if scope["restarts"]:
                    flow.restart(scope, later_rounds)
                case ["fail"]:
                    raise Fail("the program fails")
                case ["linger", name]:
                    flow.run(name, notify.step(scope["parent"], name))
                    flow.signal("never")
                case ["cancel-in-step", name]:
                    flow.run(name, cancel.step(scope["root"]))
                    flow.signal("never")
                case ["cancel-in-decision", name]:
                    flow.value(name, functools.partial(cancel_and_suspend, scope["root"]))
                case ["cancel-in-cleanup", name]:
                    flow.cleanup(name, cancel.step(scope["root"]))

    async def aapply(
        flow: AsyncFlow, scope: dict[str, Any], operations: list[Any], later_rounds: list[Any]
    ) -> None:
        for operation in operations:
            match operation:
                case ["step", name]:
                    await flow.run(name, act.step(scope, name, False))
                case ["cleanup", name, on, fails]:
                    flow.cleanup(name, act.step(scope, name, fails), on=on)
                case ["finally", name, body]:
                    try:
                        await aapply(flow, scope, body, later_rounds)
                    finally:
                        await flow.run(name, act.step(scope, name, False))
                case ["child", name, kind, program, mode]:
                    child = flow.start(name, tasks[kind].step({**scope, "parent": flow.id}, program))
                    if mode == "race":
                        await flow.first([child, flow.start_signal(f"{name}-lingers")])
                    elif mode == "catch":
                        with contextlib.suppress(TaskFailed):
                            await child
                    else:
                        await child
                case ["restart"] if scope["restarts"]:
                    flow.restart(scope, later_rounds)
                case ["fail"]:
                    raise Fail("the program fails")
                case ["linger", name]:
                    await flow.run(name, notify.step(scope["parent"], name))
                    await flow.signal("never")
                case ["cancel-in-step", name]:
                    await flow.run(name, cancel.step(scope["root"]))
                    await flow.signal("never")
                case ["cancel-in-decision", name]:
                    await flow.value(name, functools.partial(cancel_and_suspend, scope["root"]))
                case ["cancel-in-cleanup", name]:
                    flow.cleanup(name, cancel.step(scope["root"]))

    def enter(flow: Flow | AsyncFlow, scope: dict[str, Any]) -> dict[str, Any]:
        """The scope has the highest version among the workflow's ancestors and predecessors."""
        if scope["version"] > VERSION:
            mark(scope["tag"], "decision", {"required": scope["version"], "worker": VERSION})
        return {"root": flow.id, **scope, "version": max(scope["version"], flow.version)}

    def interpret(flow: Flow, scope: dict[str, Any], program: list[Any]) -> None:
        scope = enter(flow, scope)
        for number, operations in enumerate(program):
            apply(flow, scope, operations, program[number + 1 :])

    async def ainterpret(flow: AsyncFlow, scope: dict[str, Any], program: list[Any]) -> None:
        scope = enter(flow, scope)
        for number, operations in enumerate(program):
            await aapply(flow, scope, operations, program[number + 1 :])

    function: Any = ainterpret if VERSION > 1 else interpret
    tasks: dict[str, Task[..., Any]] = {
        "versioned": app.workflow(name="versioned", version=VERSION)(function),
        "unversioned": app.workflow(name="unversioned")(function),
    }
    if name.endswith(".testing"):
        app.testing().__enter__()
    return app, tasks


app, _ = define(os.environ.get("SUITE_APP", "unused"))
