"""The conformance of live logs and streams, for each runtime. The cases need several nodes and tokens."""

import contextlib
import http.client
import itertools
import json
import signal
from collections.abc import Iterator

import pytest
from harness.cluster import single_node
from harness.output import (
    MODULE,
    Site,
    Violation,
    app_of,
    check_stream,
    has_gap,
    log_of,
    logged_lines,
    pool_flags,
    text_of,
)
from harness.processes import DEADLINE_S, poll
from harness.proxy import Proxy
from harness.sdks import RUNTIMES, RUST, SDKS, Client, ClientError, Project, sdk_of

SETTINGS = {"coordination.session_timeout": "20s", "election.hold_down": "1s"}
SLOTS = 3
WRITERS = (*RUNTIMES, RUST)


@pytest.fixture(scope="module")
def shared(tmp_path_factory, taskd, npm_package, rust_worker) -> Iterator[Site]:
    with contextlib.ExitStack() as stack:
        site = Site(stack, taskd, tmp_path_factory.mktemp("output"), SETTINGS, rust_worker)
        for worker in [site.worker(runtime, "--concurrency", str(SLOTS)) for runtime in WRITERS]:
            worker.wait_until(site.cluster.leader(), "ready")
        yield site


def wait_for_log(node, task: str, lines: int) -> None:
    """Waits until the log has some lines, and checks that it has exactly those of its attempt."""
    poll(f"{lines} lines in the log", lambda: logged_lines(node, task).count("\n") >= lines)
    assert logged_lines(node, task) == text_of(task, node.attempts(task)[-1]["number"], lines)


def text_in(events) -> str:
    return "".join(event["text"] for event in events)


@pytest.mark.parametrize("runtime", WRITERS)
def test_log_is_readable_during_and_after_the_attempt(shared: Site, runtime: str) -> None:
    client, gate = shared.client(runtime, sdk_of(runtime)), shared.new_gate()
    node = shared.cluster.followers()[0]
    task = client.submit("recite", 3, 0, str(gate), 0)
    wait_for_log(node, task, 3)
    gate.touch()
    [(_, attempt, lines)] = client.result(task)
    wait_for_log(node, task, lines)
    printed = node.cli("task", "logs", task)
    assert all(f"log {line}\n" in printed for line in text_of(task, attempt, lines).splitlines())


@pytest.mark.parametrize(
    ("runtime", "handler"), [*((runtime, "recite") for runtime in WRITERS), ("python", "recite_async")]
)
def test_concurrent_attempts_have_separate_output(shared: Site, runtime: str, handler: str) -> None:
    client, gate = shared.client(runtime, sdk_of(runtime)), shared.new_gate()
    node = shared.cluster.leader()
    tasks = client.submit_many(handler, [(30, 5, str(gate), 0)] * SLOTS)
    # All attempts are running when they write their last lines.
    for task in tasks:
        wait_for_log(node, task, 30)
    gate.touch()
    for task, written in zip(tasks, client.results(tasks), strict=True):
        wait_for_log(node, task, 31)
        assert not has_gap(shared.check(client.stream(task), written))


def test_log_is_read_from_the_history(stack, tmp_path, taskd, npm_package, rust_worker) -> None:
    settings = {**SETTINGS, "archive.flush_interval": "200ms", "tasks.retention_age": "1s"}
    node = stack.enter_context(contextlib.closing(single_node(taskd, tmp_path, settings)))
    project = Project(stack, tmp_path, rust_worker=rust_worker)
    process = project.client("python", node.url)
    workers, tasks = [], []
    for runtime in WRITERS:
        url, flags = node.address if runtime == RUST else node.url, pool_flags(runtime)
        workers.append(
            project.worker(runtime, app_of(runtime), url, *flags, "--concurrency", "1", module=MODULE)
        )
        tasks.append(Client(process, app_of(runtime), MODULE).submit("recite", 3, 0, "", 0))
    poll("the purge", lambda: all(node.get(f"/v1/tasks/{task}").get("archived") for task in tasks))
    # Afterward, only the archive has the logs.
    for worker in workers:
        worker.process.close()
    node.stop(signal.SIGTERM)
    node.start()
    node.process.until("the node leads", lambda: node.passes("/leader"))
    for task in tasks:
        wait_for_log(node, task, 4)


@pytest.mark.parametrize("sdk", SDKS)
def test_earlier_edition_sends_streams_but_no_logs(shared: Site, stack, sdk: str) -> None:
    node, app = shared.cluster.leader(), app_of(f"earlier-{sdk}")
    proxy = stack.enter_context(contextlib.closing(Proxy(node.port)))
    responses: list[bytes] = []
    proxy.rewrite = lambda body: responses.append(body) or body
    worker = shared.project.worker(
        sdk,
        app,
        proxy.url,
        *pool_flags(sdk),
        token=shared.cluster.workflow_token,
        module=MODULE,
        env={"SUITE_EDITION": "0.6"},
    )
    stack.callback(worker.process.close)
    client = shared.client(f"earlier-{sdk}", sdk)

    def has_sent_output() -> bool:
        return any(body.startswith(b'{"next":') for body in responses)

    task = client.submit("murmur")
    client.result(task)
    assert (log_of(node, task), node.attempts(task)[-1].get("output")) == (None, None)
    assert not has_sent_output()

    task = client.submit("recite", 3, 0, "", 0)
    assert not has_gap(shared.check(client.stream(task), client.result(task)))
    assert log_of(node, task) is None
    poll("a request with output", has_sent_output)


@pytest.mark.parametrize("sdk", SDKS)
@pytest.mark.parametrize("runtime", WRITERS)
def test_stream_is_read_live_resumed_and_late(shared: Site, runtime: str, sdk: str) -> None:
    first, second, third = (shared.client(runtime, sdk, node) for node in range(3))
    gate = shared.new_gate()
    task = first.submit("recite", 3, 0, str(gate), 0)
    live = first.stream(task, size=len(text_of(task, 1, 3).encode()))
    assert (live[0]["type"], text_in(live)) == ("attempt", text_of(task, live[0]["attempt"], 3))
    assert first.status(task)["state"] == "running"

    gate.touch()
    resumed = second.stream(task, after=live[-1]["cursor"])
    written = first.result(task)
    assert not has_gap(shared.check(live + resumed, written))
    assert resumed[-1]["state"] == "succeeded"

    assert not has_gap(shared.check(third.stream(task), written))
    assert [event["type"] for event in third.stream(task, after=resumed[-1]["cursor"])] == ["end"]


@pytest.mark.parametrize("runtime", WRITERS)
def test_retry_is_a_new_attempt_of_the_stream(shared: Site, runtime: str) -> None:
    client = shared.client(runtime, sdk_of(runtime))
    task = client.submit("recite", 3, 0, "", 1, retries=1, retry_backoff="10ms")
    events = client.stream(task)
    assert not has_gap(shared.check(events, client.result(task)))
    first, second = (attempt["number"] for attempt in shared.cluster.leader().attempts(task))
    assert text_in(events) == text_of(task, first, 4) + text_of(task, second, 4)


@pytest.mark.parametrize("runtime", WRITERS)
def test_failure_ends_the_stream_and_the_log(shared: Site, runtime: str) -> None:
    client, node = shared.client(runtime, sdk_of(runtime)), shared.cluster.leader()
    task = client.submit("recite", 3, 0, "", 1, retries=0)
    events = client.stream(task)
    assert (text_in(events), events[-1]["state"]) == (text_of(task, events[0]["attempt"], 4), "failed")
    assert "try again" in log_of(node, task).rpartition("ä€😀")[2]


def test_rust_reads_and_resumes_a_stream(shared: Site) -> None:
    node = shared.cluster.leader()
    submission = {"kind": "rust.listen", "worker": True, "payload": json.dumps({"args": [5]})}
    task = node.post("/v1/tasks", submission)["id"]
    events = json.loads(poll("the result", lambda: node.get(f"/v1/tasks/{task}").get("result")))
    assert not has_gap(shared.check(events, [(events[0]["task"], events[0]["attempt"], 6)]))


@pytest.mark.parametrize("sdk", SDKS)
def test_workflow_streams_its_steps_and_children(shared: Site, sdk: str) -> None:
    clients, gate = shared.clients(sdk), shared.new_gate()
    task = shared.client(sdk, sdk).submit("story", 3, str(gate))
    # The opening and both steps of the child have three lines each.
    live = clients[0].stream(task, size=3 * len(text_of(task, 1, 3).encode()))
    gate.touch()
    for client in itertools.cycle(clients):
        if live[-1]["type"] == "end":
            break
        live += client.stream(task, after=live[-1]["cursor"], size=1)
    written = clients[0].result(task)
    for events in (live, shared.client(sdk, sdk, 1).stream(task)):
        assert not has_gap(shared.check(events, written))
        steps = [step for step, _ in itertools.groupby(event["step"] for event in events[:-1])]
        assert (steps[0], set(steps[1:-1]), steps[-1]) == ("opening", {"left", "right"}, "ending")


@pytest.mark.parametrize("sdk", SDKS)
def test_foreign_token_reads_neither_stream_nor_log(shared: Site, sdk: str) -> None:
    owner, node = shared.client(sdk, sdk), shared.cluster.followers()[0]
    task = owner.submit("recite", 3, 0, "", 0)
    cursor = owner.stream(task)[0]["cursor"]
    # This token may submit and run tasks of the same kind.
    token = shared.cluster.workflow_token
    foreign = Client(shared.project.client(sdk, node.url, token), app_of(sdk), MODULE)
    for after in (None, cursor):
        with pytest.raises(ClientError) as raised:
            foreign.stream(task, after)
        assert (raised.value.name, raised.value.status) in {("RequestError", 403), ("ResultExpired", None)}
    own = foreign.submit("recite", 3, 0, "", 0)
    assert not has_gap(shared.check(foreign.stream(own), foreign.result(own)))

    def status_of_log(token: str) -> int:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", node.port, DEADLINE_S)) as connection:
            connection.request(
                "GET", f"/v1/tasks/{task}/output", headers={"Authorization": f"Bearer {token}"}
            )
            return connection.getresponse().status

    assert status_of_log(shared.cluster.submit_token) == 200
    assert status_of_log(token) in (403, 404)


@pytest.mark.parametrize("sdk", SDKS)
def test_output_is_resent_after_a_lost_registration(shared: Site, stack, sdk: str) -> None:
    name, gate, is_armed = f"lossy-{sdk}", shared.new_gate(), False

    def drop(body: bytes) -> bool:
        return is_armed and b'"registered":true' in body

    proxy = stack.enter_context(contextlib.closing(Proxy(shared.cluster.nodes[0].port, drop)))
    token = shared.cluster.workflow_token
    worker = shared.project.worker(sdk, app_of(name), proxy.url, *pool_flags(sdk), token=token, module=MODULE)
    stack.callback(worker.process.close)
    client = shared.client(name, sdk)
    task = client.submit("recite", 3, 0, str(gate), 0)
    size = len(text_of(task, 1, 3).encode())
    written = text_in(client.stream(task, size=size))

    is_armed = True
    shared.hand_over()
    poll("the lost response", lambda: proxy.dropped)
    is_armed = False
    # The handler is silent, so only the leader change can make its worker send the text.
    assert text_in(client.stream(task, size=size)) == written
    gate.touch()
    client.result(task)


TASK = "0" * 32
LINES = text_of(TASK, 1, 3).splitlines(keepends=True)
LINE_BYTES = len(LINES[0].encode())


def check_parts(parts: list[str | int | None], size: int | None) -> None:
    """Checks a stream of one attempt. A part is a text, or the size of a gap."""
    events = [{"type": "attempt"}]
    for part in parts:
        is_text = isinstance(part, str)
        events.append({"type": "text", "text": part} if is_text else {"type": "gap", "missing_bytes": part})
    events.append({"type": "end"})
    check_stream([{"task": TASK, "attempt": 1, **event} for event in events], {(TASK, 1): size})


def test_checker_accepts_announced_gaps() -> None:
    check_parts([LINES[0], LINE_BYTES, LINES[2]], 3 * LINE_BYTES)
    check_parts([LINES[0], None], None)


@pytest.mark.parametrize(
    ("parts", "size"),
    [
        pytest.param([LINES[0], LINES[0], LINES[2]], 3 * LINE_BYTES, id="repeated"),
        pytest.param([LINES[0], LINES[2]], 3 * LINE_BYTES, id="unannounced-gap"),
        pytest.param([LINES[0], LINE_BYTES - 1, LINES[2]], 3 * LINE_BYTES, id="wrong-size"),
        pytest.param(LINES[:2], 3 * LINE_BYTES, id="truncated"),
        pytest.param([LINES[0], None], 3 * LINE_BYTES, id="unknown-size"),
        pytest.param([LINES[0]], None, id="unannounced-loss"),
        pytest.param([LINES[0], None, LINES[1]], None, id="text-after-loss"),
    ],
)
def test_checker_detects_violations(parts: list[str | int | None], size: int | None) -> None:
    with pytest.raises(Violation):
        check_parts(parts, size)
