"""Large values in both SDKs and Python's process pool, on three nodes that share a directory.

Clients have only a `submit` grant. The tests with the fixture `site` also run in each SDK's test mode.
"""

import contextlib
import json
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest
from harness.processes import poll
from harness.proxy import Proxy
from harness.sdks import RUNTIMES, SDKS, Client, ClientError, chain, group, pipe, step
from harness.values import (
    LARGE_KB,
    REFERENCE_MARKER,
    SMALL_KB,
    digest,
    files_of,
    open_sites,
    payload_reference,
    render,
    seen,
    start_workers,
)
from harness.workflows import APP, SLOTS, Site, numbers

LARGE = render("large", LARGE_KB)
VALUE_BYTES_MAX = 32 << 20
TEST_MODES = {f"{sdk}-test-mode": sdk for sdk in SDKS}


@pytest.fixture(scope="module")
def storage(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("storage")


@pytest.fixture(scope="module")
def sites(
    tmp_path_factory: pytest.TempPathFactory, taskd: Path, npm_package: Path, storage: Path
) -> Iterator[dict[str, Site]]:
    with contextlib.ExitStack() as stack:
        directory = tmp_path_factory.mktemp("values")
        yield start_workers(open_sites(stack, taskd, directory, RUNTIMES, {"archive.url": str(storage)}))


@pytest.fixture(params=RUNTIMES)
def live(request: pytest.FixtureRequest, sites: dict[str, Site]) -> Site:
    return sites[request.param]


@pytest.fixture(params=[*RUNTIMES, *TEST_MODES])
def site(request: pytest.FixtureRequest, sites: dict[str, Site]) -> Site:
    if request.param in RUNTIMES:
        return sites[request.param]
    site = sites[TEST_MODES[request.param]]
    return replace(site, client=replace(site.client, app=f"{APP}.testing"))


def new_tag() -> str:
    return f"tag{next(numbers)}"


def test_arguments_and_results_above_the_limit(site: Site) -> None:
    # The larger text has two parts in the storage.
    texts = ["small", LARGE, render("parts", 2200)]
    tasks = site.client.submit_many("append", [(text, "!") for text in texts])
    assert list(map(digest, site.client.results(tasks))) == [digest(text + "!") for text in texts]


def test_only_values_above_the_limit_are_stored(live: Site) -> None:
    # With its quotes, this result has exactly 256 KiB.
    largest = "x" * (256 * 1024 - 2)
    for suffix, is_stored in [("", False), ("x", True)]:
        task = live.client.submit_plan(
            chain(step("append", largest[:1000], largest[1000:-100]), pipe("append", "x" * 100 + suffix))
        )
        assert digest(live.client.result(task)) == digest(largest + suffix)
        view = live.cluster.leader().get(f"/v1/tasks/{task}")
        assert view["result"].startswith(REFERENCE_MARKER) == is_stored


@pytest.mark.parametrize("sdk", SDKS)
def test_values_pass_between_the_sdks(sites: dict[str, Site], sdk: str) -> None:
    (other,) = set(SDKS) - {sdk}
    client = Client(sites[sdk].client.process, sites[other].client.app, "values")
    task = client.submit("append", LARGE, "!")
    assert digest(client.result(task)) == digest(sites[other].client.result(task)) == digest(LARGE + "!")


def test_text_in_the_form_of_a_reference_is_not_resolved(live: Site) -> None:
    reference = payload_reference(live.cluster.leader(), live.client.submit("digest", LARGE))
    plan = chain(step("append", reference, ""), pipe("append", ""))
    assert live.client.result(live.client.submit_plan(plan)) == reference


@pytest.mark.long
def test_largest_value(site: Site) -> None:
    text = "x" * (VALUE_BYTES_MAX - 1000)
    assert digest(site.client.run("append", text, "!")) == digest(text + "!")


@pytest.mark.long
def test_values_above_the_maximum_fail_clearly(site: Site) -> None:
    with pytest.raises(ClientError, match=str(VALUE_BYTES_MAX)):
        site.client.submit("digest", "x" * VALUE_BYTES_MAX)
    task, tag = site.submit("render", "huge", VALUE_BYTES_MAX // 1000, retries=3)
    assert str(VALUE_BYTES_MAX) in site.failure(task).message
    assert site.marks(tag) == ["render"]


def test_inputs_exceed_two_mib(site: Site) -> None:
    sizes = [LARGE_KB, *[SMALL_KB] * 11]
    tag = new_tag()
    members = [step("render", tag, str(number), kb) for number, kb in enumerate(sizes)]
    task = site.client.submit_plan(chain(group(*members), pipe("digests")))
    assert site.client.result(task) == [digest(render(str(number), kb)) for number, kb in enumerate(sizes)]
    assert len(site.marks(tag)) == len(sizes)


def test_failure_callback_receives_large_arguments(site: Site) -> None:
    task, tag = site.submit("doomed", LARGE)
    assert site.failure(task).message == "unreadable"
    assert poll("the callback", lambda: seen(site, tag)) == [("callback", [digest(LARGE), "unreadable"])]


def test_results_of_a_workflow_exceed_the_history(site: Site) -> None:
    """The ninth result is the first that does not fit."""
    task, tag = site.submit("book", [7, 1, 1, 5], SMALL_KB)
    assert site.client.result(task) == [digest(render(f"page-{number}", SMALL_KB)) for number in range(14)]
    assert len(site.marks(tag)) == 14


def test_fan_out_exceeds_a_decision(site: Site) -> None:
    text = render("text", 100)
    task, _ = site.submit("questions", text, 12)
    assert site.client.result(task) == [digest(f"{number}{text}") for number in range(12)]


@pytest.mark.parametrize(("kb", "count"), [(LARGE_KB, 2), (SMALL_KB, 10)], ids=["large", "many"])
def test_cleanups_receive_their_arguments(site: Site, kb: int, count: int) -> None:
    text = render("text", kb)
    task, tag = site.submit("tidy", text, count)
    assert site.failure(task).message == "step doomed failed: unreadable"
    cleanups = [call for call in seen(site, tag) if call[0] != "callback"]
    assert cleanups == [(f"cleanup-{number}", digest(f"{number}{text}")) for number in reversed(range(count))]


def test_children_and_restarts_carry_large_values(site: Site) -> None:
    task, _ = site.submit("parent", LARGE)
    assert digest(site.client.result(task)) == digest(LARGE + "parent210")


def test_idempotency_key_returns_the_first_task(site: Site) -> None:
    tag = new_tag()
    first, equal, other = (
        site.client.submit("convert", tag, "call", text, 0, key=tag) for text in (LARGE, LARGE, LARGE + "!")
    )
    assert first == equal == other
    site.client.result(first)
    assert seen(site, tag) == [("call", digest(LARGE))]


def test_idempotency_compares_the_content_and_not_the_reference(sites: dict[str, Site]) -> None:
    site = sites["python"]
    node = site.cluster.leader()
    references = [
        payload_reference(node, site.client.submit("digest", text)) for text in (LARGE, LARGE, LARGE + "!")
    ]
    assert len(set(references)) == 3
    task = {"kind": f"{site.client.app}.digest", "worker": True, "idempotency_key": new_tag()}
    responses = [node.post("/v1/tasks", {**task, "payload": reference}) for reference in references]
    assert [response.get("differs") for response in responses] == [None, False, True]
    assert len({response["id"] for response in responses}) == 1


def submit_behind_a_gate(site: Site, tag: str, task: str, *args: object, **options: object) -> str:
    """Submits a task that starts once the tag is released."""
    return site.client.submit_plan(chain(step("hold", tag), step(task, tag, *args, **options)))


@pytest.mark.parametrize("damage", ["removed", "changed", "truncated"])
def test_damaged_value_fails_its_task(live: Site, storage: Path, damage: str) -> None:
    tag = new_tag()
    task = submit_behind_a_gate(live, tag, "convert", "call", LARGE, 0, retries=3)
    reference = payload_reference(live.cluster.leader(), task)
    (file,) = files_of(storage, reference)
    content = file.read_bytes()
    if damage == "removed":
        file.unlink()
    else:
        # The changed value is still valid JSON.
        file.write_bytes(content[:-1] if damage == "truncated" else content.replace(b"xxx", b"xyx", 1))
    live.release(tag)

    error = live.failure(task)
    assert error.state == "failed"
    assert any(cause in error.message for cause in ("missing", "corrupt")), error.message
    assert REFERENCE_MARKER not in error.message + error.traceback
    assert len(live.cluster.leader().attempts(task)) == 1
    assert live.marks(tag) == ["hold"]


def test_damaged_result_raises_an_error(live: Site, storage: Path) -> None:
    task, _ = live.submit("render", "result", LARGE_KB)
    reference = poll("the result", lambda: live.cluster.leader().get(f"/v1/tasks/{task}").get("result"))
    (file,) = files_of(storage, reference)
    file.write_bytes(file.read_bytes().replace(b"xxx", b"xyx", 1))
    with pytest.raises(ClientError, match=r"corrupt|ResultExpired"):
        live.client.result(task)


def test_workflow_is_suspended_until_its_value_is_restored(live: Site, storage: Path, tmp_path: Path) -> None:
    tag = new_tag()
    task = submit_behind_a_gate(live, tag, "questions", LARGE, 1)
    (file,) = files_of(storage, payload_reference(live.cluster.leader(), task))
    backup = file.rename(tmp_path / "backup")
    live.release(tag)
    live.wait_for_reason(task, "suspended", "missing")
    backup.rename(file)
    assert live.client.result(task, 120) == [digest(f"0{LARGE}")]


def test_outage_uses_no_retry_and_delays_no_small_task(
    sites: dict[str, Site], storage: Path, tmp_path: Path
) -> None:
    """The storage's volume is unmounted. No task has retries."""
    leader = sites["python"].cluster.leader()
    tags = {runtime: new_tag() for runtime in sites}
    readers = {
        runtime: submit_behind_a_gate(sites[runtime], tag, "convert", "read", LARGE, 0)
        for runtime, tag in tags.items()
    }
    for runtime, site in sites.items():
        site.wait_for_mark(tags[runtime], "hold")

    with ThreadPoolExecutor(len(sites)) as pool, contextlib.ExitStack() as outage:
        volume = storage.rename(tmp_path / "volume")
        outage.callback(volume.rename, storage)
        storage.mkdir()
        # This fails if a node has written to the mount point.
        outage.callback(storage.rmdir)
        submissions = [pool.submit(site.client.run, "digest", LARGE) for site in sites.values()]
        writers = {}
        for runtime, site in sites.items():
            site.release(tags[runtime])
            # These would occupy all slots while they wait for their uploads.
            writers[runtime] = [site.submit("render", "written", LARGE_KB) for _ in range(SLOTS)]
        for runtime, site in sites.items():
            for _, tag in writers[runtime]:
                site.wait_for_mark(tag, "render")
            poll(
                "a declined attempt",
                lambda id=readers[runtime]: "never started" in json.dumps(leader.get(f"/v1/tasks/{id}")),
            )
            assert site.client.run("digest", "small") == digest("small")
            assert site.client.result(site.submit("questions", "small", 1)[0]) == [digest("0small")]
            assert {site.client.status(task)["state"] for task, _ in writers[runtime]} == {"running"}
        assert not any(submission.done() for submission in submissions)

    assert [submission.result() for submission in submissions] == [digest(LARGE)] * len(sites)
    for runtime, site in sites.items():
        site.client.result(readers[runtime])
        assert seen(site, tags[runtime]) == [("hold", None), ("read", digest(LARGE))]
        for task, tag in writers[runtime]:
            assert digest(site.client.result(task)) == digest(render("written", LARGE_KB))
            assert site.marks(tag) == ["render"]


@pytest.mark.parametrize("sdk", SDKS)
def test_leader_change_repeats_an_upload_but_no_handler(
    sites: dict[str, Site], stack: contextlib.ExitStack, sdk: str
) -> None:
    """The leader changes after the first upload of the argument, and after the first of the result."""
    site, uploads = sites[sdk].fresh(), []
    cluster = site.cluster

    def change_leader(body: bytes) -> bytes:
        if body.startswith(b'{"reference"'):
            uploads.append(body)
            if len(uploads) % 2:
                leader = cluster.leader()
                leader.stop(signal.SIGTERM)
                cluster.leader()
                leader.start()
                leader.wait_until_ready()
        return body

    proxy = stack.enter_context(contextlib.closing(Proxy(cluster.followers()[0].port)))
    proxy.rewrite = change_leader
    process = site.project.client(sdk, proxy.url, cluster.submit_token)
    stack.callback(process.close)
    tag = new_tag()
    task = replace(site.client, process=process).submit("convert", tag, "call", LARGE, LARGE_KB)
    assert len(uploads) == 2

    stack.callback(site.worker(url=proxy.url).process.close)
    assert digest(site.client.result(task)) == digest(render(digest(LARGE), LARGE_KB))
    assert len(uploads) == 4
    assert seen(site, tag) == [("call", digest(LARGE))]


def test_no_log_contains_a_reference(sites: dict[str, Site]) -> None:
    """This also checks the logs of the preceding tests."""
    for site in sites.values():
        task, tag = site.submit("doomed", LARGE)
        site.wait_for_mark(tag, "callback")
        assert REFERENCE_MARKER not in site.cli("task", "why", task) + site.cli("task", "list")
    logs = list(site.project.directory.parent.rglob("*.log"))
    assert len(logs) >= len(site.cluster.nodes) + len(sites)
    assert [log.name for log in logs if REFERENCE_MARKER.encode() in log.read_bytes()] == []
