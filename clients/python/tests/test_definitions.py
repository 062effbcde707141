"""Validation at definition and at submission, and the specifics of test mode."""

import asyncio
import datetime
import json
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import shop
from processes import environment
from taskd_worker import App, Context, Snooze, TaskFailed, chain, context, group

CIRCULAR: list[Any] = []
CIRCULAR.append(CIRCULAR)


@pytest.mark.parametrize(
    ("value", "problem"),
    [
        (float("nan"), "it is nan"),
        ({"at": [datetime.date.min]}, "the value at ['at'][0] has the type date"),
        ({1: "a"}, "it has the key 1, which is not a string"),
        (b"x", "it has the type bytes"),
        (["\ud83d"], "the value at [0] contains a lone surrogate"),
        ({"\ud83d": 1}, "it contains a lone surrogate"),
        pytest.param(10**5000, "it is an integer with too many digits", id="huge"),
        (CIRCULAR, "is circular"),
    ],
)
def test_an_invalid_argument_is_named(value: Any, problem: str) -> None:
    with pytest.raises(TypeError, match=rf"argument 'b' of shop\.add is not JSON: .*{re.escape(problem)}"):
        shop.add.submit(1, value)


@pytest.mark.parametrize(
    ("mistake", "message"),
    [
        (lambda: shop.add.submit(1), "invalid arguments for shop.add: missing a required argument: 'b'"),
        (
            lambda: shop.echo.submit_many([("a",), ("é" * (16 << 20),)]),
            "the payload of shop.echo is too large",
        ),
        (lambda: shop.echo.submit_many(["ab"]), "one tuple of arguments per task"),
        (lambda: shop.add.using(retry=1), "did you mean 'retries'?"),
        (lambda: shop.add.using(slots=0), "invalid slots 0: expected an integer from 1 to 100000"),
        (lambda: shop.add.using(fifo="no"), "invalid fifo 'no'"),
        (lambda: App("a").workflow(slots=2, name="w")(lambda flow: None), "cannot have the option slots"),
        (lambda: App("a").workflow(fifo=True, name="w")(lambda flow: None), "cannot have the option fifo"),
        (lambda: shop.add.using(timeout="90"), "invalid timeout '90'"),
        (lambda: shop.add.using(at=datetime.datetime.max), "a datetime with a time zone"),
        (lambda: shop.add.using(debounce=1), "debounce requires unique"),
        (lambda: App("a").task(fair="{tenant}")(shop.add._function), "available placeholders are {a}, {b}"),
        (lambda: shop.app.task(name="add")(len), "shop.add is already defined"),
        (lambda: App("a").task(retry_on=[OSError()])(len), "expected exception classes"),
        (lambda: App("a").task(queue="a,b"), "invalid queue"),
        (lambda: App("a").task(injected=["db"])(len), "has no such parameter"),
        (lambda: shop.add.using(queue="mail"), "only where the task is defined"),
        (lambda: shop.add.on_failure(lambda: None), "takes one argument"),
        (lambda: shop.add.pipe(1).submit(), "has no previous step"),
        (lambda: shop.reindex.pipe(1), "refers to the piped argument 'item'"),
        (lambda: chain(shop.add.step(1, 2), group([])), "must end with a step"),
        (lambda: shop.app.handle("../status"), "invalid task ID"),
        (lambda: App("a", url="node:10680").handle("0" * 32).status(), "invalid taskd URL 'node:10680'"),
        (lambda: App("a", url="http://node:1o").handle("0" * 32).status(), "the port must be a number"),
        (lambda: App("a", token="a\r\nb").handle("0" * 32).status(), "invalid bearer token"),
    ],
)
def test_mistakes_are_reported_before_anything_is_sent(mistake: Callable[[], object], message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=re.escape(message)):
        mistake()


def test_options_become_fields_of_the_task_schema() -> None:
    @App("a").task(timeout="1h 30m", fair="{tenant}", lock="{{x}}/{n}", limit={"db/{tenant}": 4}, retries=2)
    def job(tenant: str, n: object = True) -> None: ...

    task = job.using(retries=None, key="{tenant}", delay=datetime.timedelta(seconds=1.5))
    assert json.loads(f"{{{task._call(['{n}'], {}).fields}}}") == {
        "kind": "a.job",
        "worker": True,
        "run_timeout": "5400000ms",
        "fair": "{n}",
        "lock": ["{x}/true"],
        "limit": {"db/{n}": 4},
        "idempotency_key": "a.job:{tenant}",
        "delay": "1500ms",
    }


def test_eager_test_mode_runs_hooks_and_nested_tasks_in_order() -> None:
    app, events = App("a"), []

    @app.around_task
    def hook(context: Context) -> Iterator[None]:
        try:
            yield
        except KeyError:
            events.append(f"{context.kind} raised")
            raise

    @app.task
    async def inner() -> None:
        raise KeyError

    @app.task
    def outer() -> str:
        handle = inner.submit()
        events.append(f"{context().kind} returned")
        return handle.id

    with app.testing() as tasks:
        handle = outer.submit()
        assert events == ["a.outer returned", "a.inner raised"]
        assert [task.state for task in tasks.submitted] == ["succeeded", "failed"]
        with pytest.raises(TaskFailed, match="KeyError"):
            app.handle(handle.result()).result()


def test_lazy_test_mode_debounces() -> None:
    with shop.app.testing(eager=False) as tasks:
        shop.reindex.submit(1, 1)
        handle = shop.reindex.submit(1, revision=2)
        assert [(task.args, task.kwargs, task.state) for task in tasks.submitted] == [
            ([1], {"revision": 2}, "queued")
        ]
        tasks.run()
        assert (handle.status().state, handle.result()) == ("succeeded", 2)


def test_queues_select_tasks_and_their_callbacks() -> None:
    app = App("a")
    app.task(len)
    app.task(queue="mail")(repr).on_failure(id)
    assert app._kinds(["default"]) == ["a.len"]
    assert app._kinds(["mail"]) == ["a.repr", "a.repr.on_failure"]
    assert len(app._kinds([])) == 3
    with pytest.raises(ValueError, match="no queue 'mial': its queues are default, mail"):
        app._kinds(["mial"])


def test_qualified_names_are_distinct_and_stable() -> None:
    app = App("shop", qualified_names=True)
    for module in ("shop.mail", "sms", "shop.a" + ".transport" * 6, "shop.b" + ".transport" * 6):

        def send() -> None: ...

        send.__module__ = module
        task = app.task(send)
    task.on_failure(id)
    app.task(name="fixed")(send)
    assert list(app._tasks) == [
        "shop.mail.send",
        "shop.sms.send",
        "shop.f592edcb-sport.transport.transport.transport.transport.send",
        "shop.d9bdf900-sport.transport.transport.transport.transport.send",
        "shop.e49fb1c1-port.transport.transport.transport.send.on_failure",
        "shop.fixed",
    ]


def test_a_script_has_the_kinds_of_its_module(tmp_path: Path) -> None:
    (tmp_path / "jobs").mkdir()
    (tmp_path / "jobs/__init__.py").touch()
    (tmp_path / "jobs/mail.py").write_text(
        "from taskd_worker import App\ndef send(): ...\nprint(App('a', qualified_names=True).task(send).kind)"
    )
    for arguments in (["jobs/mail.py"], ["-m", "jobs.mail"]):
        kind = subprocess.check_output(
            [sys.executable, *arguments], cwd=tmp_path, env=environment(), timeout=60
        )
        assert kind == b"a.jobs.mail.send\n"


def test_test_mode_runs_shutdown_hooks_on_the_loop_of_the_handlers() -> None:
    app, events = App("a"), []

    async def record_loop() -> None:
        events.append(asyncio.get_running_loop())

    app.on_shutdown(lambda: events.append("last"))
    app.on_shutdown(record_loop)
    task = app.task(record_loop)

    async def main() -> None:
        async with app.testing():
            await task.asubmit()

    for scenario in (app.testing()(task.submit), lambda: asyncio.run(main())):
        events.clear()
        scenario()
        assert events == [events[0], events[0], "last"]


def test_a_snoozed_task_waits_for_the_test() -> None:
    app = App("a")

    @app.task
    def poll() -> None:
        raise Snooze("1h")

    with app.testing() as tasks:
        handle = poll.submit()
        tasks.run()
        assert (handle.status().state, handle.status().attempts) == ("scheduled", 2)
        with pytest.raises(RuntimeError, match="has snoozed 1000 times"):
            for _ in range(1000):
                tasks.run()
