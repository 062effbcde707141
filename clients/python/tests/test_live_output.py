"""Workers send live logs and streams. A scripted node receives them."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from mock_node import OUTAGE, Json, Node, running_node
from processes import WORKER, Worker, environment, until

MIB = 1024 * 1024


@contextmanager
def served(directory: Path, pool: str, **variables: str) -> Iterator[tuple[Node, Worker]]:
    command = [*WORKER, "run", "talk:app", "--pool", pool, "--concurrency", "4", "--processes", "1"]
    with (
        running_node() as node,
        Worker(directory, command, environment(TASKD_URL=node.url, **variables)) as worker,
    ):
        yield node, worker


@pytest.fixture(scope="module", params=["thread", "process"])
def shared(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with served(tmp_path_factory.mktemp("talk"), request.param) as (node, _):
        yield node


@pytest.fixture
def node(shared: Node) -> Node:
    shared.reset()
    return shared


def start(node: Node, name: str, *args: str, **fields: object) -> Json:
    return node.assign(f"talk.{name}", json.dumps({"args": args}), **fields)


def received(node: Node, attempt: Json, channel: str) -> str:
    """Returns a channel when it has the size that the end states."""
    size = node.end_of(attempt)["output"][f"{channel}_bytes"]
    until(lambda: len(node.output[attempt["task"], channel]) >= size, "the output")
    assert len(node.output[attempt["task"], channel]) == size
    return node.output[attempt["task"], channel].decode()


def cancel(node: Node, attempt: Json) -> None:
    node.cancel.append(attempt)
    assert node.end_of(attempt)["outcome"] == "cancelled"


def test_a_silent_attempt_causes_no_request(node: Node) -> None:
    assert "output" not in node.end_of(start(node, "silent"))
    node.until_synced()
    assert not node.output_requests


def test_concurrent_attempts_get_only_their_own_text(node: Node) -> None:
    kinds = {"a": "spell", "b": "spell", "c": "aspell", "d": "aspell"}
    for name, attempt in [(name, start(node, kind, name)) for name, kind in kinds.items()]:
        assert received(node, attempt, "log") == f"{name} é€😀\n"
        assert received(node, attempt, "stream") == name * 12


@pytest.mark.parametrize("isolate", [False, True])
def test_the_last_text_before_a_crash_arrives(node: Node, isolate: bool) -> None:
    attempt = start(node, "crash", isolate=isolate)
    assert received(node, attempt, "stream") == "last words"
    assert received(node, attempt, "log") == "about to crash\n"


def test_a_failure_has_its_whole_log_and_its_traceback(node: Node) -> None:
    attempt = start(node, "stumble")
    line, traceback = received(node, attempt, "log").split("\n", 1)
    end = node.end_of(attempt)
    assert line.endswith("WARNING talk: " + "long " * 2000)
    assert traceback == end["error"]["traceback"]
    assert end["log"] == f"{line}\n"[-4096:]


def test_a_record_starts_on_its_own_line(node: Node) -> None:
    printed, record = received(node, start(node, "interject"), "log").splitlines()
    assert (printed, record.endswith("a record")) == ("unfinished", True)


def test_a_write_larger_than_the_tail_starts_with_a_gap(node: Node) -> None:
    attempt = start(node, "say", "€" * (MIB // 2), "\ud800")
    text = received(node, attempt, "stream")
    assert text.startswith("\0" * (MIB // 2))
    assert text.endswith("€" * (MIB // 3 - 1) + "\ufffd")


def test_a_new_leader_receives_the_tails_of_silent_and_ended_attempts(node: Node) -> None:
    running, ended = start(node, "hold", "still ", "here"), start(node, "say", "done")
    expected = {(running["task"], "stream"): b"still here", (ended["task"], "stream"): b"done"}
    for _ in range(2):
        until(lambda: all(node.output[key] == data for key, data in expected.items()), "the tails")
        node.is_new_leader = False
        node.until_synced()
        node.output.clear()
        node.is_new_leader = True
    node.is_new_leader = False
    cancel(node, running)


def test_a_reused_task_id_gets_none_of_the_earlier_text(node: Node) -> None:
    attempt = start(node, "say", "earlier")
    assert received(node, attempt, "stream") == "earlier"
    node.until_synced()
    node.reset()
    node.output.clear()
    start(node, "say", "later", attempt=attempt)
    assert received(node, attempt, "stream") == "later"


def test_an_end_does_not_wait_for_output(node: Node) -> None:
    node.output_fault = OUTAGE
    flood, attempt = start(node, "flood"), start(node, "say", "token")
    assert node.end_of(attempt)["output"] == {"log_bytes": 0, "stream_bytes": 5}
    node.output_fault = None
    assert received(node, attempt, "stream") == "token"
    until(lambda: len(node.output[flood["task"], "stream"]) > 200_000, "the flood")
    cancel(node, flood)
    text = received(node, flood, "stream")
    expected = "".join(f"{number:0999}\n" for number in range(len(text) // 1000))
    assert expected.endswith(text.rpartition("\0")[2])


def test_a_write_from_a_forked_process_causes_one_warning(tmp_path: Path) -> None:
    with served(tmp_path, "process") as (node, worker):
        assert "output" not in node.end_of(start(node, "fork"))
        assert worker.log().count("forked process is discarded") == 1


def test_an_earlier_edition_has_streams_and_an_old_cluster_causes_one_warning(tmp_path: Path) -> None:
    with served(tmp_path, "thread", TALK_EDITION="0.6") as (node, worker):
        attempt = start(node, "stumble")
        assert received(node, attempt, "stream") == "try 1"
        assert node.end_of(attempt)["output"]["log_bytes"] == 0
        assert node.end_of(attempt)["log"].endswith("long \n")
        node.output_fault = (404, {"detail": "no such route"})
        node.end_of(start(node, "say", "unsent"))
        until(lambda: "require taskd 0.7" in worker.log(), "the warning")
        requests = node.output_requests
        assert node.end_of(start(node, "say", "unsent"))["outcome"] == "succeeded"
    assert node.output_requests == requests
