"""Submissions and results above 256 KiB, against a mock node."""

import asyncio
import socket
import threading
import time
from collections.abc import Iterator

import papers
import pytest
from mock_node import ABORT, LOST, NO_STORAGE, OUTAGE, STALE, Node, Reply, running_node
from processes import until
from taskd_worker import App, RequestError, ResultExpired, Task, _submit, chain
from taskd_worker._client import transfers

LARGE = "é" * 140_000
ID = "1" * 32


@pytest.fixture
def node() -> Iterator[Node]:
    with running_node() as node:
        yield node


def task_at(url: str, timeout: float = 15) -> Task[..., str]:
    return App("papers", url=url, request_timeout=timeout).task(papers.repeat._function)


def test_only_a_payload_above_the_inline_limit_is_uploaded(node: Node) -> None:
    repeat, room = task_at(node.url), 256 * 1024 - len('{"args":[""]}')
    assert len(node.payloads[repeat.submit("x" * room).id]) == 256 * 1024
    assert node.uploads == []
    assert node.load(node.payloads[repeat.submit("x" * (room + 1)).id]) == {"args": ["x" * (room + 1)]}
    assert node.uploads == ["/v1/values?kind=papers.repeat"]
    with pytest.raises(ValueError, match="maximum 33554432"):
        repeat.submit("x" * (32 << 20))
    assert len(node.uploads) == 1


def test_a_stale_reference_repeats_the_upload_and_the_same_id(node: Node) -> None:
    node.stale_count = 2
    node.upload_faults += [
        OUTAGE,
        STALE,
        (429, {"detail": "full"}),
        (201, {"reference": node.store(b"other")}),
    ]
    handle = asyncio.run(task_at(node.url).asubmit(LARGE))
    assert (node.submissions, len(node.uploads), handle.existing) == ([handle.id] * 3, 7, False)
    assert node.load(node.payloads[handle.id]) == {"args": [LARGE]}


@pytest.mark.parametrize("is_batch", [False, True])
def test_the_rounds_of_a_submission_are_bounded(node: Node, is_batch: bool) -> None:
    node.stale_count, repeat = 100, task_at(node.url)
    with pytest.raises(RequestError):
        repeat.submit_many([(LARGE,)]) if is_batch else repeat.submit(LARGE)
    assert len(node.uploads) == transfers.ROUNDS_MAX


def test_a_chain_survives_a_stale_member(node: Node) -> None:
    node.stale_count, repeat = 1, task_at(node.url)
    handle = chain(repeat.step("a"), repeat.step(LARGE), repeat.step(LARGE + "b"), repeat.pipe()).submit()
    assert len(node.payloads) == 4 and handle.id == node.submissions[-1]
    assert len(node.uploads) == 3


def test_a_long_batch_submits_between_its_uploads(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_submit, "_BATCH_UPLOADED_BYTES_MAX", 1)
    node.upload_faults += [(201, {"reference": node.store(f'{{"args":["{LARGE}"]}}'.encode())})]
    node.upload_faults += [(403, {"detail": "denied"})]
    with pytest.raises(RequestError, match="denied") as failure:
        task_at(node.url).submit_many([(LARGE,), ("a",), (LARGE,)])
    assert [handle.id for handle in failure.value.handles] == node.submissions
    assert len(node.submissions) == 2


@pytest.mark.parametrize(
    ("fault", "hint"),
    [
        (NO_STORAGE, "set archive.url"),
        ((409, {"detail": "run finish-upgrade"}), "archive.url.*finish-upgrade"),
        ((404, {"detail": "path not found"}), "taskd 0.7 and archive.url"),
        ((413, b"<html>"), "a proxy"),
    ],
)
def test_a_cluster_without_storage_receives_no_task(node: Node, fault: Reply, hint: str) -> None:
    node.upload_faults.append(fault)
    with pytest.raises(ValueError, match=rf"payload of papers.repeat is too large .*maximum 262144.*{hint}"):
        task_at(node.url).submit_many([("a",)] * 1001 + [(LARGE,)])
    assert (node.submissions, len(node.uploads)) == ([], 1)


def test_a_value_that_exceeds_the_storage_names_only_that_limit(node: Node) -> None:
    detail = "the value is too large for the storage (9 bytes, maximum 8): raise archive.values_bytes"
    node.upload_faults.append((400, {"detail": detail}))
    with pytest.raises(ValueError, match="cannot upload the payload of papers") as raised:
        task_at(node.url).submit(LARGE)
    assert detail in str(raised.value)
    assert "archive.url" not in str(raised.value)


def test_an_upload_tries_other_nodes_and_then_reports_the_outage(node: Node) -> None:
    with running_node() as broken:
        broken.upload_faults += [OUTAGE] * 100
        assert task_at(f"{broken.url},{node.url}").submit(LARGE).id in broken.payloads
        assert len(node.uploads) == 1
        with pytest.raises(RequestError, match="the storage is unavailable"):
            task_at(broken.url, 0.1).submit(LARGE)


def test_a_rejection_is_read_although_the_node_stops_reading() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        accepted: list[socket.socket] = []

        def reject() -> None:
            accepted.append(server.accept()[0])
            accepted[0].sendall(b"HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\n\r\n")

        thread = threading.Thread(target=reject)
        thread.start()
        with pytest.raises(ValueError, match="a proxy"):
            task_at(f"http://127.0.0.1:{server.getsockname()[1]}").submit("x" * 16_000_000)
        thread.join()
        accepted[0].close()


def test_a_result_is_verified_and_downloaded_once(node: Node) -> None:
    node.results[ID] = node.store(f'"{LARGE}"'.encode())
    node.download_faults += [ABORT, OUTAGE, (200, b'"other"')]
    handle = task_at(node.url).handle(ID)
    assert handle.result() == asyncio.run(handle.aresult()) == LARGE
    assert node.downloads == 4


@pytest.mark.parametrize("faults", [[LOST], [ABORT, LOST], [(200, b'"other"')] * 2])
def test_a_lost_or_corrupt_result_has_expired(node: Node, faults: list[Reply]) -> None:
    node.results[ID] = node.store(b'"right"')
    node.download_faults += faults
    with pytest.raises(ResultExpired) as failure:
        task_at(node.url).handle(ID).result(0)
    assert isinstance(failure.value.__cause__, RequestError)
    assert "taskd-value" not in repr(failure.value.__cause__)


def test_a_wait_times_out_during_an_outage_and_can_be_repeated(node: Node) -> None:
    node.results[ID] = node.store(b'"right"')
    node.download_faults += [OUTAGE] * 100
    handle = task_at(node.url).handle(ID)
    with pytest.raises(TimeoutError, match="the storage is unavailable"):
        handle.result(0.1)
    node.download_faults.clear()
    assert handle.result() == "right"


def test_a_stuck_upload_blocks_neither_the_loop_nor_its_cancellation(node: Node) -> None:
    repeat = task_at(node.url)
    node.is_open.clear()

    async def main() -> None:
        uploads = [asyncio.create_task(repeat.asubmit(LARGE)) for _ in range(40)]
        await asyncio.to_thread(until, lambda: node.uploads, "an upload")
        assert (await repeat.asubmit("small")).id in node.payloads
        for upload in uploads:
            upload.cancel()

    started = time.monotonic()
    # This also waits for the threads of the transfers, which would time out after 20 s.
    asyncio.run(main())
    assert time.monotonic() - started < 15
    assert len(node.payloads) == 1 and len(node.uploads) <= 4


def test_a_stuck_storage_delays_the_check_for_storage_only_briefly(node: Node) -> None:
    node.is_open.clear()
    started_at = time.monotonic()
    App("papers", url=node.url)._client.transfers.require_storage("the result", 300_000)
    assert time.monotonic() - started_at < 10


def test_a_job_keeps_the_inline_limit(node: Node) -> None:
    with pytest.raises(ValueError, match=r"maximum 262144\): store the data elsewhere"):
        App("papers", url=node.url).job("report").submit(text=LARGE)
