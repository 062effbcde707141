"""The Celery application in `frameworks/celery_shop.py`, on a node and in `taskd-worker run --celery`."""

import contextlib
import importlib
import json
import os
import re
import signal
import socket
import sqlite3
import sys
import uuid
from collections.abc import Iterator
from datetime import datetime, timedelta, timezone
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from harness.cluster import Cluster, Node, short_fence, single_node
from harness.journal import read_journal
from harness.processes import DEADLINE_S, Process, free_port, poll, run
from harness.proxy import Proxy
from harness.sdks import CLIENTS
from taskd_worker import App, RequestError, ResultExpired

celery: Any = importlib.import_module("celery")
errors: Any = importlib.import_module("celery.exceptions")
kombu: Any = importlib.import_module("kombu")
kombu_errors: Any = importlib.import_module("kombu.exceptions")
publishing: Any = importlib.import_module("taskd_worker.celery._publishing")
slots: Any = importlib.import_module("taskd_worker.celery._slots")
shop: Any = importlib.import_module("frameworks.celery_shop")

PYTHONPATH = os.pathsep.join([str(Path(__file__).parent), str(CLIENTS / "python/src")])
WORKER = [sys.executable, "-m", "taskd_worker"]
IMPATIENT_WORKER = """
import runpy
from taskd_worker._worker import pool

pool._SLOW_START_SECONDS = 0
runpy.run_module("taskd_worker", run_name="__main__")
"""
APP = ["--celery", "frameworks.celery_shop"]
SETTINGS = {"coordination.session_timeout": "20s"}
ESTABLISHED = {"imports": ["frameworks.celery_established"]}
LOADER = "taskd_worker.celery:Loader"


class Site:
    """A node, the workers of the application, and the directory in which their tasks leave events."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path, node: Node, **options: object) -> None:
        self.directory = directory
        self.node = node
        self.options = {**shop.app.conf.broker_transport_options, "url": node.url, **options}
        self._stack = stack

    def start(self, *arguments: str, settings: dict[str, object] | None = None, **env: str) -> Process:
        options = {key: value for key, value in self.options.items() if key != "outbox"}
        env["SHOP_SETTINGS"] = json.dumps({"broker_transport_options": options, **(settings or {})})
        log = self.directory / f"worker-{uuid.uuid4().hex[:8]}.log"
        worker = Process([*WORKER, "run", *APP, *arguments], log, env={"PYTHONPATH": PYTHONPATH, **env})
        self._stack.callback(worker.close)
        return worker

    def worker(self, *arguments: str, settings: dict[str, object] | None = None, **env: str) -> Process:
        worker = self.start("--concurrency", "2", *arguments, settings=settings, **env)
        worker.until("the worker connects", lambda: "is connected" in worker.output())
        return worker

    @contextlib.contextmanager
    def selected(self) -> Iterator["Site"]:
        """Directs the application in this process to the site."""
        previous = shop.app.conf.broker_transport_options
        shop.app.conf.broker_transport_options = self.options
        shop.app._after_fork()
        try:
            yield self
        finally:
            shop.app.conf.broker_transport_options = previous

    def events(self, prefix: str = "") -> list[str]:
        return [line for line in read_journal(self.directory / "events") if line.startswith(prefix)]

    def wait_for(self, prefix: str, count: int = 1) -> list[str]:
        poll(f"the event {prefix!r}", lambda: len(self.events(prefix)) >= count)
        return self.events(prefix)

    def close(self) -> None:
        self._stack.close()

    def open(self, gate: str) -> None:
        (self.directory / gate).touch()

    def remove_schedule(self, name: str) -> None:
        """Retries, because a new leader first waits for the workers to reconnect."""

        def is_removed() -> bool:
            self.node.cli("schedule", "remove", name, check=False)
            return all(each["name"] != name for each in self.node.get("/v1/schedules")["schedules"])

        poll("the removal", is_removed)

    def task(self, result: Any) -> Any:
        return self.node.get(f"/v1/tasks/{result.id.replace('-', '')}")


@pytest.fixture(scope="module")
def running() -> Iterator[list[Site]]:
    sites: list[Site] = []
    yield sites
    for site in sites:
        site.close()


@pytest.fixture
def shared(
    running: list[Site], request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, taskd: Path
) -> Iterator[Site]:
    """A node and a worker. They are replaced after a failed test, which may have left them blocked."""
    if not running:
        directory = tmp_path_factory.mktemp("celery")
        with contextlib.ExitStack() as stack:
            node = stack.enter_context(contextlib.closing(single_node(taskd, directory, SETTINGS)))
            Site(stack, directory, node).worker("--name", "main")
            running.append(Site(stack.pop_all(), directory, node))
    failures = request.session.testsfailed
    yield running[0]
    if request.session.testsfailed > failures:
        with contextlib.closing(running.pop()) as site:
            for log in site.directory.glob("*.log"):
                print(f"{log}:\n{log.read_text(errors='replace')[-4000:]}")


@pytest.fixture
def site(shared: Site) -> Iterator[Site]:
    with shared.selected():
        yield shared


@pytest.fixture
def other(shared: Site, stack: contextlib.ExitStack, tmp_path: Path) -> Site:
    """Another application on the shared node. It has no workers."""
    return stack.enter_context(
        Site(stack, tmp_path, shared.node, name=f"app{uuid.uuid4().hex[:8]}").selected()
    )


def get(result: Any) -> Any:
    return result.get(timeout=DEADLINE_S)


def tag() -> str:
    return uuid.uuid4().hex


def test_a_task_has_its_name_its_id_and_readable_arguments(site: Site) -> None:
    result = shop.add.delay("größe", y="!")
    assert get(result) == "größe!"
    spec = site.task(result)["spec"]
    payload = json.loads(spec["payload"])
    assert (spec["kind"], spec["name"]) == ("shop.add", "shop.add")
    assert (payload["args"], payload["kwargs"]) == (["größe"], {"y": "!"})
    value = [datetime.now(timezone.utc), uuid.uuid4(), b"\xff", float("inf"), "\ud800"]
    assert get(shop.echo.delay(value)) == value


def test_a_task_without_acks_late_needs_no_new_process(site: Site) -> None:
    assert len({get(shop.pid.delay()) for _ in range(6)}) <= 2


def test_a_failure_raises_the_original_exception_and_joins_a_failure_group(site: Site) -> None:
    for detail in ("tea", "x" * 10_000):
        result = shop.fail.apply_async([detail], link_error=shop.errback.s())
        with pytest.raises(shop.OutOfStock) as raised:
            get(result)
        assert raised.value.args == (detail,)
        assert "raise OutOfStock" in result.traceback
        assert site.events(f"errback {result.id}") == [f"errback {result.id} OutOfStock"]
    assert "OutOfStock" in str(site.node.get("/v1/failures?kind=shop.fail")["groups"][0]["error"])


def test_an_errback_that_raises_does_not_replace_the_failure(site: Site) -> None:
    with pytest.raises(shop.OutOfStock):
        get(shop.fail.apply_async(link_error=shop.fail.si()))
    ignored = shop.fail.apply_async(link_error=shop.fail.si(), ignore_result=True)
    poll("the failure", lambda: site.task(ignored)["state"] == "failed")


def test_retries_are_attempts_of_one_task(site: Site) -> None:
    recovered, exhausted = shop.flaky.delay(2), shop.flaky.delay(3)
    assert get(recovered) == 2
    assert len(site.node.attempts(site.task(recovered)["id"])) == 3
    assert len(site.events(f"on_retry {recovered.id}")) == 2
    with pytest.raises(shop.OutOfStock, match="2"):
        get(exhausted)

    waiting = shop.flaky.delay(1, countdown=3600)
    poll("the retry", lambda: site.task(waiting)["state"] == "retrying")
    assert waiting.state == "RETRY"
    assert isinstance(waiting.result, shop.OutOfStock)
    waiting.revoke()
    assert waiting.state == "REVOKED"


def test_a_result_follows_retries_with_other_arguments(site: Site) -> None:
    assert get(shop.count_down.delay(6)) == 6


def test_a_reused_id_runs_again(site: Site) -> None:
    for id in (tag(), str(uuid.uuid4())):
        assert [get(shop.echo.apply_async([number], task_id=id)) for number in range(6)] == list(range(6))


def test_the_publisher_sees_that_another_process_has_reused_its_id(site: Site) -> None:
    first = shop.echo.delay("old")
    assert get(shop.publish.delay("new", first.id)) is None
    assert get(first) == "new"


@pytest.mark.parametrize("old_slot", [1, 4, 9])
def test_an_older_task_does_not_hide_results_when_the_first_uses_of_an_id_are_forgotten(
    site: Site, old_slot: int
) -> None:
    id, cluster = str(uuid.uuid4()), shop.app.backend._cluster
    cluster.submit(slots.task_id(cluster, id, old_slot), {"kind": cluster.record_kind})
    assert [get(shop.echo.apply_async([number], task_id=id)) for number in range(5)] == list(range(5))


def test_a_generated_id_needs_one_request(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = shop.app.backend._cluster
    shop.add.delay(1, 1)
    monkeypatch.setattr(cluster, "_send", send := Mock(wraps=cluster._send))
    shop.add.delay(1, 1)
    assert send.call_count == 1


def test_a_rerun_does_not_repeat_a_message_whose_id_was_reused_meanwhile(site: Site) -> None:
    gate, id = tag(), tag()
    parent = shop.crash_after_publishing.delay(gate, id, f"{gate}-reused")
    site.wait_for(f"child {gate}")
    assert [get(shop.echo.apply_async([number], task_id=id)) for number in range(2)] == [0, 1]
    site.open(f"{gate}-reused")
    assert get(parent) == gate
    assert shop.app.AsyncResult(id).result == 1
    assert get(shop.echo.apply_async([2], task_id=id)) == 2


def test_a_retried_envelope_publishes_its_message_once(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    id, backend = tag(), shop.app.backend
    assert get(shop.echo.apply_async(["first"], task_id=id)) == "first"
    with monkeypatch.context() as patch:
        patch.setattr(backend._cluster, "submit", submit := Mock())
        shop.echo.apply_async(["enclosed"], task_id=id, taskd_outbox=object())
    # The first attempt has failed before its submission.
    for attempt, expected in ((2, "enclosed"), (3, "later")):
        publishing.run_envelope(
            backend._cluster, backend, Mock(_start=submit.call_args[0][1], attempt=attempt)
        )
        assert get(shop.app.AsyncResult(id)) == expected
        assert get(shop.echo.apply_async(["later"], task_id=id)) == "later"


def test_revoke_cancels_all_waiting_messages_with_the_id(site: Site) -> None:
    id = tag()
    for _ in range(2):
        shop.echo.apply_async(["later"], task_id=id, countdown=3600)
    assert get(shop.echo.apply_async(["now"], task_id=id)) == "now"
    shop.app.control.revoke(id)
    site.wait_for(f"task_revoked {id}", 2)


@pytest.mark.parametrize("fixture", ["site", "connection"])
def test_revoking_a_list_takes_one_request_per_waiting_task(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, fixture: str
) -> None:
    site = request.getfixturevalue(fixture)
    results = [shop.echo.apply_async(["x" * size], countdown=3600) for size in [1, 10_000] * 10]
    cluster = shop.app.backend._cluster
    monkeypatch.setattr(cluster, "_send", send := Mock(wraps=cluster._send))
    shop.app.control.revoke([result.id for result in results])
    assert send.call_count <= len(results) + 8
    assert {result.state for result in results} == {"REVOKED"}
    assert shop.echo.apply_async([1], task_id=results[0].id).state == "REVOKED"
    for result in results if fixture == "site" else ():
        site.wait_for(f"task_revoked {result.id}")


def test_revoke_cancels_a_message_that_precedes_its_marker(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    result, submit = shop.echo.apply_async([1], countdown=3600), publishing._revocation._submit_markers

    def publish_first(*args: Any) -> None:
        shop.echo.apply_async([2], task_id=result.id, countdown=3600)
        submit(*args)

    monkeypatch.setattr(publishing._revocation, "_submit_markers", publish_first)
    result.revoke()
    site.wait_for(f"task_revoked {result.id}", 2)


def test_a_repeated_revoke_completes_an_interrupted_one(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    result = shop.echo.apply_async([1], countdown=3600)
    with monkeypatch.context() as patch, pytest.raises(kombu_errors.OperationalError):
        unavailable = Mock(side_effect=RequestError("unavailable"))
        patch.setattr(type(shop.app.backend._cluster), "submit_all", unavailable)
        result.revoke()
    result.revoke()
    site.wait_for(f"task_revoked {result.id}")


def test_a_chord_receives_a_forgotten_result(site: Site) -> None:
    first, second = tag(), tag()
    chord = celery.chord([shop.hold.s(first), shop.hold.s(second).set(countdown=1)], shop.echo.s())()
    site.wait_for(f"start {second}")
    site.open(first)
    member = chord.parent.results[0]
    assert get(member) == first
    member.forget()
    site.open(second)
    assert get(chord) == [first, second]


def test_a_replacement_bypasses_the_transaction_that_it_aborts(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, connection = shop.app.backend._cluster, Mock(in_atomic_block=True)
    monkeypatch.setattr(cluster, "_django_alias", "default")
    monkeypatch.setitem(sys.modules, "django.db", Mock(connections={"default": connection}))
    monkeypatch.setattr(shop.echo, "on_replace", lambda _: cluster.open_transaction())
    assert cluster.open_transaction() is connection
    assert shop.echo.replace(shop.add.s(1, 2)) is None
    monkeypatch.setattr(shop.echo.request, "is_eager", True)
    assert shop.echo.replace(shop.add.s(1, 2)) is connection


def test_a_chord_gains_a_member_only_if_the_transaction_commits(monkeypatch: pytest.MonkeyPatch) -> None:
    connection, delivery = Mock(), Mock(added=[])
    monkeypatch.setattr(shop.app.backend._cluster, "open_transaction", lambda: connection)
    monkeypatch.setattr(publishing._delivery, "current", lambda: delivery)
    shop.app.backend.add_to_chord("chord", Mock(id="member"))
    assert not delivery.added
    connection.on_commit.call_args[0][0]()
    assert delivery.added == ["member"]


def test_revoke_discards_the_retry_of_a_superseded_task(site: Site) -> None:
    id = shop.poll.delay(gate := tag(), "retry with other arguments").id
    site.wait_for(f"start {gate}")
    assert get(shop.echo.apply_async([1], task_id=id)) == 1
    shop.app.control.revoke(id)
    site.open(gate)
    poll("the retry", lambda: site.events(f"task_revoked {id}") or site.events(f"start {gate}")[1:])
    assert len(site.events(f"start {gate}")) == 1


@pytest.mark.parametrize("fault", ["full", "crash"])
def test_an_accepted_retry_is_not_reported_as_a_failure(other: Site, fault: str) -> None:
    # With one process, the failure callback precedes the body of the chord.
    worker = other.start("--concurrency", "1", settings={"imports": ["frameworks.celery_interruptions"]})
    other.open(fault)
    members = [shop.count_down.s(1).on_error(shop.errback.s()), shop.extend_and_retry.s()]
    chord = celery.chord(members, shop.echo.s())()
    if fault == "full":
        worker.until("the retries wait for their pins", lambda: len(other.events("rejected")) >= 6)
        assert not chord.parent.results[0].ready()
        (other.directory / fault).unlink()
    assert get(chord) == [1, "retried", "added"]
    assert not other.events("errback")


def test_a_revoked_message_receives_its_rejected_pin(site, monkeypatch):
    cluster, id = shop.app.backend._cluster, tag()
    assert get(shop.echo.apply_async([1], task_id=id)) == 1
    with monkeypatch.context() as patch:
        patch.setattr(type(cluster), "submit_all", lambda *_: {})
        patch.setattr(publishing._vacancies, "try_to_support", lambda *_: False)
        shop.echo.apply_async([2], task_id=id, countdown=3600)
    supports = list(publishing._fields_of(cluster, cluster.view(slots.last(cluster, id).id))["supports"])
    assert slots.unused(cluster, supports)
    shop.app.control.revoke(id)
    site.wait_for(f"task_revoked {id}")
    assert not slots.unused(cluster, supports)


def test_only_a_revocation_discards_later_messages_with_the_id(site: Site) -> None:
    cancelled, revoked = (shop.add.apply_async((1, 1), countdown=3600) for _ in range(2))
    site.node.post(f"/v1/tasks/{site.task(cancelled)['id']}/cancel", {})
    revoked.revoke()
    assert get(shop.add.apply_async((1, 2), task_id=cancelled.id)) == 3
    assert shop.add.apply_async((1, 2), task_id=revoked.id).state == "REVOKED"


def test_a_nearly_full_log_repeats_no_task_and_fails_no_chord(other: Site) -> None:
    other.worker(settings={"imports": ["frameworks.celery_full_log"]})
    chord = celery.chord([shop.add.s(1, 1)], shop.echo.s())()
    failed = shop.fail.apply_async(["x" * 10_000], link_error=shop.errback.s())
    with pytest.raises(errors.BackendStoreError, match="OutOfStock"):
        get(failed)
    assert other.events("errback") == [f"errback {failed.id} OutOfStock"]

    exhausted = shop.flaky.delay(100)
    with pytest.raises(shop.OutOfStock, match="2"):
        get(exhausted)
    assert other.task(exhausted)["attempt_count"] == 3
    assert get(chord) == [2]
    assert (other.directory / "rejected").exists()


def test_the_configured_time_limit_applies(other: Site) -> None:
    other.worker(settings={"task_time_limit": 0.3})
    with pytest.raises(errors.TimeLimitExceeded):
        get(shop.hold.delay(tag()))


def test_pickled_messages_have_placeholders_and_retry_as_attempts(
    other: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(kombu_errors.ContentDisallowed):
        shop.limited.apply_async(["acme"], serializer="pickle")
    accepted = ["json", "pickle"]
    monkeypatch.setitem(shop.app.conf, "accept_content", accepted)
    other.worker(settings={"accept_content": accepted, "task_serializer": "pickle"}, C_FORCE_ROOT="1")
    assert get(shop.limited.apply_async(["acme"], serializer="pickle")) == "acme"
    retried = shop.flaky.apply_async((1,), serializer="pickle")
    assert get(retried) == 1
    assert other.task(retried)["attempt_count"] == 2


def test_an_eta_waits_in_the_cluster_and_an_expired_task_is_revoked(site: Site) -> None:
    later, expired = shop.add.apply_async((1, 1), countdown=3600), shop.add.apply_async((1, 1), expires=-1)
    assert site.task(later)["state"] == "scheduled"
    [scheduled] = shop.app.control.inspect().scheduled()["celery@main"]
    assert (scheduled["request"]["id"], scheduled["request"]["args"]) == (later.id, [1, 1])
    with pytest.raises(errors.TaskRevokedError, match="expired"):
        get(expired)
    assert site.events(f"task_revoked {expired.id}")[0].endswith("expired=True")
    later.revoke()
    assert site.wait_for(f"task_revoked {later.id}")[0].endswith("terminated=False expired=False")
    assert later.state == "REVOKED"


@pytest.mark.parametrize("size", [10, 10_000])
def test_progress_is_visible_while_the_task_runs(site: Site, size: int) -> None:
    gate, meta = tag(), {"text": "x" * size}
    result = shop.hold.delay(gate, meta)
    poll("the start", lambda: result.state == "STARTED")
    site.open(f"{gate}-started")
    poll("the report", lambda: "PROGRESS" in str(site.task(result)["progress"]))
    assert (result.state, result.info) == ("PROGRESS", meta)
    assert [task["id"] for task in shop.app.control.inspect().active()["celery@main"]] == [result.id]
    for id, expected in ((result.id, [result.id]), (tag(), [])):
        assert list(shop.app.control.inspect().query_task([id])["celery@main"]) == expected
    states = []

    def on_message(message: Any) -> None:
        states.append(message["status"])
        site.open(gate)

    assert result.get(timeout=DEADLINE_S, on_message=on_message) == gate
    assert states == ["PROGRESS", "SUCCESS"]


def test_time_limits(site: Site) -> None:
    soft = shop.catch_soft_limit.delay()
    hard = shop.hold.apply_async([tag()], time_limit=0.3, link_error=shop.errback.s())
    assert get(soft) == "soft"
    with pytest.raises(errors.TimeLimitExceeded):
        get(hard)
    assert site.wait_for(f"task_failure {hard.id}") == [f"task_failure {hard.id} TimeLimitExceeded"]
    assert site.wait_for(f"timeout {hard.id}") == [f"timeout {hard.id} soft=False"]
    assert len(site.events(f"errback {hard.id}")) == site.task(hard)["attempt_count"] == 1


def test_a_task_that_catches_its_hard_limit_does_not_continue_its_chain(site: Site) -> None:
    result = (shop.catch_all.s() | shop.echo.s())()
    with pytest.raises(errors.TimeLimitExceeded):
        result.get(timeout=DEADLINE_S, follow_parents=False)


def test_revoke_stops_a_running_task_only_with_terminate(site: Site) -> None:
    finishing = shop.hold.delay(gate := tag())
    site.wait_for(f"start {gate}")
    finishing.revoke()
    site.open(gate)
    assert get(finishing) == gate
    assert get(shop.flaky.apply_async([1], task_id=finishing.id)) == 1

    terminated = shop.hold.delay(gate := tag())
    site.wait_for(f"start {gate}")
    terminated.revoke()
    terminated.revoke(terminate=True)
    assert site.wait_for(f"task_revoked {terminated.id}")[0].endswith("terminated=True expired=False")
    site.wait_for(f"signal {terminated.id} 15")
    assert terminated.state == "REVOKED"


@pytest.mark.parametrize("command", ["revoke", "purge"])
def test_a_task_that_starts_just_before_its_cancellation_continues(
    site: Site, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    first, second, cluster = tag(), tag(), shop.app.backend._cluster
    locked, request = shop.hold.s().set(taskd_options={"lock": tag()}), cluster.request
    locked.delay(first)
    site.wait_for(f"start {first}")
    result = locked.delay(second)

    def start_first(method: str, path: str, *rest: Any) -> Any:
        if "/cancel" in path or (path.endswith("/bulk") and "expect" in rest[0]):
            site.open(first)
            site.wait_for(f"start {second}")
        return request(method, path, *rest)

    monkeypatch.setattr(cluster, "request", start_first)
    {"revoke": result.revoke, "purge": shop.app.control.purge}[command]()
    site.open(second)
    assert get(result) == second


@pytest.mark.parametrize("status", [404, 409])
def test_revoke_works_on_a_release_without_the_conditional_cancellation(
    site: Site, monkeypatch: pytest.MonkeyPatch, status: int
) -> None:
    request = shop.app.backend._cluster.request

    def without_route(method: str, path: str, *rest: Any) -> Any:
        if path.endswith("cancel-waiting"):
            raise RequestError("unsupported", status)
        return request(method, path, *rest)

    monkeypatch.setattr(shop.app.backend._cluster, "request", without_route)
    started, waiting = shop.hold.delay(gate := tag()), shop.add.apply_async((1, 1), countdown=3600)
    site.wait_for(f"start {gate}")
    shop.app.control.revoke([started.id, waiting.id])
    site.open(gate)
    assert (get(started), waiting.state) == (gate, "REVOKED")


@pytest.mark.parametrize("then", ["retry", "retry with other arguments", "replace"])
def test_a_task_that_is_revoked_while_it_runs_has_no_successor(site: Site, then: str) -> None:
    result = shop.poll.delay(gate := tag(), then)
    site.wait_for(f"start {gate}")
    result.revoke()
    site.open(gate)
    with pytest.raises(errors.TaskRevokedError):
        get(result)
    assert len(site.events(f"start {gate}")) == 1


def test_a_task_that_terminates_itself_reports_all_revocations(site: Site) -> None:
    result = shop.terminate_self.delay(unpublished := tag())
    site.wait_for(f"task_revoked {result.id}")
    assert shop.echo.apply_async([1], task_id=unpublished).state == "REVOKED"


def test_an_errback_task_can_read_the_failure(site: Site) -> None:
    result = shop.fail_slowly.apply_async([gate := tag()], link_error=shop.read_state.s())
    events = site.wait_for(f"state {result.id}")
    site.open(gate)
    assert events == [f"state {result.id} FAILURE"]


def test_a_revoked_step_of_a_chain_never_runs(site: Site) -> None:
    result = (shop.hold.si(gate := tag()) | shop.note.si(event := tag())).delay()
    result.revoke()
    site.open(gate)
    site.wait_for(f"task_revoked {result.id}")
    assert result.state == "REVOKED"
    assert not site.events(event)


def test_only_a_task_with_acks_late_runs_again_after_a_crash(site: Site) -> None:
    once = shop.crash.apply_async([first := tag()], link_error=shop.errback.s())
    with pytest.raises(errors.WorkerLostError, match="SIGKILL"):
        get(once)
    assert site.wait_for(f"errback {once.id}") == [f"errback {once.id} WorkerLostError"]
    assert site.events(f"start {first}") == [f"start {first}"]
    site.node.cli("task", "retry", once.id)
    poll("the result of the manual retry", lambda: shop.app.AsyncResult(once.id).result == first)

    second, child = tag(), str(uuid.uuid4())
    assert get(shop.crash_after_publishing.delay(second, child)) == second
    assert len(site.events(f"start {second}")) == 2
    poll("the child", lambda: site.task(shop.app.AsyncResult(child))["state"] == "succeeded")
    assert get(shop.add.delay(1, 1)) == 2
    assert len(site.events(f"child {second}")) == 1


def test_the_definition_applies_even_if_the_publisher_lacks_it(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop.app.finalize()
    for app in list(celery._state._get_active_apps()):
        monkeypatch.delitem(app._tasks, "shop.crash_late", raising=False)
    assert get(shop.app.send_task("shop.crash_late", [name := tag()])) == name


def test_limits_become_options_of_the_cluster(site: Site) -> None:
    result = shop.limited.apply_async(["acme"], priority=3, taskd_options={"fair": "{account}"})
    assert get(result) == "acme"
    spec = site.task(result)["spec"]
    assert spec["priority"] == -30
    assert spec["rules"]["limits"] == [{"key": "shop.account/acme", "max": 1}]
    assert spec["rules"]["keys"] == {"fair": "acme", "rate": {"count": 1, "period_ms": 500}}
    with pytest.raises(TypeError, match="unknown key 'unique'"):
        shop.add.apply_async((1, 1), taskd_options={"unique": "x"})
    with pytest.raises(TypeError, match="unknown option 'taskd_option'"):
        shop.add.apply_async((1, 1), taskd_option={"lock": "x"})


def test_chords(site: Site) -> None:
    add, echo = shop.add, shop.echo
    wide = celery.chord((add.s(number, 1) for number in range(70)), echo.s())()
    nested = celery.chord([add.s(1, 1) | add.s(1), shop.note.s("ignored"), shop.flaky.s(1)], echo.s())()
    assert get(wide) == list(range(1, 71))
    assert get(nested) == [3, "ignored", 1]
    member = echo.s(1).set(task_id=tag())
    first = echo.s().set(task_id=str(uuid.uuid4()))
    assert get(celery.chord([member], first | echo.s())()) == [1]
    assert json.loads(site.task(first)["spec"]["payload"])["celery"]["headers"]["parent_id"] == member.id


def test_the_members_of_a_generator_start_before_it_ends(site: Site) -> None:
    event, reused = tag(), shop.echo.delay("old")
    assert get(reused) == "old"

    def header() -> Iterator[Any]:
        yield from [shop.note.s(event)] * 2
        site.wait_for(event)
        yield shop.add.s(1, 1) | shop.add.s(1)
        yield shop.echo.s("new").set(task_id=reused.id)

    assert get(celery.chord(header(), shop.echo.s())()) == [event, event, 3, "new"]
    for size in range(4):
        assert get(celery.chord(map(shop.echo.s, range(size)), shop.echo.s())()) == list(range(size))


@pytest.mark.parametrize("size", [1, 2, 3])
def test_a_generator_does_not_hide_that_its_join_was_rejected(
    site: Site, monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    monkeypatch.setattr(shop.app.backend._cluster, "chord_kind", "not a kind")
    with pytest.raises(kombu_errors.OperationalError):
        celery.chord(map(shop.echo.s, range(size)), shop.echo.s())()


@pytest.mark.parametrize("member", ["fail", "crash", "chain", "expired chain", "cancelled"])
def test_a_chord_fails_with_any_member(site: Site, member: str) -> None:
    failing = {
        "fail": shop.fail.s(),
        "crash": shop.crash.s(tag()),
        "chain": shop.fail.s() | shop.echo.s(),
        "expired chain": shop.add.s(1, 1).set(expires=-1) | shop.echo.s(),
        "cancelled": shop.add.s(1, 1).set(countdown=3600),
    }[member]
    result = celery.chord([shop.add.s(1, 1), failing], shop.echo.s().on_error(shop.errback.s()))()
    if member == "cancelled":
        site.node.post(f"/v1/tasks/{site.task(result.parent[1])['id']}/cancel", {})
    with pytest.raises(errors.ChordError, match=f"Dependency {result.parent[1].id} raised"):
        result.get(timeout=DEADLINE_S, follow_parents=False)
    assert site.wait_for(f"errback {result.id}") == [f"errback {result.id} ChordError"]


@pytest.mark.filterwarnings("ignore:task_allow_error_cb_on_chord_header")
def test_nested_chords_call_a_shared_errback_once(site: Site) -> None:
    chord, earlier = shop.fail.s(), len(site.events("errback"))
    for _ in range(3):
        chord = celery.chord([shop.add.s(1, 1), chord], shop.echo.s())
    chord.link_error(shop.errback.s())
    chord.body.link_error(shop.note.si(own := tag()))
    with pytest.raises(errors.ChordError):
        chord().get(timeout=DEADLINE_S, follow_parents=False)
    site.wait_for(own)
    assert len(site.events("errback")) == earlier + 1


@pytest.mark.filterwarnings("ignore:task_allow_error_cb_on_chord_header")
@pytest.mark.skipif(celery.VERSION < (5, 7), reason="Celery does not call the errbacks of a group's tasks")
@pytest.mark.parametrize("sizes", [(1, 2), (2, 1), (2, 2)], ids=str)
def test_only_the_inner_chord_calls_an_errback_if_a_body_is_a_group(
    site: Site, sizes: tuple[int, int]
) -> None:
    chord, earlier = shop.fail.s(), len(site.events("errback"))
    for size in sizes:
        body = celery.group(shop.echo.s(), shop.echo.s()) if size == 2 else shop.echo.s()
        chord = celery.chord([shop.add.s(1, 1), chord], body)
    chord.link_error(shop.errback.s())
    poll("the failure", chord().ready)
    assert len(site.events("errback")) == earlier + sizes[0]


def test_an_earlier_failure_of_an_id_does_not_affect_its_next_use(site: Site) -> None:
    single, member, gate = tag(), tag(), tag()
    for id in (single, member):
        with pytest.raises(errors.WorkerLostError):
            get(shop.crash.apply_async([tag()], task_id=id))
    again = shop.echo.apply_async([1], task_id=single, countdown=3600)
    assert again.state == "PENDING"
    again.revoke()

    result = celery.chord([shop.hold.s(gate) | shop.echo.s().set(task_id=member)], shop.echo.s())()
    with pytest.raises(errors.TimeoutError):
        result.get(timeout=0.3, follow_parents=False)
    site.open(gate)
    assert result.get(timeout=DEADLINE_S, follow_parents=False) == [gate]


def test_large_values_pass_through_calls_and_canvases(site: Site) -> None:
    assert len(get(shop.echo.delay("x" * 300_000))) == 300_000
    assert len(get((shop.fill.s(300_000) | shop.echo.s())())) == 300_000
    sizes = [300_000, *[250_000] * 9]
    assert list(map(len, get(celery.chord(map(shop.fill.s, sizes), shop.echo.s())()))) == sizes
    assert list(map(len, get(celery.group(map(shop.fill.s, sizes))()))) == sizes


def test_values_beyond_the_limit_fail_clearly(site: Site) -> None:
    with pytest.raises(kombu_errors.EncodeError, match=r"shop\.echo is too large"):
        shop.echo.delay("x" * (32 << 20))
    with pytest.raises(kombu_errors.EncodeError, match="result is too large"):
        get(shop.fill.delay(32 << 20))


@pytest.mark.long
def test_compression_and_another_backend_pass_large_values(other: Site) -> None:
    (results := other.directory / "results").mkdir()
    settings = {"task_compression": "zlib", "result_backend": f"file://{results}"}
    other.worker(settings=settings)
    client = (
        "from celery import chord; from frameworks.celery_shop import *; "
        "print(*map(len, chord([fill.s(300_000), echo.s('y' * 400_000)], echo.s())().get(60)))"
    )
    env = {"SHOP_SETTINGS": json.dumps({**settings, "broker_transport_options": other.options})}
    assert run([sys.executable, "-c", client], env={"PYTHONPATH": PYTHONPATH, **env}) == "300000 400000\n"


def test_stored_states_groups_and_forgetting(site: Site) -> None:
    unknown = shop.app.AsyncResult(tag())
    assert unknown.state == "PENDING"
    with pytest.raises(errors.TimeoutError):
        unknown.get(timeout=0.05)
    shop.app.backend.store_result(unknown.id, None, "SENT")
    assert unknown.state == "SENT"
    assert get(shop.add.apply_async((1, 2), task_id=unknown.id)) == 3
    unknown.forget()
    assert unknown.state == "PENDING"

    group = celery.group([shop.add.s(1, 1), shop.add.s(2, 2)])()
    group.save()
    assert get(shop.app.GroupResult.restore(group.id)) == [2, 4]
    group.delete()
    assert shop.app.GroupResult.restore(group.id) is None


def test_accept_content_is_enforced(site: Site) -> None:
    with pytest.raises(kombu_errors.ContentDisallowed):
        get(shop.note.apply_async([event := tag()], serializer="pickle", ignore_result=False))
    assert not site.events(event)


def test_control(site: Site) -> None:
    control = shop.app.control
    assert control.ping() == [{"celery@main": {"ok": "pong"}}]
    assert control.ping(["celery@absent"]) == []
    assert "shop.add" in control.inspect().registered()["celery@main"]
    assert [queue["name"] for queue in control.inspect().active_queues()["celery@main"]] == ["celery"]
    with pytest.raises(NotImplementedError, match="'pool_grow'"):
        control.pool_grow()


def test_queues_beat_signals_and_warnings(other: Site) -> None:
    ordinary, routed = shop.add.delay(1, 1), shop.mail.delay()
    settings: dict[str, object] = {"worker_lost_wait": 1, "accept_content": ["json", "pickle"]}
    worker = other.worker("--queue", "mail,reports", settings=settings, SHOP_BEAT="", C_FORCE_ROOT="1")
    assert get(routed) == "sent"
    assert get(
        shop.add.apply_async([(1,), (2,)], queue="reports", serializer="pickle", compression="zlib")
    ) == [1, 2]
    assert re.findall(r"(\w+) has no effect", worker.output()) == ["worker_lost_wait"]

    def schedules() -> dict[str, Any]:
        listed = other.node.get("/v1/schedules")["schedules"]
        assert all(each["spec"]["overlap"] == "forbid" for each in listed)
        return {each["spec"]["cron"]: each["spec"]["zone"] for each in listed}

    poll("the schedules", lambda: len(schedules()) == 2)
    assert schedules() == {"@every 1s": "Europe/Berlin", "0,30 7 * * 1,2,3,4,5": "Europe/Berlin"}
    with shop.app.connection() as connection:
        length = connection.default_channel.queue_declare
        poll("a tick in the default queue", lambda: length("celery", passive=True).message_count > 1)
    assert ordinary.state == "PENDING"

    worker.signal(signal.SIGTERM)
    worker.finish()
    lifecycle = [
        "init",
        "ready",
        "process_init",
        "process_init",
        "process_shutdown",
        "process_shutdown",
        "shutdown",
    ]
    assert other.events("worker_") == [f"worker_{name}" for name in lifecycle]
    for schedule in other.node.get("/v1/schedules")["schedules"]:
        other.remove_schedule(schedule["name"])
    assert shop.app.control.purge() > 1
    assert ordinary.state == "REVOKED"


def test_each_declaration_returns_the_length_of_its_queue(other: Site) -> None:
    for queue in ("celery", "celery", "celery", "mail"):
        shop.add.apply_async((1, 1), queue=queue)
    shop.add.apply_async((1, 1), countdown=3600)
    with shop.app.connection() as connection:
        channel, counts = connection.default_channel, list[int]()
        for passive in (False, True):
            assert channel.queue_declare("celery", passive=passive) == ("celery", 4, 0)
        assert kombu.Queue("mail", channel=channel).queue_declare().message_count == 1
        assert channel.queue_declare("unused").message_count == 0
        kombu.Queue("mail", channel=channel, on_declared=lambda _, count, __: counts.append(count)).declare()
        assert counts == [1]
        assert channel.queue_purge("mail") == 1
    assert shop.app.control.purge() == 4


def test_a_publisher_does_not_count_its_queue(other: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("taskd_worker.celery._control.waiting", waiting := Mock())
    shop.add.apply_async((1, 1), queue=tag()).revoke()
    waiting.assert_not_called()


@pytest.mark.parametrize("is_custom", [False, True])
def test_beat_scheduler_can_be_a_class(other: Site, monkeypatch: pytest.MonkeyPatch, is_custom: bool) -> None:
    beat = importlib.import_module("celery.beat")
    scheduler = type("Own", (beat.Scheduler,), {}) if is_custom else beat.PersistentScheduler
    entry = {"task": "shop.add", "schedule": 60, "args": (1, 1)}
    monkeypatch.setitem(shop.app.conf, "beat_scheduler", scheduler)
    monkeypatch.setitem(shop.app.conf, "beat_schedule", {"tick": entry})
    monkeypatch.setattr("taskd_worker.celery._transport.warn_once", warn := Mock())

    # A worker leaves the entries to `celery beat`, or else `celery beat` warns that they run twice.
    cluster = shop.app.backend._cluster
    importlib.import_module("taskd_worker.celery._beat").Beat(cluster, shop.app)
    result = shop.add.apply_async((1, 1), headers={"celery_beat_task": True})
    assert other.task(result)["state"] == "queued"
    assert (bool(cluster.app._schedules), warn.called) == (not is_custom, not is_custom)


def test_a_batched_task_receives_one_request(other: Site) -> None:
    (other.directory / "batched.py").write_text(
        "import celery\n"
        "class Batches(celery.Task):\n"
        "    def Strategy(self, *_): ...\n"
        "    def flush(self, requests): self._pool.apply_async(self, (requests,))\n"
        "@celery.shared_task(base=Batches, flush_every=10, bind=True)\n"
        "def count(self, requests):\n"
        "    self.backend.mark_as_done(requests[0].id, [each.args for each in requests])\n"
    )
    worker = other.start(settings={"imports": ["batched"]})
    assert shop.app.send_task("batched.count", (1, 2)).get(timeout=DEADLINE_S) == [[1, 2]]
    assert "each batch of batched.count has one request" in worker.output()


def test_a_late_tick_expires_like_the_latest_skipped_one() -> None:
    lateness = importlib.import_module("taskd_worker.celery._beat")._lateness
    tick = datetime.now(timezone.utc) - timedelta(hours=5)
    assert lateness(celery.schedules.schedule(10), tick, 15) < 15
    assert lateness(celery.schedules.schedule(86_400), tick, 15) > 15
    assert lateness(celery.schedules.crontab(), tick, 90) < 91
    daily = celery.schedules.crontab(0, tick.astimezone(shop.app.timezone).hour, app=shop.app)
    assert lateness(daily, tick, 90) > 3600


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"broker_transport": "memory"}, "must set broker_transport"),
        pytest.param({"broker_transport": "taskd"}, "must set broker_transport", marks=pytest.mark.long),
        pytest.param({"result_backend": "taskd_worker.celery:b"}, "result_backend", marks=pytest.mark.long),
        pytest.param({"beat_schedule": {"a": {"every": 1}}}, "invalid entry 'a'", marks=pytest.mark.long),
        pytest.param({"result_backend": "rpc://"}, "rpc:// needs a broker", marks=pytest.mark.long),
        pytest.param(
            {"broker_transport_options": {"url": "htp://a"}}, "invalid taskd URL", marks=pytest.mark.long
        ),
        pytest.param(
            {"beat_schedule": {"a": {"task": "b", "schedule": 0.5}}}, "whole seconds", marks=pytest.mark.long
        ),
        pytest.param({"task_default_rate_limit": "1/y"}, "has invalid options", marks=pytest.mark.long),
        *(
            pytest.param({name: value}, name.removeprefix("task_"), marks=pytest.mark.long)
            for name, value in {
                "accept_content": ["jsn"],
                "beat_schedule": ["a"],
                "broker_transport_options": "shop",
                "imports": ["absent.tasks"],
                "result_serializer": "jsn",
                "task_queues": ["mail"],
                "task_time_limit": "30",
                "timezone": "Europe/Berln",
                "worker_concurrency": "many",
            }.items()
        ),
    ],
)
def test_an_unusable_configuration_stops_the_worker(
    other: Site, settings: dict[str, object], message: str
) -> None:
    worker = other.start(settings=settings)
    assert worker.wait() == 1
    assert message in worker.output()
    assert "Traceback" not in worker.output()


def test_an_untested_release_of_celery_needs_its_internals(monkeypatch: pytest.MonkeyPatch) -> None:
    version = importlib.import_module("taskd_worker.celery._version")
    monkeypatch.setattr(version, "warn_once", warn := Mock())
    version.check("5.4.0")
    version.check("5.10.0rc1")
    assert warn.call_count == 1
    with pytest.raises(errors.ImproperlyConfigured, match=r"5\.4 or later"):
        version.check("5.3.6")
    monkeypatch.setattr(shop.Request, "_announce_revoked", lambda self, reason: None)
    with pytest.raises(errors.ImproperlyConfigured, match="_announce_revoked"):
        version.check("6.0.0")


def test_the_loader_moves_every_application_except_those_of_tests(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    def app_with(**settings: object) -> Any:
        app = celery.Celery(set_as_current=False, backend="redis://broker.invalid")
        settings["broker_transport_options"] = {"name": "shop", "url": site.node.url}
        app.config_from_object({f"CELERY_{k.upper()}": v for k, v in settings.items()}, namespace="CELERY")
        return app

    monkeypatch.setenv("CELERY_LOADER", LOADER)
    monkeypatch.setattr(celery._state._tls, "current_app", shop.app)
    for app, priority in [
        (app_with(broker_url="redis://broker.invalid", broker_transport="redis"), -10),
        (app_with(broker_url=f"redis+socket://{site.directory}/absent"), -10),
        (app_with(broker_url="amqp://broker.invalid;amqp://other.invalid"), 10),
    ]:
        assert app.connection().transport.driver_type == "taskd"
        assert isinstance(app.backend, type(shop.app.backend))
        app.set_current()
        app.finalize()
        result = app.send_task("shop.add", (1, 2), priority=1)
        assert (get(result), site.task(result)["spec"]["priority"]) == (3, priority)
    changed = app_with()
    changed.conf.finalize().broker_url = "memory://"
    for app in (changed, app_with(broker_url="memory://"), app_with(broker_transport="memory")):
        assert app.connection().transport.driver_type == "memory"


def test_an_established_application_starts_as_it_is(other: Site) -> None:
    settings = {
        **ESTABLISHED,
        "worker_concurrency": 3,
        "worker_pool": "threads",
        "beat_scheduler": "db:Scheduler",
    }
    worker = other.start("--name", "old", settings=settings, REMAP_SIGTERM="SIGQUIT")
    worker.until("the pool starts", lambda: len(other.events("index")) >= 3)
    assert get(shop.crash_late.delay("once")) == "once"
    assert set(other.wait_for("index", 4)) == {"index 0", "index 1", "index 2"}
    stats = shop.app.control.inspect().stats
    poll("the slots", lambda: stats()["celery@old"]["pool"]["max-concurrency"] == 3)
    assert stats()["celery@old"]["pid"] == worker.child.pid
    other.wait_for("probe celery@old", 2)
    worker.signal(signal.SIGTERM)
    output = worker.finish()
    assert other.events("probe stopped") == ["probe stopped"]
    for warning in ("REMAP_SIGTERM", "runs as processes", "Listener, which needs", "second uses another"):
        assert warning in output
    assert "`celery beat` has to run" in output
    assert "/ForkPoolWorker-" in output
    assert "Traceback" not in output


def test_internal_tasks_never_publish_with_the_context_of_another_task(other: Site) -> None:
    def call(name: str, *args: str, **headers: object) -> Any:
        return shop.app.signature(f"shop.{name}", args, immutable=True, headers=headers)

    def members(tenant: str, count: int) -> list[Any]:
        return [call("headers", tenant=tenant, region=tenant, message=n, step=1) for n in range(count)]

    body = ("headers", "tenant", "region", "step", "message")
    sizes = {"a": 2, "b": 3, "c": 66}
    chords = {name: celery.chord(members(name, sizes[name]), call(*body, step=2))() for name in sizes}
    celery.chord([call("fail", tenant="d")], call("headers").on_error(call("note_tenant", "failed")))()
    last = call("headers", tenant="z", region="z").delay()
    # The joins run only after another tenant's task.
    pause = f"/v1/kinds/{other.options['name']}.taskd.chord"
    other.node.post(f"{pause}/pause", {})
    entry = {"task": "shop.note_tenant", "schedule": 366 * 86_400, "args": ["tick"]}
    settings = {**ESTABLISHED, "broker_transport": None, "beat_schedule": {"yearly": entry}}
    worker = other.worker("--concurrency", "1", settings=settings, CELERY_LOADER=LOADER)
    get(last)
    other.node.post(f"{pause}/resume", {})
    for name, result in chords.items():
        assert get(result) == [name, name, 2, result.id]
    assert other.wait_for("failed") == ["failed ['d', None, None]"]

    def after_another_tenant(*signatures: Any) -> None:
        get(call("headers", tenant="z", region="z").delay())
        for signature in signatures:
            signature.delay()

    alert = shop.app.signature("shop.alert_operators")
    after_another_tenant(celery.chord([call("fail", tenant="e")], call("headers").on_error(alert)))
    assert other.wait_for("alerted") == ["alerted ['operators', 'hq', None]"]

    after_another_tenant(celery.chord([shop.add.s(1, 1)], call("note_tenant", "plain")))
    assert other.wait_for("plain") == ["plain [None, None, None]"]

    # The failure callback runs only after another tenant's task.
    pause = f"/v1/kinds/{other.options['name']}.taskd.on_failure"
    other.node.post(f"{pause}/pause", {})
    after_another_tenant(call("crash", "once").on_error(call("note_tenant", "lost")))
    after_another_tenant()
    other.node.post(f"{pause}/resume", {})
    assert other.wait_for("lost") == ["lost [None, None, None]"]

    after_another_tenant(call("headers").set(expires=-1))
    assert other.wait_for("revoked as") == ["revoked as None"]

    after_another_tenant()
    [schedule] = poll("the schedule", lambda: other.node.get("/v1/schedules")["schedules"])
    other.node.cli("schedule", "trigger", schedule["name"])
    assert other.wait_for("tick") == ["tick [None, None, 'yearly']"]
    worker.signal(signal.SIGTERM)
    assert "another broker" not in worker.finish()
    assert "celery.exceptions.ChordError" in worker.output()
    other.remove_schedule(schedule["name"])


def test_a_chord_does_not_get_the_headers_of_an_earlier_chord(other: Site) -> None:
    def account_of_body(header: dict[str, str]) -> Any:
        body = shop.app.signature("shop.headers", ["account"], immutable=True)
        return get(celery.chord([shop.add.s(1, 1).set(headers=header)], body)())

    other.worker(settings=ESTABLISHED)
    assert [account_of_body(header) for header in ({"account": "a"}, {})] == [["a"], [None]]


@pytest.mark.parametrize("fault", ["sys.exit('no device')", "os.kill(os.getpid(), 9)", "time.sleep(600)"])
def test_a_failing_startup_hook_neither_blocks_a_chord_nor_gives_it_another_tenant(
    other: Site, fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    (other.directory / "devices.py").write_text(
        "import billiard, celery, os, sys, time\n"
        "@celery.signals.worker_process_init.connect\n"
        "def claim(**_):\n"
        f"    if billiard.current_process().index >= 1: {fault}\n"
    )
    monkeypatch.setitem(globals(), "WORKER", [sys.executable, "-c", IMPATIENT_WORKER])
    worker = other.worker("--concurrency", "1", settings={"imports": [*ESTABLISHED["imports"], "devices"]})
    get(shop.app.signature("shop.headers", headers={"tenant": "z", "region": "z"}).delay())
    body = shop.app.signature("shop.headers", ["tenant", "region"], immutable=True)
    assert get(celery.chord([shop.add.s(1, 1).set(headers={"tenant": "a"})], body)()) == ["a", None]
    assert "skip worker_process_init" in worker.output()


def test_a_tick_does_not_share_the_django_connection_of_a_bootstep(other: Site) -> None:
    database = {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": str(other.directory / "db"),
        "CONN_MAX_AGE": 600,
    }
    (other.directory / "site_settings.py").write_text(f"DATABASES = { {'default': database} }\n")
    (other.directory / "polling.py").write_text(
        "from celery import bootsteps, current_app, signals\n"
        "from django.db import connection\n"
        "from frameworks.celery_shop import record\n"
        "class Poll(bootsteps.StartStopStep):\n"
        "    def start(self, worker): worker.timer.call_after(0, connection.ensure_connection)\n"
        "current_app.steps['worker'].add(Poll)\n"
        "current_app.conf.beat_schedule = {'tick': {'task': 'shop.add', 'schedule': 1, 'args': [1, 1]}}\n"
        "@signals.before_task_publish.connect\n"
        "def note(**_): record(f'shared {connection.connection is not None}')\n"
    )
    worker = other.worker(settings={"imports": ["polling"]}, DJANGO_SETTINGS_MODULE="site_settings")
    assert other.wait_for("shared")[0] == "shared False"
    [schedule] = other.node.get("/v1/schedules")["schedules"]
    worker.signal(signal.SIGTERM)
    worker.finish()
    other.remove_schedule(schedule["name"])


def test_a_slow_errback_does_not_delay_other_chords(other: Site) -> None:
    other.worker(settings=ESTABLISHED)
    celery.chord([shop.fail.s()], shop.echo.s().on_error(shop.app.signature("shop.slow_errback")))()
    other.wait_for("slow errback")
    assert get(celery.chord([shop.add.s(1, 1)], shop.echo.s())()) == [2]
    other.open("errback")


def test_a_reload_replaces_the_process_that_publishes_ticks(other: Site) -> None:
    def deploy(version: str) -> None:
        entry = {"task": "shop.note", "schedule": 1, "args": [version]}
        source = f"import celery\ncelery.current_app.conf.beat_schedule = { {'tick': entry} }\n"
        (other.directory / "entries.py").write_text(source)

    deploy("old")
    worker = other.worker("--concurrency", "1", settings={"imports": ["entries"]})
    other.wait_for("old")
    deploy("newer")
    worker.signal(signal.SIGHUP)
    other.wait_for("newer")
    [schedule] = other.node.get("/v1/schedules")["schedules"]
    worker.signal(signal.SIGTERM)
    worker.finish()
    assert len(other.events("worker_process_init")) == 2
    other.remove_schedule(schedule["name"])


def test_a_queue_keeps_its_order_across_task_names(other: Site) -> None:
    for number in range(6):
        shop.note.apply_async([f"start {number}"], task_id=tag() if number % 2 else None)
    other.open("6")
    shop.hold.delay("6")
    other.worker("--concurrency", "1")
    assert other.wait_for("start", 7) == [f"start {number}" for number in range(7)]


@pytest.mark.parametrize(
    "error",
    [RequestError("unknown field `fifo`", 400), RequestError("fifo tasks require feature level 6", 409)],
)
def test_a_publisher_omits_the_order_until_the_cluster_is_upgraded(
    other: Site, monkeypatch: pytest.MonkeyPatch, error: RequestError
) -> None:
    cluster, rejected = shop.app.backend._cluster, []
    send, id = cluster._send, shop.add.delay(1, 1).id

    def before_the_upgrade(method: str, path: str, body: str, *rest: Any) -> Any:
        if '"fifo"' in body:
            rejected.append(method)
            raise error
        return send(method, path, body, *rest)

    monkeypatch.setattr(cluster, "_send", before_the_upgrade)
    for task_id in (None, id):
        cluster._omitted_until["fifo"] = 0
        for _ in range(2):
            shop.add.apply_async((1, 1), task_id=task_id)
    assert rejected == ["PUT", "POST"]
    assert shop.app.control.purge() == 5


@pytest.fixture
def connection(other: Site) -> Iterator[sqlite3.Connection]:
    """Gives the other application an outbox in `shop.sqlite`."""
    path = str(other.directory / "shop.sqlite")
    other.options["outbox"] = lambda: sqlite3.connect(path)
    with other.selected(), contextlib.closing(sqlite3.connect(path)) as connection:
        connection.executescript(
            run([*WORKER, "outbox", "schema", "--sqlite"], env={"PYTHONPATH": PYTHONPATH})
        )
        yield connection


def test_the_outbox_publishes_a_task_only_if_its_transaction_commits(
    other: Site, connection: sqlite3.Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop.note.apply_async(["rolled back"], taskd_outbox=connection)
    connection.rollback()
    result = shop.add.apply_async((1, 2), taskd_outbox=connection)
    connection.commit()
    assert result.state == "PENDING"
    other.worker(SHOP_DATABASE="shop.sqlite")
    assert get(result) == 3
    assert not other.events("rolled back")
    assert not other.node.get(f"/v1/tasks?kind={other.options['name']}.taskd.publish")["tasks"]

    for id in (result.id, shop.echo.delay("direct").id, tag()):
        for number in range(2):
            shop.note.apply_async([f"{id} {number}"], task_id=id, taskd_outbox=connection)
        last = shop.app.send_task("shop.echo", ["last"], task_id=id, taskd_outbox=connection)
        connection.commit()
        assert sorted(other.wait_for(id, 2)) == [f"{id} 0", f"{id} 1"]
    assert get(last) == "last"

    finished = shop.echo.delay("first")
    assert get(finished) == "first"
    shop.note.apply_async(["revoked"], task_id=finished.id, taskd_outbox=connection)
    finished.revoke()
    connection.commit()
    other.wait_for(f"task_revoked {finished.id}")
    assert not other.events("revoked")

    pending = shop.add.apply_async((1, 1), countdown=3600, taskd_outbox=connection)
    connection.commit()
    pending.revoke()
    poll("the revocation of the row", lambda: pending.state == "REVOKED")

    monkeypatch.setattr(shop.app.backend._cluster, "open_transaction", lambda: connection)
    chord = celery.chord([shop.echo.s("new").set(task_id=last.id), shop.limited.s("a")], shop.echo.s())()
    connection.commit()
    assert get(chord) == ["new", "a"]


def test_the_outbox_publishes_large_messages(other: Site, connection: sqlite3.Connection) -> None:
    value = "é" * 300_000
    # A message with an ID passes through an envelope.
    results = [shop.echo.apply_async([value], task_id=id, taskd_outbox=connection) for id in (None, tag())]
    connection.commit()
    other.worker(SHOP_DATABASE="shop.sqlite")
    assert [get(result) for result in results] == [value] * 2


def test_rows_of_the_outbox_suit_any_feature_level(connection: sqlite3.Connection) -> None:
    for id in (None, tag()):
        shop.add.apply_async((1, 1), task_id=id, taskd_outbox=connection)
    assert ["fifo" in row[0] for row in connection.execute("SELECT document FROM taskd_outbox")] == [
        False
    ] * 2


def test_a_chord_does_not_enter_the_outbox_during_an_outage(
    connection: sqlite3.Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = shop.app.backend._cluster
    monkeypatch.setattr(cluster, "open_transaction", lambda: connection)
    monkeypatch.setattr(type(cluster), "_send", Mock(side_effect=RequestError("unavailable")))
    with pytest.raises(kombu_errors.OperationalError, match="unavailable"):
        celery.chord([shop.echo.s(1), shop.echo.s(2)], shop.echo.s())()
    assert not connection.execute("SELECT id FROM taskd_outbox").fetchall()


def test_revoke_does_not_terminate_a_task_whose_row_is_being_submitted(
    other: Site, connection: sqlite3.Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    other.worker()
    started, waiting = (shop.hold.apply_async([gate], taskd_outbox=connection) for gate in "ab")
    claim = "UPDATE taskd_outbox SET attempted_at = due_at RETURNING id, document"
    documents = {id: json.loads(document) for id, document in connection.execute(claim)}
    connection.commit()
    cluster, id = shop.app.backend._cluster, started.id.replace("-", "")
    table, submit = cluster.app._outbox._table, cluster.submit

    def after_the_relay(write: Any) -> Any:
        def delayed(target: str, *rest: Any) -> Any:
            if target == id:
                submit(id, documents[id])
                other.wait_for("start a")
            return write(target, *rest)

        return delayed

    monkeypatch.setattr(cluster, "submit", after_the_relay(submit))
    monkeypatch.setattr(table, "cancel", after_the_relay(table.cancel))
    shop.app.backend.store_result(waiting.id, None, "SENT")
    shop.app.control.revoke([started.id, waiting.id])
    cancelling = connection.execute("SELECT id FROM taskd_outbox WHERE state = 'cancelling'").fetchall()
    assert cancelling == [(waiting.id.replace("-", ""),)]
    assert not any(submit(*row) for row in documents.items())
    other.open("a")
    assert (get(started), waiting.state) == ("a", "REVOKED")


@pytest.mark.long
def test_the_schedule_of_a_deleted_entry_is_removed(other: Site) -> None:
    def schedules() -> list[str]:
        return sorted(each["spec"]["cron"] for each in other.node.get("/v1/schedules")["schedules"])

    old = other.worker(
        settings={"beat_schedule": {"old": {"task": "shop.note", "schedule": 2, "args": ["old"]}}}
    )
    other.wait_for("old")
    old.signal(signal.SIGTERM)
    old.finish()
    patch = "from taskd_worker.celery import _beat\n_beat._DECLINES_MAX = 2\n"
    (other.directory / "sitecustomize.py").write_text(patch)
    assert schedules() == ["@every 2s"]
    other.worker(PYTHONPATH=f"{other.directory}{os.pathsep}{PYTHONPATH}")
    poll("the removal", lambda: not schedules())


@pytest.mark.long
def test_a_schedule_exists_while_a_connected_worker_declares_it(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path
) -> None:
    node = stack.enter_context(contextlib.closing(single_node(taskd, tmp_path, SETTINGS)))
    site = stack.enter_context(Site(stack, tmp_path, node).selected())
    entry = {"task": "shop.note", "schedule": 1, "args": ["tick"]}
    new = site.worker("--concurrency", "1", settings={"beat_schedule": {"new": entry}})
    site.wait_for("tick")
    busy = shop.hold.delay("a")
    site.wait_for("start a")
    [schedule] = node.get("/v1/schedules")["schedules"]
    (tmp_path / "hasty.py").write_text("from taskd_worker.celery import _beat\n_beat._DECLINES_MAX = 0\n")
    old = site.worker("--queue", "mail", settings={"imports": ["hasty"]})
    poll(
        "the rejected removal",
        lambda: "only other workers" in str(node.get("/v1/tasks?kind=shop.taskd.beat")),
    )
    site.open("a")
    get(busy)
    site.wait_for("tick", len(site.events("tick")) + 2)
    assert [each["id"] for each in node.get("/v1/schedules")["schedules"]] == [schedule["id"]]

    old.close()
    new.signal(signal.SIGSTOP)
    node.stop(signal.SIGTERM)
    node.start()
    node.wait_until_ready()
    site.remove_schedule(schedule["name"])
    new.signal(signal.SIGCONT)
    poll("the restored schedule", lambda: node.get("/v1/schedules")["schedules"])


@pytest.mark.long
def test_only_a_task_that_cannot_overlap_outlives_its_lease(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path
) -> None:
    node = stack.enter_context(
        contextlib.closing(single_node(taskd, tmp_path, {**SETTINGS, **short_fence(5)}))
    )
    proxy = stack.enter_context(contextlib.closing(Proxy(node.port)))
    worker = Site(stack, tmp_path, node, url=proxy.url).worker("--concurrency", "4")
    site = stack.enter_context(Site(stack, tmp_path, node).selected())
    during, after, late = shop.hold.delay("a"), shop.hold.delay("b"), shop.hold_late.delay("c")
    locked = shop.hold.apply_async(["d"], taskd_options={"lock": "shop.d"})
    site.wait_for("start", 4)
    proxy.partition(3600)
    poll("the loss", lambda: site.task(after)["state"] == "lost")
    site.open("a")
    proxy.heal()
    site.wait_for(f"task_failure {after.id}")
    for gate in "bcd":
        site.open(gate)
    poll(
        "the late successes", lambda: all(site.task(each)["state"] == "succeeded" for each in (during, after))
    )
    assert [get(each) for each in (during, after, late)] == ["a", "b", "c"]
    with pytest.raises(errors.WorkerLostError):
        get(locked)
    assert worker.output().count("killed the process") == 2


def test_a_publisher_follows_celerys_options_for_an_unavailable_broker(
    other: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = importlib.import_module("taskd_worker._client")
    monkeypatch.setattr(client, "_connect", connect := Mock(wraps=client._connect))
    monkeypatch.setattr(client, "_Tries", tries := Mock(wraps=client._Tries))
    monkeypatch.setitem(shop.app.conf, "broker_connection_timeout", 0.2)
    other.options["url"] = ",".join(f"http://127.0.0.1:{free_port()}" for _ in range(2))
    for options in ({"retry": False}, {"retry_policy": {"max_retries": 0}}, {}):
        connect.reset_mock()
        tries.reset_mock()
        with other.selected(), pytest.raises(kombu_errors.OperationalError, match="Check TASKD_URL"):
            shop.add.apply_async((1, 1), **options)
        assert [call.args[1].timeout for call in tries.call_args_list] == [0.2]
        assert connect.call_count <= 2 or not options


@pytest.mark.long
def test_a_publisher_without_retries_skips_a_silent_node(other: Site) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        other.options["url"] = f"http://127.0.0.1:{silent.getsockname()[1]},{other.node.url}"
        with other.selected():
            assert other.task(shop.add.apply_async((1, 1), retry=False))["state"] == "queued"


@pytest.mark.long
def test_chains_and_chords_survive_a_worker_kill_and_a_node_restart(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path
) -> None:
    node = single_node(taskd, tmp_path, {**SETTINGS, **short_fence(5)})
    stack.callback(node.close)
    site = stack.enter_context(Site(stack, tmp_path, node).selected())
    worker = site.worker("--concurrency", "4")
    chain = (shop.hold_late.s("a") | shop.add.s("!")).delay()
    chord = celery.chord([shop.echo.s("b"), shop.hold_late.s("c") | shop.add.s("!")], shop.echo.s())()
    lost = celery.chord([shop.echo.s("d"), shop.hold.s("e")], shop.echo.s())()
    site.wait_for("start", 3)
    worker.close()
    node.stop(signal.SIGKILL)
    node.start()
    for gate in "ace":
        site.open(gate)
    site.worker()
    assert (get(chain), get(chord)) == ("a!", ["b", "c!"])
    with pytest.raises(errors.ChordError, match="WorkerLostError"):
        lost.get(timeout=DEADLINE_S, follow_parents=False)
    assert sorted(site.events("start")) == ["start a", "start a", "start c", "start c", "start e"]


@pytest.mark.long
def test_a_chord_outlasts_the_retention_of_results(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path
) -> None:
    # The retention must exceed the longest interval at which a chord polls.
    node = single_node(taskd, tmp_path, {**SETTINGS, "tasks.retention_age": "32s", "archive.url": ""})
    stack.callback(node.close)
    site = stack.enter_context(Site(stack, tmp_path, node).selected())
    site.worker("--concurrency", "4")
    direct = celery.chord([shop.echo.s(1), shop.hold.s("a")], shop.echo.s())()
    chained = celery.chord([shop.echo.s(2), shop.hold.s("a") | shop.echo.s()], shop.echo.s())()
    purged = shop.add.delay(1, 2)
    # Unlike a request for the task, a list does not retain it.
    poll("the purge", lambda: not node.get("/v1/tasks?kind=shop.add")["tasks"], 3 * DEADLINE_S)
    assert get(shop.echo.delay(3)) == 3
    poll(
        "the purge of a later result",
        lambda: len(node.get("/v1/tasks?kind=shop.echo")["tasks"]) <= 1,
        3 * DEADLINE_S,
    )
    assert purged.state == "PENDING"
    with pytest.raises(ResultExpired):
        get(purged)
    site.open("a")
    assert get(celery.result.ResultSet([direct, chained])) == [[1, "a"], [2, "a"]]


def test_only_old_results_depend_on_the_archive(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path
) -> None:
    unreachable = tmp_path / "file"
    unreachable.touch()
    node = single_node(taskd, tmp_path, {**SETTINGS, "archive.url": f"file://{unreachable}/archive"})
    stack.callback(node.close)
    site = stack.enter_context(Site(stack, tmp_path, node).selected())
    site.worker()
    assert shop.app.AsyncResult(str(uuid.uuid4())).state == "PENDING"
    id = tag()
    assert [get(shop.echo.apply_async([number], task_id=id)) for number in range(2)] == [0, 1]
    assert get(celery.chord([shop.add.s(1, 1) | shop.add.s(1), shop.flaky.s(1)], shop.echo.s())()) == [3, 1]
    assert node.get("/v1/status")["archive"]["error"]


@pytest.mark.long
def test_an_archived_result_outlasts_the_retention_of_its_id(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path
) -> None:
    retention = {
        "tasks.retention_age": "5s",
        "tasks.state_retention_age": "5s",
        "tasks.idempotency_retention": "5s",
    }
    node = single_node(taskd, tmp_path, {**SETTINGS, **retention})
    stack.callback(node.close)
    stack.enter_context(Site(stack, tmp_path, node).selected()).worker()
    id = shop.add.delay(1, 2).id
    poll("the purge", lambda: not node.get("/v1/tasks?kind=shop.add")["tasks"], 3 * DEADLINE_S)
    poll("the expiry of the ID", lambda: not slots.last(shop.app.backend._cluster, id))
    assert shop.app.AsyncResult(id).state == "SUCCESS"
    assert get(shop.app.AsyncResult(id)) == 3


@pytest.mark.long
def test_a_reused_id_outlasts_the_retention_of_its_first_uses(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path
) -> None:
    retention = {
        "tasks.retention_age": "5s",
        "tasks.state_retention_age": "5s",
        "tasks.idempotency_retention": "5s",
        "archive.url": "",
    }
    node = single_node(taskd, tmp_path, {**SETTINGS, **retention})
    stack.callback(node.close)
    site = stack.enter_context(Site(stack, tmp_path, node).selected())
    site.worker()
    id = tag()
    for number in range(40):
        assert get(shop.echo.apply_async([number], task_id=id)) == number
    result = shop.hold.apply_async(["a"], task_id=id)
    poll("the purge", lambda: not node.get("/v1/tasks?kind=shop.echo")["tasks"], 3 * DEADLINE_S)
    poll("the expiry of the IDs", lambda: len(slots.scan(shop.app.backend._cluster, {id: 0})[id]) <= 4)
    site.open("a")
    assert get(result) == "a"
    poll("the purge of the pins", lambda: not node.get("/v1/tasks")["tasks"], 3 * DEADLINE_S)


@pytest.mark.long
def test_retention_neither_restores_a_failure_nor_ends_a_revocation(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path
) -> None:
    retention = {
        "tasks.retention_age": "5s",
        "tasks.state_retention_age": "5s",
        "tasks.idempotency_retention": "5s",
        "archive.url": "",
    }
    node = single_node(taskd, tmp_path, {**SETTINGS, **retention})
    stack.callback(node.close)
    stack.enter_context(Site(stack, tmp_path, node).selected()).worker()
    results = reused, forgotten, _ = [shop.fail.delay() for _ in range(3)]
    poll("the failures", lambda: all(result.failed() for result in results))
    forgotten.forget()
    shop.app.control.revoke(unpublished := tag())
    shop.echo.apply_async([1], task_id=reused.id)
    last = shop.echo.apply_async([2], countdown=2)
    poll("the purge", lambda: not node.get("/v1/tasks?kind=shop.echo")["tasks"], 3 * DEADLINE_S)
    poll("the expiry of the IDs", lambda: not slots.last(shop.app.backend._cluster, last.id))
    assert [shop.app.AsyncResult(each.id).state for each in results] == ["PENDING", "PENDING", "FAILURE"]
    assert shop.echo.apply_async([3], task_id=unpublished).state == "REVOKED"


@pytest.mark.long
def test_a_token_with_grants_is_sufficient(stack: contextlib.ExitStack, tmp_path: Path, taskd: Path) -> None:
    cluster = Cluster(stack, taskd, tmp_path, "shop", SETTINGS)
    site = stack.enter_context(
        Site(stack, tmp_path, cluster.nodes[0], token=cluster.workflow_token).selected()
    )
    site.worker(SHOP_BEAT="")
    assert get(celery.chord([shop.limited.s("a"), shop.flaky.s(1)], shop.echo.s())()) == ["a", 1]
    with pytest.raises(errors.WorkerLostError):
        get(shop.crash.delay(tag()))
    later = shop.add.apply_async((1, 1), countdown=3600)
    later.revoke()
    site.wait_for(f"task_revoked {later.id}")
    site.wait_for("tick", 2)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            publishing, "append", lambda to, message: to.submit(tag(), publishing._envelope(to, message))
        )
        rejected = shop.add.apply_async((1, 1), task_id=tag(), taskd_options={"lock": "another.app"})
    with pytest.raises(Exception, match="403"):
        get(rejected)
    with pytest.raises(kombu_errors.OperationalError, match="require the role reader"):
        shop.app.control.ping()

    with Site(stack, tmp_path, site.node, token=cluster.submit_token).selected():
        result = (shop.add.s(1, 1) | shop.add.s(1)).delay()
        with pytest.raises(RequestError, match="use one token"):
            get(result)
    with (
        Site(stack, tmp_path, site.node, token="wrong").selected(),
        pytest.raises(kombu_errors.OperationalError),
    ):
        shop.add.delay(1, 1)


def test_edition_enables_live_logs_and_a_task_writes_to_its_stream(other: Site) -> None:
    other.options["edition"] = "0.7"
    other.worker(settings={"imports": ["frameworks.celery_output"]})
    results = {word: shop.app.send_task("shop.recite", [word]) for word in ("ä€😀", "öß")}
    tasks = {word: result.id.replace("-", "") for word, result in results.items()}

    def logged(task: str) -> list[str]:
        return re.findall(r"(?:logged|printed) \S+", other.node.cli("task", "logs", task, check=False))

    for word, task in tasks.items():
        poll("the live log", lambda: logged(task) == [f"logged {word}"])  # noqa: B023
    other.open("recite")
    reader = App(str(other.options["name"]), url=other.node.url)
    for word, task in tasks.items():
        events = list(reader.handle(task).stream(timeout=DEADLINE_S))
        assert ("".join(event.text for event in events), events[-1].state) == (f"{word}!", "succeeded")
        poll("the whole log", lambda: logged(task) == [f"logged {word}", f"printed {word}"])  # noqa: B023
