"""Concurrent submissions in Python share requests, and each caller observes only its own outcome."""

import asyncio
import contextlib
import json
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from conftest import released_binary
from harness.cluster import Node, single_node
from harness.processes import DEADLINE_S, Process, poll, run
from harness.proxy import Proxy
from harness.sdks import CLIENTS
from taskd_worker import App, Handle, RequestError, Task
from taskd_worker._client import coalescing
from taskd_worker._client.http import Connection

# The size of a full batch.
FULL = 20
SDK = {"PYTHONPATH": str(CLIENTS / "python/src")}

Call = tuple[Task[..., Any], object]
Together = Callable[[Sequence[Call]], list[Any]]


def echo(value: object) -> object:
    return value


def task_of(url: str, app: str = "shop", **settings: Any) -> Task[..., Any]:
    return App(app, url=url, **{"request_timeout": DEADLINE_S, **settings}).task(echo)


def stored(node: Node, handle: Handle[Any]) -> Any:
    return json.loads(node.get(f"/v1/tasks/{handle.id}")["spec"]["payload"])


def values(node: Node, handles: Sequence[Handle[Any]]) -> list[object]:
    return [stored(node, handle)["args"][0] for handle in handles]


def count(node: Node, app: str) -> int:
    return len(node.get(f"/v1/tasks?kind={app}.echo&limit=1000")["tasks"])


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, taskd: Path) -> Iterator[Node]:
    settings = {"coordination.session_timeout": "20s"}
    with contextlib.closing(single_node(taskd, tmp_path_factory.mktemp("node"), settings)) as node:
        yield node


@pytest.fixture
def proxy(node: Node) -> Iterator[Proxy]:
    with contextlib.closing(Proxy(node.port)) as proxy:
        yield proxy


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The number of tasks in each request that submits any."""
    sizes, send = [], Connection.send

    def record(connection: Connection, method: str, path: str, body: bytes, *rest: Any, **more: Any) -> None:
        if method == "PUT" or path == "/v1/tasks":
            sizes.append(1 if method == "PUT" else len(json.loads(body)["tasks"]))
        send(connection, method, path, body, *rest, **more)

    monkeypatch.setattr(Connection, "send", record)
    return sizes


@pytest.fixture
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes a submission that waits in vain exceed the test's deadlines."""
    monkeypatch.setattr(coalescing, "_GATHER_SECONDS_MAX", 10 * DEADLINE_S)


@pytest.fixture
def full_batches(monkeypatch: pytest.MonkeyPatch, patient: None) -> Iterator[None]:
    """Makes every submission wait until its batch is full."""
    monkeypatch.setattr(coalescing, "_REQUESTS_MAX", 0)
    # A preempted thread can open a second batch, and then neither would fill.
    interval = sys.getswitchinterval()
    sys.setswitchinterval(5)
    yield
    sys.setswitchinterval(interval)


def in_threads(calls: Sequence[Call]) -> list[Any]:
    with ThreadPoolExecutor(len(calls)) as pool:
        futures = [pool.submit(task.submit, value) for task, value in calls]
    return [future.exception() or future.result() for future in futures]


def in_tasks(calls: Sequence[Call]) -> list[Any]:
    async def gather() -> list[Any]:
        return await asyncio.gather(*(task.asubmit(value) for task, value in calls), return_exceptions=True)

    return asyncio.run(gather())


@pytest.fixture(params=[in_threads, in_tasks])
def together(request: pytest.FixtureRequest, full_batches: None) -> Together:
    """Submits the calls in one batch, and returns the handle or the exception of each."""
    return request.param


def numbered(task: Task[..., Any], calls: int = FULL) -> list[Call]:
    return [(task, number) for number in range(calls)]


def open_batch(task: Task[..., Any], members: int) -> None:
    def size() -> int:
        batch = task._app._client._coalescers.of(None)._open
        return len(batch.members) if batch else 0

    poll(f"a batch of {members}", lambda: size() == members)


@pytest.mark.usefixtures("patient")
def test_a_lone_submission_does_not_wait(node: Node, sent: list[int]) -> None:
    task, threads = task_of(node.url), threading.enumerate()

    async def one_by_one() -> None:
        for number in range(10):
            await asyncio.wait_for(task.asubmit(number), DEADLINE_S)

    for number in range(10):
        task.submit(number)
    assert set(threading.enumerate()) <= set(threads)
    asyncio.run(one_by_one())
    assert sent == [1] * 20


def test_unanswered_requests_do_not_hold_back_others(proxy: Proxy, sent: list[int]) -> None:
    task = task_of(proxy.url, request_timeout=10 * DEADLINE_S)
    proxy.partition(10 * DEADLINE_S)
    with ThreadPoolExecutor(8) as pool:
        for number in range(8):
            pool.submit(task.submit, number)
            poll("the request", lambda: len(sent) > number)  # noqa: B023
        assert sent == [1] * 8
        proxy.heal()


def test_each_caller_gets_its_own_task(node: Node, together: Together, sent: list[int]) -> None:
    task = task_of(node.url)
    traces = [f"00-{number + 1:032x}-{1:016x}-01" for number in range(FULL)]
    handles = together([(task.using(traceparent=trace), trace) for trace in traces])
    assert [stored(node, handle) for handle in handles] == [{"args": [t], "traceparent": t} for t in traces]
    assert sent == [FULL]
    assert not any(handle.existing for handle in handles)


def test_the_audit_log_names_every_task(node: Node, sent: list[int]) -> None:
    handles = in_tasks(numbered(task_of(node.url), 100))
    assert len(sent) < 100
    poll(
        "the audit entries", lambda: all(map(node.cli("audit", "-o", "json").count, (h.id for h in handles)))
    )


@pytest.mark.parametrize("release", [None, 3, *(pytest.param(n, marks=pytest.mark.long) for n in (4, 5, 6))])
def test_duplicates_in_a_batch_share_a_task(
    node: Node, stack: contextlib.ExitStack, tmp_path: Path, together: Together, release: int | None
) -> None:
    if release:
        node = stack.enter_context(contextlib.closing(single_node(released_binary(release), tmp_path, {})))
    task = task_of(node.url)
    for option in ("key", "unique"):
        handles = together(numbered(task.using(**{option: f"{option}-{tmp_path.name}-{together.__name__}"})))
        assert len({handle.id for handle in handles}) == 1
        assert sum(not handle.existing for handle in handles) == 1


def test_a_rejected_task_fails_alone(node: Node, together: Together, monkeypatch: pytest.MonkeyPatch) -> None:
    task = task_of(node.url)
    invalid = task._app.task(name="locked", lock="{value}")(echo)
    *handles, error = together([*numbered(task, FULL - 1), (invalid, "x" * 500)])
    assert values(node, handles) == list(range(FULL - 1))
    monkeypatch.undo()
    with pytest.raises(RequestError) as alone:
        invalid.submit("x" * 500)
    assert (type(error), error.status, str(error)) == (RequestError, 400, str(alone.value))


def test_a_task_over_its_quota_fails_alone(node: Node, together: Together) -> None:
    task = task_of(node.url, together.__name__, request_timeout=0.5)
    limited = task._app.task(name="limited")(echo)
    node.cli("quota", "set", limited.kind, "--queued", "1")
    outcomes = together([*numbered(task, FULL - 3), *numbered(limited, 3)])
    assert values(node, outcomes[:-3]) == list(range(FULL - 3))
    assert sorted(each.status if isinstance(each, RequestError) else 0 for each in outcomes[-3:]) == [
        0,
        429,
        429,
    ]


def test_a_forbidden_task_fails_alone(
    stack: contextlib.ExitStack, taskd: Path, tmp_path: Path, together: Together
) -> None:
    token = json.loads(run([taskd, "token", "new", "shop", "-o", "json"]))
    access = tmp_path / "access.toml"
    grant = f'[token.shop]\nsha256 = "{token["sha256"]}"\nsubmit = ["shop.echo"]\n'
    access.write_text(f'operator = ["user:{os.getuid()}"]\n{grant}')
    access.chmod(0o644)
    node = stack.enter_context(contextlib.closing(single_node(taskd, tmp_path, {"access.file": str(access)})))
    task = task_of(node.url, token=token["token"])
    forbidden = task._app.task(name="forbidden")(echo)
    # Another app has other credentials, and therefore its own batch.
    outcomes = together([*numbered(task, FULL - 1), (forbidden, 0), *numbered(task_of(node.url, token="no"))])
    statuses = [each.status if isinstance(each, RequestError) else None for each in outcomes]
    assert statuses == [*[None] * (FULL - 1), 403, *[401] * FULL]


def test_size_limits_affect_only_large_tasks(
    node: Node, proxy: Proxy, together: Together, sent: list[int]
) -> None:
    task, proxy.body_bytes_max = task_of(proxy.url), 1000
    *handles, large, larger = together([*numbered(task, FULL - 1), (task, "x" * 2000), (task, "x" * 40_000)])
    assert values(node, handles) == list(range(FULL - 1))
    assert (large.status, larger.status, max(sent)) == (413, 413, FULL)


@pytest.mark.parametrize("response", [None, b"", b'{"tasks":[]}', b'{"tasks":7}'])
def test_an_unconfirmed_batch_creates_each_task_once(
    node: Node, proxy: Proxy, together: Together, sent: list[int], response: bytes | None
) -> None:
    app = f"app{os.urandom(4).hex()}"
    proxy.rewrite = lambda body: response if body.startswith(b'{"tasks"') else body
    handles = together(numbered(task_of(proxy.url, app)))
    assert (values(node, handles), count(node, app)) == (list(range(FULL)), FULL)
    assert sent == [FULL, *[1] * FULL]
    assert not any(handle.existing for handle in handles)


def test_a_silent_node_costs_each_caller_one_try(
    node: Node, proxy: Proxy, together: Together, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("taskd_worker._client._RESPONSE_SECONDS_MAX", 0.3)
    proxy.partition(10 * DEADLINE_S)
    assert values(node, together(numbered(task_of(f"{proxy.url},{node.url}")))) == list(range(FULL))
    proxy.heal()


def test_each_caller_times_out(proxy: Proxy, together: Together, sent: list[int]) -> None:
    proxy.partition(10 * DEADLINE_S)
    errors = together(numbered(task_of(proxy.url, request_timeout=0.1)))
    proxy.heal()
    assert {(type(error), error.status) for error in errors} == {(RequestError, None)}
    assert (len(set(map(id, errors))), sent[0]) == (FULL, FULL)


@pytest.mark.usefixtures("full_batches")
@pytest.mark.parametrize("position", [0, 1], ids=["sender", "other"])
@pytest.mark.parametrize("is_sent", [False, True])
def test_a_cancellation_affects_one_caller(
    node: Node, proxy: Proxy, sent: list[int], position: int, is_sent: bool
) -> None:
    app = f"app{os.urandom(4).hex()}"
    task = task_of(proxy.url, app)

    async def scenario() -> list[Handle[Any]]:
        proxy.partition(10 * DEADLINE_S)
        calls = [asyncio.create_task(task.asubmit(number)) for number in range(FULL - (not is_sent))]
        await asyncio.to_thread(poll, "the batch", lambda: sent or not is_sent)
        cancelled = calls.pop(position)
        cancelled.cancel()
        await asyncio.wait([cancelled])
        assert cancelled.cancelled()
        if position and not is_sent:
            calls.append(asyncio.create_task(task.asubmit(FULL - 1)))
        proxy.heal()
        return await asyncio.wait_for(asyncio.gather(*calls), DEADLINE_S)

    handles = asyncio.run(scenario())
    assert values(node, handles) == [number for number in range(len(handles) + 1) if number != position]
    assert is_sent or count(node, app) == len(handles)


@pytest.mark.usefixtures("full_batches")
@pytest.mark.parametrize("is_sent", [False, True])
def test_an_interrupted_sender_affects_no_other_caller(
    node: Node, proxy: Proxy, sent: list[int], is_sent: bool
) -> None:
    task, others = task_of(proxy.url), FULL - 1 if is_sent else 5
    proxy.partition(10 * DEADLINE_S)

    def join_and_interrupt() -> list[Any]:
        open_batch(task, 1)
        handles = pool.submit(in_threads, numbered(task, others))
        poll("the batch", lambda: sent) if is_sent else open_batch(task, 1 + others)
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)
        return handles.result()

    with ThreadPoolExecutor(2) as pool:
        joined = pool.submit(join_and_interrupt)
        # conftest.py makes SIGTERM raise this exception.
        with pytest.raises(KeyboardInterrupt):
            task.submit("interrupted")
        proxy.heal()
        assert values(node, joined.result(DEADLINE_S)) == list(range(others))


@pytest.mark.usefixtures("full_batches")
def test_a_signal_handler_does_not_wait_for_its_own_thread(node: Node, stack: contextlib.ExitStack) -> None:
    task, handles = task_of(node.url), []
    previous = signal.signal(signal.SIGUSR1, lambda *_: handles.append(task.submit("handler")))
    stack.callback(signal.signal, signal.SIGUSR1, previous)

    def interrupt() -> None:
        open_batch(task, 1)
        # A signal that arrives just before the thread blocks would not wake it.
        time.sleep(0.2)
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)
        poll("the handler's submission", lambda: handles)

    with ThreadPoolExecutor(1) as pool:
        interrupted = pool.submit(interrupt)
        # The end of the handler's request starts this one.
        handles.append(task.submit("main"))
        interrupted.result()
    assert values(node, handles) == ["handler", "main"]


@pytest.mark.usefixtures("full_batches")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_process_has_its_own_batches(node: Node, sent: list[int]) -> None:
    task = task_of(node.url, "forking")
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(in_threads, numbered(task, FULL - 1))
        open_batch(task, FULL - 1)
        if not (pid := os.fork()):
            try:
                signal.alarm(int(DEADLINE_S))
                in_threads(numbered(task))
                os._exit(0 if sent == [FULL] else 1)
            finally:
                os._exit(2)
        status = os.waitpid(pid, 0)[1]
        task.submit(0)
        assert (status, values(node, waiting.result())) == (0, list(range(FULL - 1)))
    assert count(node, "forking") == 2 * FULL


@pytest.mark.usefixtures("full_batches")
def test_event_loops_and_threads_have_separate_batches(node: Node, sent: list[int]) -> None:
    calls = numbered(task_of(node.url))
    with ThreadPoolExecutor(3) as pool:
        for future in [pool.submit(each, calls) for each in (in_tasks, in_tasks, in_threads)]:
            assert values(node, future.result()) == list(range(FULL))
    assert sent == [FULL] * 3


def test_an_idle_client_can_close_all_connections(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    task, closed = task_of(node.url), []
    task.submit(0)
    monkeypatch.setattr(Connection, "__del__", lambda connection: closed.append(connection.close()))
    task._app._client.discard_idle()
    assert len(closed) == 1


HANDLERS = """
from taskd_worker import App
from taskd_worker._client import coalescing

coalescing._REQUESTS_MAX, coalescing._GATHER_SECONDS_MAX = 0, 600
app = App("handlers", request_timeout=60)
@app.task
def child(value): ...
@app.task
def echo(value):
    return child.using(delay="1h").submit(value).id
@app.task
async def aecho(value):
    return (await child.using(delay="1h").asubmit(value)).id
"""


def test_handlers_submit_in_their_own_contexts(
    node: Node, stack: contextlib.ExitStack, tmp_path: Path
) -> None:
    (tmp_path / "handlers.py").write_text(HANDLERS)
    command = [sys.executable, "-m", "taskd_worker", "run", "handlers:app", "--concurrency", str(FULL)]
    env = {**SDK, "TASKD_URL": node.url}
    stack.callback(Process(command, tmp_path / "worker.log", cwd=tmp_path, env=env, group=True).close)
    app = App("handlers", url=node.url)
    traces = [f"00-{number + 1:032x}-{1:016x}-01" for number in range(FULL)]
    for name in ("echo", "aecho"):
        task = app.task(name=name)(echo)
        parents = [task.using(traceparent=trace).submit(trace) for trace in traces]
        children = [stored(node, app.handle(id)) for id in app.results(parents, DEADLINE_S)]
        assert children == [{"args": [trace], "traceparent": trace} for trace in traces]


GREENLETS = """
import sys
from gevent import monkey
monkey.patch_all(thread=sys.argv[2] == "True")
import gevent
from taskd_worker import App
from taskd_worker._client import coalescing

coalescing._GATHER_SECONDS_MAX = coalescing._REPORT_SECONDS = 600
@App("green", url=sys.argv[1], request_timeout=60).task
def echo(value): ...
calls = [gevent.spawn(echo.submit, number) for number in range(30)]
print(*(call.get().id for call in calls))
"""


@pytest.mark.parametrize("patches_threads", [True, False])
def test_greenlets_submit_concurrently(node: Node, proxy: Proxy, patches_threads: bool) -> None:
    pytest.importorskip("gevent")
    responses: list[bytes] = []
    proxy.rewrite = lambda body: responses.append(body) or body
    command = [sys.executable, "-c", GREENLETS, proxy.url, str(patches_threads)]
    ids = run(command, env=SDK).split()
    assert values(node, list(map(App("green").handle, ids))) == list(range(30))
    assert (len(responses) < 30) == patches_threads
