"""`Handle.stream` and `astream`, with a real node and in test mode, and the sharing of their polls."""

import asyncio
import os
import threading
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import groupby
from pathlib import Path
from unittest.mock import Mock

import pytest
import talk
from mock_node import OUTAGE, Json, Node, Reply, running_node
from processes import WORKER, Dev, Worker, environment, until
from sites import Site
from taskd_worker import App, Flow, Handle, RequestError, ResultExpired, StreamEvent, context
from taskd_worker._endpoints import Settings

ID = "a" * 32


@pytest.fixture(scope="module", params=["testing", "node"])
def talking(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    if request.param == "testing":
        with talk.app.testing(eager=False):
            yield
        return
    dev = request.getfixturevalue("dev")
    talk.app._client.reconfigure(Settings(dev.url, "", None))
    command = [*WORKER, "run", "talk:app", "--pool", "thread"]
    with Worker(tmp_path_factory.mktemp("talk"), command, environment(TASKD_URL=dev.url)):
        yield


def summary(events: Iterable[StreamEvent]) -> list[tuple[str, str | None, int, str]]:
    """Joins adjacent text, whose division into events is arbitrary."""
    groups = groupby(events, lambda event: (event.type, event.step, event.attempt))
    return [(*key, "".join(each.state or each.text for each in group)) for key, group in groups]


async def collect(handle: Handle[object], after: str | None = None) -> list[StreamEvent]:
    return [event async for event in handle.astream(after, timeout=60)]


@pytest.mark.usefixtures("talking")
def test_a_retry_is_announced_and_every_cursor_continues() -> None:
    handle = talk.stumble.submit()
    events = list(handle.stream(timeout=60))
    assert summary(events) == [
        ("attempt", None, 1, ""),
        ("text", None, 1, "try 1"),
        ("attempt", None, 2, ""),
        ("text", None, 2, "try 2"),
        ("end", None, 0, "succeeded"),
    ]
    for index, event in enumerate(events):
        rest = asyncio.run(collect(talk.app.handle(handle.id), event.cursor))
        assert summary(rest) == summary(events[index + 1 :] or [event])


@pytest.mark.usefixtures("talking")
def test_a_workflow_has_the_streams_of_its_steps_and_children() -> None:
    events = asyncio.run(collect(talk.speech.submit()))
    texts = [(step, text) for type, step, _, text in summary(events) if type != "attempt"]
    assert texts == [("hello", "hello "), ("name", "world"), ("stop", "!"), (None, "succeeded")]


@pytest.mark.usefixtures("talking")
def test_unknown_tasks_and_foreign_cursors_are_errors() -> None:
    (end,) = talk.silent.submit().stream(timeout=60)
    other = talk.silent.submit()
    with pytest.raises(RequestError, match="cursor") as error:
        list(other.stream(end.cursor))
    assert error.value.status == 400
    for cursor in ("x" * 5000, '"' * 4096):
        with pytest.raises(ValueError, match="invalid cursor"):
            other.stream(cursor)
    with pytest.raises(ResultExpired):
        list(talk.app.handle(ID).stream())


def test_test_mode_reports_misuse_and_waits_like_result() -> None:
    app = App("misuse")
    say = app.task(talk.say._function)

    @app.workflow
    def writes(_: Flow) -> None:
        context().write("text")

    @app.workflow
    def waits(flow: Flow) -> None:
        flow.run("question", say.step("ready?"))
        flow.signal("answer")

    with app.testing():
        with pytest.raises(RuntimeError, match="write from a step"):
            list(writes.submit().stream())
        assert [event.state for event in say.submit(1).stream()] == ["failed"]
        handle = waits.submit()
        events = handle.stream()
        assert [next(events).text for _ in range(2)] == ["", "ready?"]
        handle.signal("answer")
        assert [event.state for event in events] == ["succeeded"]


def test_a_celery_task_has_a_log_and_a_stream(
    dev: Dev, site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    import celery_talk

    monkeypatch.setenv("TASKD_URL", dev.url)
    command = [*WORKER, "run", "--celery", "celery_talk", "--concurrency", "1"]
    with Worker(tmp_path, command, environment(TASKD_URL=dev.url, C_FORCE_ROOT="1")):
        result = celery_talk.fail.delay()
        handle = App("reader").handle(result.id.replace("-", ""))
        assert [text for *_, text in summary(handle.stream(timeout=60))] == ["", "written", "failed"]
        until(lambda: "Traceback" in site.logs(handle), "the log")
    log = site.logs(handle)
    assert [log.count(text) for text in (f"logged by {result.id}", "printed\n", "Traceback")] == [1, 1, 1]


class Scripted:
    """Serves endless streams. A task whose ID starts with `0` is silent."""

    def __init__(self, node: Node) -> None:
        self.app = App("reader", url=node.url, request_timeout=0.2)
        self.polls: list[list[Json]] = []
        self.fault: Reply | None = None
        self.unknown = ""
        node.read_streams = self._respond

    def _respond(self, request: Json) -> Reply:
        self.polls.append(request["readers"])
        if request["readers"][0]["id"] == self.unknown:
            return 200, {
                "pages": [{"reader": 0, "events": [], "error": {"kind": "not_found", "message": ""}}]
            }
        pages = [
            {"reader": index, "events": [{"type": "later", "cursor": "0", "task": ID}, _next_event(reader)]}
            for index, reader in enumerate(request["readers"])
            if not reader["id"].startswith("0")
        ]
        if not pages and not self.fault:
            time.sleep(request["wait_ms"] / 1000)
        return self.fault or (200, {"pages": pages})


def _next_event(reader: Json) -> Json:
    cursor = str(int(reader.get("after", 0)) + 1)
    return {"type": "text", "text": "x" * 30_000, "cursor": cursor, "task": reader["id"], "attempt": 1}


@pytest.fixture
def scripted() -> Iterator[Scripted]:
    with running_node() as node:
        yield Scripted(node)
        until(lambda: not polling_threads(), "the polls to end", 5)


def polling_threads() -> int:
    return sum(thread.name == "taskd-streams" for thread in threading.enumerate())


def test_threads_and_event_loops_share_polls_and_release_them(scripted: Scripted) -> None:
    silent, finished = scripted.app.handle("0" * 32), threading.Event()

    async def follow() -> None:
        tasks = [asyncio.create_task(collect(silent)) for _ in range(150)]
        await asyncio.to_thread(finished.wait, 60)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)

    with ThreadPoolExecutor(2) as threads:
        loops = [threads.submit(asyncio.run, follow()) for _ in range(2)]
        try:
            until(lambda: {256, 44} <= set(map(len, scripted.polls)), "two polls")
            assert next(scripted.app.handle(ID).stream(timeout=60)).cursor == "1"
            assert polling_threads() == 2
        finally:
            finished.set()
        assert [loop.result() for loop in loops] == [None, None]


def test_a_slow_consumer_is_left_out_and_delays_no_other(scripted: Scripted) -> None:
    slow = scripted.app.handle("b" * 32).stream(timeout=60)
    assert next(slow).cursor == "1"
    for event in scripted.app.handle(ID).stream(timeout=60):
        if event.cursor == "20":
            break
    assert (
        sum(reader["id"] == "b" * 32 for poll in scripted.polls for reader in poll if "after" in reader) < 8
    )
    assert [next(slow).cursor for _ in range(10)] == [str(number) for number in range(2, 12)]
    slow.close()


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_an_iteration_continues_in_a_forked_process(scripted: Scripted) -> None:
    events = scripted.app.handle(ID).stream(timeout=60)
    next(events)
    pid = os.fork()
    is_complete = False
    try:
        is_complete = [next(events).cursor for _ in range(10)] == [str(number) for number in range(2, 12)]
    finally:
        if not pid:
            os._exit(not is_complete)
    events.close()
    assert (is_complete, os.waitpid(pid, 0)[1]) == (True, 0)


def test_other_requests_do_not_use_the_connection_of_a_poll(scripted: Scripted) -> None:
    scripted.unknown = ID
    with pytest.raises(ResultExpired):
        next(scripted.app.handle(ID).stream())
    client = scripted.app._client
    assert client._connections.take(client._endpoint()) is None


def test_an_outage_is_retried_until_the_timeout(scripted: Scripted) -> None:
    scripted.fault = OUTAGE
    with pytest.raises(TimeoutError, match=ID):
        next(scripted.app.handle(ID).stream(timeout=0.3))
    with ThreadPoolExecutor(1) as threads:
        count = len(scripted.polls)
        event = threads.submit(lambda: next(scripted.app.handle(ID).stream(timeout=60)))
        until(lambda: len(scripted.polls) > count + 2, "retries")
        scripted.fault = None
        assert event.result().cursor == "1"


@pytest.mark.parametrize(
    ("row", "expected"),
    [({"id": "b" * 32, "spec": {}}, ("text", "b" * 32)), ({"state": "cancelled"}, ("end", ID))],
)
def test_a_reader_follows_a_row_of_the_outbox(
    scripted: Scripted, row: Json, expected: tuple[str, str]
) -> None:
    views = [{"id": ID, "state": "queued"}, {"id": ID, **row}]
    scripted.unknown = ID
    scripted.app._client.router = Mock(request=lambda _: views.pop(0))
    event = next(scripted.app.handle(ID).stream(timeout=60))
    assert (event.type, event.task) == expected
    if event.type == "end":
        views.append({"id": ID, **row})
        assert list(scripted.app.handle(ID).stream(event.cursor)) == [event]
        assert scripted.polls[-1] == [{"id": ID}]


def test_a_timeout_names_the_unreachable_node() -> None:
    with pytest.raises(TimeoutError, match=r"no response from taskd at .*absent\.sock"):
        next(App("reader").handle(ID).stream(timeout=1))
    until(lambda: not polling_threads(), "the poll to end")


def test_nodes_without_streams_are_skipped_or_explained() -> None:
    with running_node() as old, running_node() as new:
        Scripted(new)
        assert next(App("reader", url=f"{old.url},{new.url}").handle(ID).stream()).cursor == "1"
        with pytest.raises(RequestError, match=r"require taskd 0\.7"):
            next(App("reader", url=old.url).handle(ID).stream())
