"""The limits of workflows with and without storage, and the bounds of a worker's memory."""

import json
from collections.abc import Iterator
from typing import Any

import papers
import pytest
from decisions import Leader, requested
from taskd_worker import (
    App,
    AsyncFlow,
    Context,
    Flow,
    LimitExceeded,
    RequestError,
    Testing,
    _execution,
    chain,
    context,
)
from taskd_worker._downloads import Cache
from taskd_worker._encoding import references
from taskd_worker._replay import decision as _decision
from taskd_worker._replay.parking import Parking
from taskd_worker._worker import ends, uploads
from taskd_worker._worker.histories import DEFAULT_BYTES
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
    pending = uploads.Uploads(session, FailingUploader(), 2)
    for number in range(3):
        session.held["a", number] = {"checkpoint": "1"}
        pending.add(("a", number), "k", {"outcome": "succeeded", "result": ""}, {0: b"x" * 10}, 0)
    for now in (0, 1, 3599):
        pending.advance(now)
    assert (pending.extra_slots(), len(session.transferring), session.ends) == ((2, 0), 3, {})
    for now in (3620, 3621):
        pending.advance(now)
    end = json.loads(session.ends["a", 0])
    assert (end["permanent"], end["checkpoint"]) == (True, "1")
    assert end["error"]["message"] == "cannot upload the result of k: the storage is unavailable"
    assert (pending.extra_slots(), session.held, session.transferring) == ((0, 0), {}, set())


class Storage:
    """Has values that count as 1 MB each, and counts their downloads."""

    def __init__(self) -> None:
        self.downloads = 0
        self._texts: dict[str, str] = {}

    def store(self, text: str) -> str:
        reference = f"taskd-value:1:{'c' * 32}:1:{len(self._texts):032x}:1000000:{'d' * 64}::"
        self._texts[reference] = text
        return reference

    def download(self, reference: references.Reference, **_: object) -> str:
        self.downloads += 1
        return self._texts[reference.text]


@pytest.fixture
def storage(monkeypatch: pytest.MonkeyPatch) -> Storage:
    storage = Storage()
    monkeypatch.setattr(app._client, "transfers", storage)
    monkeypatch.setattr(app, "_downloaded", Cache(DEFAULT_BYTES))
    return storage


@pytest.fixture
def parking() -> Iterator[Parking]:
    parking = Parking(DEFAULT_BYTES, lambda: 0)
    yield parking
    parking.clear(1)


@app.workflow
async def reader(flow: AsyncFlow, *_: object) -> None:
    calls.append(flow.id)
    for number in range(300):
        await flow.run(str(number), repeat.step("page"))


def read_pages(leaders: list[Leader], count: int, storage: Storage, parking: Parking) -> None:
    calls.clear()
    for number in range(count + 1):
        for leader in leaders:
            leader.decide(parking)
            if number < count:
                leader.journal.finish(str(number), {"state": "succeeded", "result": storage.store('"page"')})


@pytest.mark.parametrize(("workflows", "pages"), [(1, 300), (3, 100)])
def test_a_function_stays_parked_however_much_it_reads(
    storage: Storage, parking: Parking, workflows: int, pages: int
) -> None:
    read_pages([Leader(reader, id=str(number)) for number in range(workflows)], pages, storage, parking)
    # The replays follow 0, 2, 4, 8 and so on pages, and together read fewer than twice as many.
    assert storage.downloads < 3 * workflows * pages
    assert len(calls) == workflows * pages.bit_length()


def test_few_functions_that_have_read_much_stay_parked(storage: Storage, parking: Parking) -> None:
    read_pages([Leader(reader, id=str(number)) for number in range(20)], 5, storage, parking)
    assert list(parking._entries) == [str(number) for number in range(5, 20)]


def test_a_function_with_a_large_payload_stays_parked(storage: Storage) -> None:
    leader, parking = Leader(reader), Parking(1_000_000, lambda: 0)
    app._downloaded = Cache(0)
    leader.payload = storage.store(json.dumps({"args": ["x" * 2_000_000]}))
    read_pages([leader], 1, storage, parking)
    parking.clear(1)
    assert (len(calls), storage.downloads) == (1, 2)


def test_a_parked_function_does_not_download_its_inputs_again(storage: Storage, parking: Parking) -> None:
    leader = Leader(reader)
    leader.payload = '{"args":[],"pass":"results"}'
    leader.inputs = [{"id": "3" * 32, "state": "succeeded", "result": storage.store("1")} for _ in range(100)]
    read_pages([leader], 1, storage, parking)
    assert storage.downloads == 101


def test_a_task_downloads_each_input_once(storage: Storage) -> None:
    @app.task
    def total() -> int:
        return sum(context().inputs[index].result for index in range(100))

    inputs = [{"id": "3" * 32, "state": "succeeded", "result": storage.store("1")} for _ in range(100)]
    start = {"attempt": {"task": "1" * 32, "number": 1}, "kind": total.kind, "token": "", "retries_left": 1}
    end = _execution.run(app, Context({**start, "payload": "", "inputs": inputs}, lambda *_: None))
    assert (end["result"], storage.downloads) == ("100", 100)
