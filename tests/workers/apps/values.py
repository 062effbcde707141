"""Tasks and workflows with large values, also for the SDK of release 0.6. `values.mjs` has the same.

An app whose name ends with `.testing` is in test mode. `harness/values.py` predicts the results.
"""

import contextlib
import hashlib
import os
from collections.abc import Callable
from typing import Any

import taskd_worker
from marking import hold, mark
from taskd_worker import App, Failure, Flow, Task

EDITION: Any = os.environ.get("SUITE_EDITION") or None

test_modes = contextlib.ExitStack()


def digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def digests(texts: list[str]) -> list[str]:
    return [digest(text) for text in texts]


def render(tag: str, seed: str, kb: int) -> str:
    mark(tag, "render")
    return "".join(f'{seed} {number} ä😀"\n'.ljust(1000, "x") for number in range(kb))


def convert(tag: str, name: str, text: str, kb: int, ms: int = 0) -> str:
    """Records the digest of a text, and returns a text that depends on all of it."""
    mark(tag, name, digest(text), ms)
    return render("", digest(text), kb)


def assemble(texts: list[str]) -> str:
    return "".join(texts)


def append(text: str, suffix: str) -> str:
    return text + suffix


def doomed(tag: str, text: str) -> None:
    raise ValueError("unreadable")


def report(failure: Failure) -> None:
    tag, text = failure.args
    mark(tag, "callback", [digest(text), failure.error.message])


def sdk() -> list[object]:
    return [taskd_worker.__version__, os.getpid()]


def define(name: str) -> tuple[App, dict[str, Task[..., Any]]]:
    app = App(name, edition=EDITION, request_timeout=120)
    handlers: list[Callable[..., Any]] = [digest, digests, render, convert, assemble, append]
    handlers += [doomed, hold, sdk]
    tasks: dict[str, Task[..., Any]] = {handler.__name__: app.task(handler) for handler in handlers}
    tasks["doomed"].on_failure(report)

    def workflow(function: Callable[..., Any]) -> None:
        tasks[function.__name__] = app.workflow(function)

    async def book(flow: "taskd_worker.AsyncFlow", tag: str, batches: list[int], kb: int) -> list[str]:
        """Renders the pages of each batch concurrently, and returns their digests."""
        texts: list[str] = []
        for count in batches:
            names = [f"page-{len(texts) + number}" for number in range(count)]
            texts += await flow.all([flow.start(name, tasks["render"].step(tag, name, kb)) for name in names])
        return digests(texts)

    if not taskd_worker.__version__.startswith("0.6."):
        workflow(book)

    @workflow
    def questions(flow: Flow, tag: str, text: str, count: int) -> list[str]:
        steps = [tasks["digest"].step(f"{number}{text}") for number in range(count)]
        return flow.all([flow.start(f"question-{number}", step) for number, step in enumerate(steps)])

    @workflow
    def tidy(flow: Flow, tag: str, text: str, cleanups: int) -> None:
        """Registers cleanups with the text, and then fails."""
        for number in range(cleanups):
            name = f"cleanup-{number}"
            flow.cleanup(name, tasks["convert"].step(tag, name, f"{number}{text}", 0))
            flow.sleep(f"pause-{number}", "1ms")
        flow.run("doomed", tasks["doomed"].step(tag, text))

    @workflow
    def parent(flow: Flow, tag: str, text: str) -> Any:
        return flow.run("child", tasks["revise"].step(tag, text + "parent", 2))

    @workflow
    def revise(flow: Flow, tag: str, text: str, restarts: int) -> Any:
        revised = flow.run("append", tasks["append"].step(text, str(restarts)))
        if restarts:
            flow.restart(tag, revised, restarts - 1)
        return revised

    @workflow
    def handover(flow: Flow, tag: str, kb: int) -> str:
        """Has the text in its history while it waits."""
        text = flow.run("render", tasks["render"].step(tag, tag, kb))
        flow.signal("continue")
        return digest(text)

    @workflow
    def staged(flow: Flow, tag: str, stages: int) -> list[list[object]]:
        """Returns the SDK versions that made the decision and ran the step of each stage."""
        versions = []
        for number in range(stages):
            flow.signal(f"stage-{number}")
            decider = flow.value(f"decider-{number}", sdk)
            versions.append([decider[0], flow.run(f"step-{number}", tasks["sdk"].step())[0]])
            flow.run(f"done-{number}", tasks["convert"].step(tag, f"done-{number}", "", 0))
        return versions

    @workflow
    def pipeline(flow: Flow, tag: str, pages: list[str], plan: dict[str, int]) -> Any:
        """Scans and recognizes the pages, with one batch for each signal."""
        flow.cleanup("file", tasks["convert"].step(tag, "file", "".join(pages), 0))

        def stage(name: str, first: int, texts: list[str]) -> list[str]:
            started = []
            for number, text in enumerate(texts, first):
                step = tasks["convert"].step(tag, f"{name}-{number}", text, plan[name], plan["ms"])
                started.append(flow.start(f"{name}-{number}", step))
            return flow.all(started)

        recognized: list[str] = []
        for first in range(0, len(pages), plan["batch"]):
            flow.signal(f"batch-{first}")
            images = stage("scan", first, pages[first : first + plan["batch"]])
            recognized += stage("recognize", first, images)
        return flow.run("assemble", tasks["assemble"].step(recognized))

    if name.endswith(".testing"):
        test_modes.enter_context(app.testing())
    return app, tasks


app, _ = define(os.environ.get("SUITE_APP", "unused"))
