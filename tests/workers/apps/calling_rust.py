"""Calls kinds of the Rust worker. `calling_rust.mjs` defines the same task and workflow."""

import os
from typing import Any

from taskd_worker import App, Flow, Task, TaskFailed, chain

# No Python worker runs this app, so its functions only declare the kinds.
rust = App("rust", request_timeout=60)


@rust.task
def resize(volume: str, gib: int) -> object: ...


@rust.task(name="sum")
def total(numbers: list[int]) -> object: ...


@rust.task
def reject(message: str) -> None: ...


@App("rust", request_timeout=60).task(name="resize")
def resize_object(request: object) -> object: ...


def conventions() -> object:
    return {
        "keyword": resize.submit(gib=2, volume="v1").result(),
        "positional": resize.submit("v1", 2).result(),
        "mixed": resize.submit("v1", gib=2).result(),
        "object": resize_object.submit({"volume": "v1", "gib": 2}).result(),
        "chain": chain(resize.step(volume="v1", gib=2), resize_object.pipe()).submit().result(),
    }


def grow(flow: Flow) -> object:
    resized: Any = flow.run("resize", resize.step(volume="v1", gib=2))
    results = {"resized": resized, "total": flow.run("sum", total.step([resized["gib"], 3]))}
    try:
        flow.run("reject", reject.step("no space"))
    except TaskFailed as error:
        results["error"] = error.message
    return results


def define(name: str) -> tuple[App, dict[str, Task[..., Any]]]:
    defined = App(name, request_timeout=60)
    return defined, {"conventions": defined.task(conventions), "grow": defined.workflow(grow)}


app, _ = define(os.environ.get("SUITE_APP", "unused"))
