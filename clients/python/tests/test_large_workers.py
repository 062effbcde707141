"""A worker's transfers of large values, against a mock node."""

import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from mock_node import LOST, NO_STORAGE, OUTAGE, Json, Node, running_node
from processes import WORKER, Worker, environment, until

LARGE = '{"args":["x",300000]}'


def worker_of(node: Node, directory: Path, pool: str, *options: str) -> Worker:
    command = [*WORKER, "run", "papers:app", "--pool", pool, "--processes=1", "--concurrency=1", *options]
    return Worker(directory, command, environment(TASKD_URL=node.url))


@pytest.fixture(scope="module", params=["thread", "process"])
def leader(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with running_node() as node, worker_of(node, tmp_path_factory.mktemp("worker"), request.param) as worker:
        yield node
        assert "taskd-value" not in worker.log()


@pytest.fixture
def node(leader: Node) -> Iterator[Node]:
    leader.reset()
    yield leader
    leader.is_open.set()


def history(*steps: Json) -> Json:
    return {"run": "2" * 32, "level": 7, "has_storage": True, "steps": steps}


@pytest.mark.parametrize("kind", ["papers.repeat", "papers.arepeat"])
def test_an_argument_and_a_result_cross_the_worker(node: Node, kind: str) -> None:
    node.upload_faults.append(OUTAGE)
    attempt = node.assign(kind, node.store(json.dumps({"args": ['é"' * 500_000, 2]}).encode()))
    end = node.end_of(attempt)
    assert node.load(end["result"]) == 'é"' * 1_000_000 and end["started_ms"]
    assert node.uploads == [f"/v1/values?attempt={attempt['task']}.1"] * 2
    assert node.syncs[-1]["references"]


def test_a_small_result_needs_no_storage(node: Node) -> None:
    assert len(node.end_of(node.assign("papers.repeat", '{"args":["x",262142]}'))["result"]) == 262144
    assert node.uploads == []


def test_an_unavailable_payload_declines_the_attempt(node: Node) -> None:
    node.download_faults.append(OUTAGE)
    end = node.end_of(node.assign("papers.arepeat", node.store(LARGE.encode())))
    assert (end["outcome"], end["retry_after_ms"], node.downloads) == ("declined", 5000, 1)


@pytest.mark.parametrize(("faults", "cause"), [([LOST], "is missing"), ([(200, b"{}")] * 2, "is corrupt")])
def test_a_lost_payload_fails_the_task(node: Node, faults: list[Any], cause: str) -> None:
    node.download_faults += faults
    end = node.end_of(node.assign("papers.repeat", node.store(LARGE.encode())))
    assert (end["outcome"], end["permanent"]) == ("failed", True)
    assert end["error"]["message"].startswith("cannot read the payload") and cause in end["error"]["message"]


def test_a_lost_input_fails_only_a_task_that_reads_it(node: Node) -> None:
    inputs = [{"id": "3" * 32, "state": "succeeded", "result": node.store(b'"abc"')}]
    assert (
        node.end_of(node.assign("papers.repeat", '{"args":[2],"pass":"result"}', inputs=inputs))["result"]
        == '"abcabc"'
    )
    assert node.end_of(node.assign("papers.count_inputs", "{}", inputs=inputs))["result"] == "[3]"
    node.download_faults += [LOST] * 2
    assert node.end_of(node.assign("papers.repeat", '{"args":["a"]}', inputs=inputs))["result"] == '"a"'
    end = node.end_of(node.assign("papers.count_inputs", "{}", inputs=inputs))
    assert end["permanent"] and "the result of the dependency" in end["error"]["message"]


def test_many_inputs_are_downloaded_only_on_demand(node: Node) -> None:
    result = node.store(b'"abc"').replace(":5:", f":{32 << 20}:")
    inputs = [{"id": "3" * 32, "state": "succeeded", "result": result}] * 33
    assert node.end_of(node.assign("papers.repeat", '{"args":["a"]}', inputs=inputs[:3]))["result"] == '"a"'
    assert (
        "too large"
        in node.end_of(node.assign("papers.count_inputs", "{}", inputs=inputs))["error"]["message"]
    )
    assert node.downloads == 0
    node.download_faults.append(OUTAGE)
    assert node.end_of(node.assign("papers.count_inputs", "{}", inputs=inputs[:3]))["snoozed"]


def test_the_lease_is_renewed_while_the_largest_value_crosses(node: Node) -> None:
    node.is_open.clear()
    attempt = node.assign("papers.repeat", f'{{"args":["x",{(32 << 20) - 2}]}}')
    until(lambda: node.uploads, "the upload")
    node.until_synced()
    node.is_open.set()
    assert len(node.values.pop(node.end_of(attempt)["result"])) == 32 << 20


def test_without_storage_a_large_result_fails_at_once(node: Node) -> None:
    node.upload_faults.append(NO_STORAGE)
    end = node.end_of(node.assign("papers.repeat", LARGE))
    assert (end["outcome"], end["permanent"], end["error"]["type"]) == ("failed", True, "taskd_worker.Fail")
    assert "300002 bytes as JSON, maximum 262144" in end["error"]["message"]
    assert "archive.url" in end["error"]["message"]


@pytest.mark.parametrize(("count", "uploads"), [(300_000, 3), (600, 2), (500, 0)])
def test_the_leader_can_request_uploads(node: Node, count: int, uploads: int) -> None:
    result = node.end_of(node.assign("papers.repeat", f'{{"args":["x",{count}]}}', upload_rounds=2))["result"]
    assert (node.load(result) if uploads else json.loads(result)) == "x" * count
    assert len(node.uploads) == uploads


def test_the_rounds_of_an_attempt_are_bounded(node: Node) -> None:
    end = node.end_of(node.assign("papers.repeat", LARGE, upload_rounds=100))
    assert (end["outcome"], end["permanent"], len(node.uploads)) == ("failed", True, 8)


def test_a_stuck_upload_frees_its_slot_and_can_be_cancelled(node: Node) -> None:
    node.is_open.clear()
    attempt = node.assign("papers.repeat", LARGE)
    until(lambda: node.uploads and any(sync["slots"] == 2 for sync in node.syncs), "another slot")
    assert attempt in node.until_transferring(attempt)["holding"]
    assert node.end_of(node.assign("papers.repeat", '{"args":["a"]}'))["result"] == '"a"'
    node.cancel.append(attempt)
    assert node.end_of(attempt)["outcome"] == "cancelled"
    until(lambda: node.syncs[-1]["slots"] == 1 and "transferring" not in node.syncs[-1], "the former slots")


@pytest.mark.parametrize("kind", ["papers.repeat", "papers.arepeat"])
def test_a_stuck_download_can_be_cancelled(node: Node, kind: str) -> None:
    node.is_open.clear()
    attempt = node.assign(kind, node.store(LARGE.encode()))
    node.until_transferring(attempt)
    node.cancel.append(attempt)
    assert node.end_of(attempt)["outcome"] in ("declined", "cancelled")


def test_a_download_counts_toward_no_timeout(node: Node) -> None:
    node.is_open.clear()
    payload = node.store(b'{"args":["a"]}')
    attempt = node.assign("papers.repeat", payload, run_timeout_ms=1500, progress_timeout_ms=1500)
    node.until_transferring(attempt)
    time.sleep(1.6)
    node.is_open.set()
    assert node.end_of(attempt)["result"] == '"a"'


@pytest.mark.parametrize("kind", ["papers.measure", "papers.ameasure"])
def test_a_replay_cannot_catch_a_failed_download(node: Node, kind: str) -> None:
    step = {"name": "text", "kind": "papers.repeat", "state": "succeeded", "result": node.store(b'"abc"')}
    node.download_faults += [OUTAGE, LOST]
    ends = [node.end_of(node.assign(kind, "{}", workflow=history(step))) for _ in range(3)]
    assert ends[0]["outcome"] == "declined"
    assert (ends[1]["outcome"], ends[1]["permanent"]) == ("failed", False)
    assert [end["error"]["type"] for end in ends[:2]] == ["DownloadFailed"] * 2
    assert ends[2]["decision"]["outcome"] == {"result": "3"}


def test_a_decision_uploads_its_largest_payloads_first(node: Node) -> None:
    sizes = [200_000, 250_000, 100, 300_000, 210_000, 190_000]

    def uploaded(rounds: int) -> list[int]:
        attempt = node.assign(
            "papers.fan_out", json.dumps({"args": [sizes]}), workflow=history(), upload_rounds=rounds
        )
        decision = node.end_of(attempt)["decision"]
        texts = [entry["task"]["payload"] for entry in (*decision["steps"], *decision["cleanups"])]
        payloads = [node.load(text) if text in node.values else json.loads(text) for text in texts]
        assert [len(payload["args"][0]) for payload in payloads] == [*sizes, 1000]
        return [index for index, text in enumerate(texts) if text in node.values]

    assert uploaded(0) == [1, 3]
    assert uploaded(1) == [0, 1, 3, 4, 5, 6]


def test_a_decision_whose_upload_is_rejected_is_not_final(node: Node) -> None:
    node.upload_faults.append(NO_STORAGE)
    end = node.end_of(node.assign("papers.fan_out", '{"args":[[300000]]}', workflow=history()))
    assert (end["outcome"], end["permanent"]) == ("failed", False)
    assert "the payload of the step '0'" in end["error"]["message"]


def test_an_upload_can_finish_within_the_grace_period_of_a_cancellation(node: Node) -> None:
    node.is_open.clear()
    attempt = node.assign("papers.repeat", LARGE)
    until(lambda: node.uploads, "the upload")
    node.cancel.append(attempt)
    node.until_synced()
    node.is_open.set()
    assert node.end_of(attempt)["outcome"] == "succeeded"


def test_a_denied_upload_is_retried(node: Node) -> None:
    node.upload_faults.append((403, {"detail": "no grant"}))
    assert node.end_of(node.assign("papers.repeat", LARGE))["outcome"] == "succeeded"


def test_an_upload_outlasts_the_lease_but_not_a_shutdown(tmp_path: Path) -> None:
    with running_node() as node:
        with worker_of(node, tmp_path, "thread", "--shutdown-timeout=0s", "--kill-grace=100ms"):
            node.is_open.clear()
            first = node.assign("papers.repeat", LARGE)
            until(lambda: node.uploads, "the upload")
            node.lease_ms = 1000
            node.until_synced()
            node.is_leading = False
            time.sleep(1.2)
            # The leader considers the attempt lost, and assigns the task again.
            node.cancel.append(first)
            node.lease_ms, node.is_leading = 30_000, True
            node.until_synced()
            node.repeated.append(
                {"attempt": {**first, "number": 2}, "kind": "papers.repeat", "payload": LARGE}
            )
            assert node.end_of(first)["outcome"] == "declined"
            node.ends.clear()
            time.sleep(0.2)
            assert node.syncs[-1]["slots"] == 1
            node.is_open.set()
            assert node.load(node.end_of(first)["result"]) == "x" * 300_000

            node.is_open.clear()
            second = node.assign("papers.repeat", LARGE)
            until(lambda: len(node.uploads) == 2, "the second upload")
        assert node.ends[second["task"]]["outcome"] == "released"
