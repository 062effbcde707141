"""The `django.tasks` backend, with Django 6 or with the backport."""

import asyncio
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import date, timedelta
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import django
import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.core import checks
from django.db import connection, transaction
from django.test import TestCase, override_settings
from django.utils import timezone
from processes import WORKER, Dev, Worker, environment, until
from taskd_worker import App, Flow, TaskFailed, Testing, _django_db
from taskd_worker._client.transport import Request

os.environ["DJANGO_SETTINGS_MODULE"] = "mailer.settings"
django.setup()

from mailer import tasks  # noqa: E402
from taskd_worker.django import TaskdBackend, get_app, step, using  # noqa: E402
from taskd_worker.django._compat import exceptions, signals  # noqa: E402


@pytest.fixture(scope="module")
def worker(dev: Dev) -> Iterator[Worker]:
    arguments = ["--django", "mailer.settings", "--queue", "default", "--queue", "bulk", "--concurrency", "1"]
    with Worker(dev.directory, [*WORKER, "run", *arguments], environment(TASKD_URL=dev.url)) as worker:
        yield worker


def finished(result: Any) -> Any:
    until(lambda: result.refresh() or result.is_finished, "the task")
    return result


def signals_of(worker: Worker, result: Any) -> list[str]:
    lines = (worker.directory / "signals.log").read_text().splitlines()
    return [line.removeprefix(f"{result.id} ") for line in lines if line.startswith(result.id)]


def test_a_result_has_its_arguments_and_times(app: App, worker: Worker) -> None:
    enqueued = []

    def receiver(task_result: Any, **_: object) -> None:
        enqueued.append((task_result.id, task_result.status))

    signals.task_enqueued.connect(receiver)
    id = finished(tasks.send.using(priority=7).enqueue("ada", path="x" * 5000)).id
    result = tasks.send.get_result(id)
    assert (result.status, result.return_value) == ("SUCCESSFUL", {"to": "ada", "path": "x" * 5000})
    assert (result.args, result.kwargs, result.task.priority) == (["ada"], {"path": "x" * 5000}, 7)
    assert result.enqueued_at <= result.started_at <= result.finished_at
    assert (enqueued, signals_of(worker, result)) == ([(id, "READY")], ["RUNNING 1", "SUCCESSFUL 1"])
    with pytest.raises(exceptions.TaskResultMismatch):
        tasks.describe.get_result(id)


def test_a_result_without_a_json_form_raises_when_it_is_read(app: App, worker: Worker) -> None:
    result = finished(tasks.opaque.enqueue())
    assert result.status == "SUCCESSFUL"
    with pytest.raises(ValueError, match=r"succeeded, but .* was not stored"):
        _ = result.return_value


def test_a_failure_has_its_error_and_attempts(app: App, worker: Worker) -> None:
    result = finished(tasks.send.enqueue(""))
    assert (result.status, result.attempts, result.errors[0].exception_class) == ("FAILED", 2, ValueError)
    assert result.errors[0].traceback.endswith("ValueError: no recipient\n")
    assert signals_of(worker, result) == ["RUNNING 1", "RUNNING 2", "FAILED 2"]


def test_async_tasks_receive_the_context(app: App, worker: Worker) -> None:
    id = finished(asyncio.run(tasks.describe.aenqueue())).id
    assert asyncio.run(tasks.describe.aget_result(id)).return_value == [id, 1, "bulk"]


def test_deferred_tasks_and_other_queues_wait(app: App, worker: Worker) -> None:
    tomorrow = timezone.now().replace(microsecond=0) + timedelta(days=1)
    deferred = tasks.send.using(run_after=tomorrow, priority=9).enqueue("ada")
    unserved = tasks.send.using(queue_name="unserved", priority=9).enqueue("ada")
    finished(tasks.send.enqueue("ada"))
    assert [tasks.send.get_result(result.id) for result in (deferred, unserved)] == [deferred, unserved]
    assert (deferred.status, unserved.status) == ("READY", "READY")


def test_database_connections_are_closed_between_tasks(app: App, worker: Worker) -> None:
    assert [finished(tasks.inherits_connection.enqueue()).return_value for _ in range(2)] == [False, False]


@pytest.mark.parametrize(
    ("path", "message"),
    [("mailer.tasks.undecorated", "decorated with @task"), ("mailer.script.main", "is not imported")],
)
def test_unknown_functions_are_left_for_another_worker(
    dev: Dev, worker: Worker, tmp_path: Path, path: str, message: str
) -> None:
    @App("mailer", url=dev.url).task
    def default(*args: str) -> None: ...

    handle = default.submit(path, str(tmp_path / "ran"))
    until(lambda: handle.status().attempts > 1 and message in worker.log(), "a second assignment")
    handle.cancel()
    with pytest.raises(TaskFailed, match="state cancelled"):
        handle.result(30)
    assert not (tmp_path / "ran").exists()


def test_invalid_input_is_rejected(app: App) -> None:
    with pytest.raises(TypeError, match=r"argument 'path' of mailer\.tasks\.send is not JSON"):
        tasks.send.enqueue("ada", path={1, 2})
    for id in ("123", "0" * 32):
        with pytest.raises(exceptions.TaskResultDoesNotExist):
            tasks.send.get_result(id)


def test_system_checks() -> None:
    assert checks.run_checks() == []
    options = {"ULR": "", "TASK_OPTIONS": {"retries": -1}}
    backend = {"BACKEND": "taskd_worker.django.TaskdBackend", "QUEUES": ["a b"], "OPTIONS": options}
    with override_settings(TASKS={"default": backend}):
        assert [error.id for error in checks.run_checks()] == ["taskd.E001", "taskd.E002", "taskd.E003"]


def test_options_and_keys_belong_to_one_function(app: App, dev: Dev) -> None:
    def enqueue(task: Any, *args: object, **options: Any) -> str:
        return using(task, debounce="1h", **options).using(priority=3).enqueue(*args).id

    id = enqueue(tasks.deliver, "a", "first")
    assert enqueue(tasks.deliver, "a", "second") == id
    assert id not in (enqueue(tasks.deliver, "b", ""), enqueue(tasks.send, "", unique="a"))
    spec = dev.get(f"/v1/tasks/{id}")["spec"]
    assert (spec["name"], spec["priority"]) == ("mailer.tasks.deliver", 3)
    assert spec["rules"]["keys"]["rate_key"] == "mailer.mailer.tasks.deliver"


@pytest.mark.parametrize(("how", "attempts", "error"), [("reset", 4, "OSError"), ("bug", 2, "KeyError")])
def test_retry_rules_headers_and_callbacks(
    app: App, worker: Worker, tmp_path: Path, how: str, attempts: int, error: str
) -> None:
    report = tmp_path / "report"
    result = finished(tasks.deliver.enqueue(how, str(report)))
    assert signals_of(worker, result) == [
        *(f"RUNNING {n + 1}" for n in range(attempts)),
        f"FAILED {attempts}",
    ]
    assert until(lambda: report.exists() and report.read_text(), "the callback") == f"{result.id} {error} eu"


def test_typed_tasks_run_in_test_mode(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    backend = {"BACKEND": "taskd_worker.django.TaskdBackend", "OPTIONS": {"TYPED": True}}
    with override_settings(TASKS={"default": backend}), get_app().testing(), transaction.atomic():
        result = finished(tasks.following.enqueue(date(2030, 1, 1)))
        assert (result.args, result.return_value) == (["2030-01-01"], {1: date(2030, 1, 2)})
        assert not transaction.get_rollback(), "the transaction of the test was aborted"
    connection.close()


def test_other_backends_ignore_the_options(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    backend = {"BACKEND": f"{signals.__package__}.backends.immediate.ImmediateBackend"}
    with override_settings(TASKS={"default": backend}):
        assert get_app().name == "django"
        assert using(tasks.send, retries=3).enqueue("ada").return_value["to"] == "ada"
        get_app().schedule("other", "@daily", step(tasks.describe))
        with get_app().testing() as testing, pytest.raises(TypeError, match="has another BACKEND"):
            testing.stub(tasks.send, print)


def test_a_schedule_runs_a_task_with_its_options(dev: Dev, tmp_path: Path) -> None:
    (tmp_path / "periodic_settings.py").write_text(
        "from mailer.settings import *\n"
        "TASKS['default']['OPTIONS'].update(NAME='periodic', MODULES=['periodic'])\n"
    )
    (tmp_path / "periodic.py").write_text(
        "from mailer.tasks import send\n"
        "from taskd_worker.django import get_app, step, using\n"
        "urgent = using(send, slots=2, fifo=True).using(priority=5, queue_name='bulk')\n"
        "get_app().schedule('digest', '@every 1s', step(urgent, 'ada', path='p'))\n"
    )
    command = [*WORKER, "run", "--django", "periodic_settings", "--queue", "bulk", "--concurrency", "2"]
    with Worker(tmp_path, command, environment(TASKD_URL=dev.url)):
        runs = "/v1/tasks?kind=periodic.bulk&state=succeeded"
        run = until(lambda: dev.get(runs)["tasks"], "a run")[0]
    App("test", url=dev.url)._client.request(Request("POST", "/v1/schedules/periodic-digest/pause", b"{}"))
    spec = run["spec"]
    assert (spec["name"], spec["priority"], spec["retries"]["max"]) == ("mailer.tasks.send", 5, 1)
    assert (spec["rules"]["placing"]["slots"], spec["rules"]["fifo"]) == (2, True)
    backend = {"BACKEND": "taskd_worker.django.TaskdBackend", "QUEUES": []}
    with override_settings(TASKS={"default": {**backend, "OPTIONS": {"NAME": "periodic", "URL": dev.url}}}):
        result = tasks.send.get_result(run["id"])
    assert (result.args, result.return_value) == (["ada"], {"to": "ada", "path": "p"})


def test_a_worker_declares_only_the_queues_whose_tasks_it_has_imported() -> None:
    # The leader would otherwise pause the schedules of a Django app that only other workers install.
    script = (
        "from taskd_worker._worker import loading\n"
        "config = dict(target=None, celery=None, django='mailer.settings', backend='default', pool=None)\n"
        "config['queues'] = ['default']\n"
        "print(*loading.describe(loading.load(config), config)['declaration']['other_kinds'])\n"
    )
    kinds = subprocess.check_output([sys.executable, "-c", script], env=environment(), text=True).split()
    assert "mailer.bulk" in kinds
    assert "mailer.unserved" not in kinds


def test_invalid_steps_are_rejected() -> None:
    with pytest.raises(TypeError, match="decorated with @task"):
        step(tasks.undecorated, "path")
    with pytest.raises(TypeError, match="is not JSON"):
        step(tasks.send, object())
    with edition(), pytest.raises(TypeError, match="missing a required argument: 'to'"):
        step(tasks.send)
    with pytest.raises(ValueError, match="without key or at"):
        get_app().schedule("late", "@daily", step(tasks.send.using(run_after=timezone.now()), "ada"))


@pytest.mark.parametrize("mock", [Mock, AsyncMock])
def test_a_stub_replaces_one_task_of_a_queue(
    mock: type[Mock], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    day = date(2030, 1, 1)
    stub = mock(side_effect=[OSError(), {7: day}])
    with edition(TASK_OPTIONS={"retries": 1}) as testing:
        testing.stub(tasks.following, print)
        testing.stub(tasks.following, stub)
        stubbed, real = tasks.following.enqueue(day), tasks.send.enqueue("ada")
        testing.run()
        assert (finished(stubbed).attempts, stubbed.return_value) == (2, {7: day})
        assert finished(real).return_value["to"] == "ada"
        stub.assert_called_with(day)
    with edition(TASK_OPTIONS={"retries": 1}):
        assert step(tasks.following, day).submit().result() == {1: date(2030, 1, 2)}


def test_a_stub_leaves_the_failure_callback(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    with get_app().testing() as testing:
        testing.stub(tasks.deliver, Mock(side_effect=ZeroDivisionError))
        result = tasks.deliver.using(queue_name="bulk").enqueue("reset", "report")
    assert Path("report").read_text() == f"{result.id} ZeroDivisionError eu"


def test_an_async_test_runs_queries_and_async_functions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)

    async def main() -> list[str]:
        async with get_app().testing() as testing:
            testing.stub(tasks.opaque, AsyncMock(return_value=1))
            enqueued = [tasks.opaque, tasks.describe, tasks.inherits_connection]
            return [(await task.aget_result((await task.aenqueue()).id)).status for task in enqueued]

    assert async_to_sync(main)() == ["SUCCESSFUL"] * 3
    connection.close()


def test_a_workflow_of_another_app_runs_a_stubbed_task(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    other = App("other", edition="0.7")

    @other.workflow
    def welcome(flow: Flow) -> list[str]:
        return [flow.run(f"mail {size}", step(tasks.send, "x" * size)) for size in (20_000, 1, 2)]

    with other.testing() as testing:
        testing.stub(tasks.send, lambda to: str(len(to)))
        assert welcome.submit().result() == ["20000", "1", "2"]


@pytest.mark.parametrize(
    "task", [tasks.app_inherits_connection, tasks.async_inherits_connection, tasks.threads_inherit_connection]
)
def test_connections_are_closed_between_tasks_of_an_app(app: App, worker: Worker, task: Any) -> None:
    assert [task.submit().result(30) for _ in range(2)] == [False, False]


def test_overlapping_async_tasks_replace_only_a_broken_connection(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)

    def attempt(query: Any = tasks.inherits_connection.call) -> bool:
        with _django_db.in_shared_thread():
            return asyncio.run(sync_to_async(query)())

    with _django_db.in_shared_thread():
        assert [attempt(), attempt()] == [False, True]
        monkeypatch.setattr("django.db.backends.sqlite3.base.DatabaseWrapper.is_usable", lambda _: False)
        attempt(lambda: setattr(connection, "errors_occurred", True))
        assert not attempt()


def test_the_edition_selects_defaults() -> None:
    def configured(**options: object) -> Any:
        backend = {"BACKEND": "taskd_worker.django.TaskdBackend", "OPTIONS": options}
        return TaskdBackend("default", backend)

    backend = configured(EDITION="0.5", CAPTURE_LOGS=False)
    assert (backend._app()._typed, backend._app()._capture_logs, list(backend.check())) == (True, False, [])
    (problem,) = configured(EDITION="5").check()
    assert (problem.id, "unknown edition '5'" in problem.msg) == ("taskd.E003", True)


@contextmanager
def edition(**options: object) -> Iterator[Testing]:
    backend = {"BACKEND": "taskd_worker.django.TaskdBackend", "OPTIONS": {"EDITION": "0.5", **options}}
    with override_settings(TASKS={"default": backend}), get_app().testing(eager=False) as testing:
        yield testing
    connection.close()


@pytest.mark.parametrize("is_async", [False, True])
def test_an_edition_enqueues_on_commit(
    is_async: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    enqueue = async_to_sync(tasks.send.aenqueue) if is_async else tasks.send.enqueue
    announced = []

    def receiver(task_result: Any, **_: object) -> None:
        announced.append(task_result.id)

    signals.task_enqueued.connect(receiver)
    with edition() as testing:
        ids = [enqueue("outside").id]
        with transaction.atomic():
            ids.append(enqueue("committed").id)
            with suppress(KeyError), transaction.atomic():
                enqueue("rolled back")
                raise KeyError
            with pytest.raises(ValueError, match="too large"):
                enqueue("x" * (32 << 20))
            with pytest.raises(ValueError, match="lock or limit has 129 bytes"):
                using(tasks.send, lock="x" * 129).enqueue("ada")
            assert [task.id for task in testing.submitted] == announced == ids[:1]
        assert [task.id for task in testing.submitted] == announced == ids


def test_a_commit_resolves_a_key_to_the_existing_task(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with edition() as testing:
        with transaction.atomic():
            results = [using(tasks.send, key="7").enqueue("ada") for _ in range(2)]
        assert [result.id for result in results] == [task.id for task in testing.submitted] * 2


def test_a_result_is_ready_until_its_transaction_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with edition() as testing:
        with transaction.atomic():
            kept = tasks.send.enqueue("ada")
            with transaction.atomic():
                dropped = tasks.send.enqueue("bob")
                async_to_sync(dropped.arefresh)()
                transaction.set_rollback(True)
            with pytest.raises(exceptions.TaskResultDoesNotExist):
                dropped.refresh()
            kept.refresh()
            assert (kept.status, tasks.send.get_result(kept.id).args) == ("READY", ["ada"])
        testing.run()
        kept.refresh()
        assert kept.status == "SUCCESSFUL"


@pytest.mark.parametrize("rolled_back", [None, "default", "other"])
def test_a_task_waits_for_all_databases(
    rolled_back: str | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with edition() as testing:
        with transaction.atomic("other"):
            with transaction.atomic():
                tasks.send.enqueue("ada")
                if rolled_back:
                    transaction.set_rollback(True, rolled_back)
            assert not testing.submitted
        assert len(testing.submitted) == (0 if rolled_back else 1)


def test_the_option_and_a_test_case_enqueue_immediately(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with edition(ENQUEUE_ON_COMMIT=False) as testing, transaction.atomic():
        assert tasks.send.enqueue("ada").id == testing.submitted[0].id
    with edition() as testing:
        blocks = TestCase._enter_atomics()
        try:
            assert tasks.send.enqueue("ada").id == testing.submitted[0].id
            with TestCase.captureOnCommitCallbacks(execute=True), transaction.atomic():
                later = tasks.send.enqueue("bob")
                assert len(testing.submitted) == 1
            assert later.id == testing.submitted[1].id
        finally:
            TestCase._rollback_atomics(blocks)


def test_a_database_without_autocommit_delays_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setitem(connection.settings_dict, "AUTOCOMMIT", False)
    connection.close()
    with edition() as testing:
        with transaction.atomic():
            result = tasks.send.enqueue("ada")
        transaction.commit()
        assert [task.id for task in testing.submitted] == [result.id]
