"""The limits of workflows with and without storage, and the bounds of a worker's memory."""

import json
from typing import Any

import papers
import pytest
from decisions import Leader, requested
from taskd_worker import App, Flow, LimitExceeded, RequestError, Testing, chain
from taskd_worker._downloads import Cache
from taskd_worker._encoding import references
from taskd_worker._replay import decision as _decision
from taskd_worker._worker import ends, uploads
from taskd_worker._worker.session import Session
from taskd_worker._worker.uploader import Job

app = App("large", edition="0.7", typed=False)
repeat = app.task(papers.repeat._function)
calls: list[object] = []


@app.workflow
def child(flow: Flow, text: str, is_restarted: bool = False) -> str:
    if not is_restarted:
        flow.restart(text + "r", True)
    return flow.run("double", repeat.step(text, 2))


@app.workflow
def book(flow: Flow, text: str) -> list[int]:
    flow.cleanup("undo", repeat.step(text))
    pages = flow.all([flow.start(str(n), repeat.step("x" * 100_000)) for n in range(40)])
    return [sum(map(len, pages)), len(flow.run("child", child.step(text)))]


@app.workflow
def cautious(flow: Flow, text: str = "") -> str:
    for action in (lambda: flow.start("a", repeat.step("x" * 300_000)), lambda: flow.restart("x" * 300_000)):
        try:
            action()
        except LimitExceeded as error:
            assert "archive.url" in str(error)
    return flow.run("small", repeat.step("x"))


@app.workflow
def leaving(flow: Flow, text: str = "") -> None:
    try:
        flow.restart("x" * 300_000)
    finally:
        flow.run("last", repeat.step("x"))


def without_storage(leader: Leader) -> dict[str, Any]:
    return {**leader.state(), "has_storage": False}


def test_test_mode_has_storage(tasks: Testing) -> None:
    text = "x" * 1_000_000
    assert book.submit(text).result() == [4_000_000, 2_000_002]
    assert chain(repeat.step(text), repeat.pipe(2)).submit().result() == text * 2


def test_rejections_are_repeated_after_the_cluster_has_gained_storage() -> None:
    leader = Leader(cautious)
    assert requested(leader.store(leader.propose(state=without_storage(leader)))) == ["small"]
    leader.finish("small", "x")
    assert leader.decide()["outcome"] == {"result": '"x"'}


def test_a_large_restart_is_repeated_after_a_wait() -> None:
    leader = Leader(leaving)
    assert requested(leader.decide()) == ["last"]
    leader.finish("last")
    assert len(leader.decide()["restart"]["payload"]) > 300_000


def test_without_storage_the_result_of_a_workflow_has_the_inline_limit() -> None:
    leader = Leader(child, "x", True)
    leader.decide()
    leader.finish("double", "x" * 300_000)
    error = leader.propose(state=without_storage(leader))["outcome"]["error"]
    assert "maximum 262144" in error["message"] and "archive.url" in error["message"]


def test_a_decision_needs_storage_only_if_it_would_otherwise_fail() -> None:
    outcomes = set()
    for size in range(215_200, 215_600, 20):
        leader = Leader(papers.fan_out, [250_000, 250_000, size])
        fails = leader.attempt(state=without_storage(leader))["outcome"] == "failed"
        assert ends.needs_upload(leader.attempt()) == fails
        outcomes.add(fails)
    assert outcomes == {False, True}


def test_a_result_is_uploaded_if_cleanups_leave_no_room_for_it() -> None:
    @app.workflow
    def crowded(flow: Flow) -> str:
        for name in "abc":
            flow.cleanup(name, repeat.step("x" * 230_000))
        return '"' * 130_000

    texts = ends.texts_of(Leader(crowded).attempt(), "")
    assert [references.is_uploaded(text.get()) for text in texts] == [False, False, False, True]


def test_the_payloads_between_two_waits_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_decision, "_PAYLOADS_BYTES_MAX", 1_000_000)
    assert "1 GiB" in Leader(papers.fan_out, [400_000] * 3).attempt()["error"]["message"]


def test_the_cache_evicts_the_value_that_was_read_first() -> None:
    cache, (a, b, c) = Cache(10), (references.Reference(name, 4, "") for name in "abc")
    cache.put(a, "a")
    cache.put(b, "b")
    assert cache.get(a) == "a"
    cache.put(c, "c")
    cache.put(references.Reference("d", 11, ""), "d")
    assert [cache.get(each) for each in (a, b, c)] == ["a", None, "c"]


class FailingUploader:
    has_room = True

    def __init__(self) -> None:
        self._jobs: list[Job] = []

    def start(self, job: Job) -> None:
        self._jobs.append(job)

    def finished(self) -> list[tuple[Job, RequestError]]:
        jobs, self._jobs = self._jobs, []
        return [(job, RequestError("the storage is unavailable", 503)) for job in jobs]


def test_an_outage_bounds_the_extra_slots_and_ends_after_an_hour(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(uploads, "_RETAINED_BYTES_MAX", 25)
    session = Session("w", {})
    session.kill_at = 10_000
    pending = uploads.Uploads(session, FailingUploader())
    for number in range(3):
        session.held["a", number] = {"checkpoint": "1"}
        pending.add(
            ("a", number), uploads.Source("k"), {"outcome": "succeeded", "result": ""}, {0: b"x" * 10}, 0
        )
    for now in (0, 1, 3599):
        pending.advance(now)
    assert (pending.extra_slots(), len(session.transferring), session.ends) == ((2, 0), 3, {})
    for now in (3620, 3621):
        pending.advance(now)
    end = json.loads(session.ends["a", 0])
    assert (end["permanent"], end["checkpoint"]) == (True, "1")
    assert end["error"]["message"] == "cannot upload the result of k: the storage is unavailable"
    assert (pending.extra_slots(), session.held, session.transferring) == ((0, 0), {}, set())
