"""Rows of the outbox whose payloads exceed the limit for an inline value."""

import asyncio
import contextlib
import hashlib
import json
import re
import signal
import sqlite3
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from conftest import provided, released_binary
from harness.cluster import Node, single_node
from harness.outbox import Ledger
from harness.postgres import Postgres
from harness.processes import DEADLINE_S, Process, poll
from harness.proxy import Proxy, read_response
from harness.released import ReleasedRelays
from harness.sdks import SDKS, ClientError
from taskd_worker import App, Outbox

pytestmark = pytest.mark.usefixtures("npm_package")

SETTINGS = {"coordination.session_timeout": "20s"}
MIB = 1024 * 1024
PADDING = 'é"\\\n😀x' * 30_000


class SlowStorage(Proxy):
    """Withholds the responses to uploads until `is_open` is set."""

    def __init__(self, upstream_port: int) -> None:
        self.is_open = threading.Event()
        self.uploads = 0
        super().__init__(upstream_port)

    async def _forward_responses(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            head = await reader.readuntil(b"HTTP/1.1 ")
            if (status := await reader.readexactly(3)) == b"100":
                writer.write(head + status + await reader.readuntil(b"\r\n\r\n"))
                continue
            rest, body = await read_response(reader)
            if b'"reference"' in body:
                self.uploads += 1
                while not self.is_open.is_set():
                    await asyncio.sleep(0.02)
            writer.write(head + status + rest + body)
            await writer.drain()


@pytest.fixture(scope="module")
def postgres(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Postgres]:
    with contextlib.ExitStack() as opened:
        yield Postgres(opened, provided("TASKD_POSTGRES"), tmp_path_factory.mktemp("postgres") / "log")


@pytest.fixture(scope="module")
def node(taskd: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with contextlib.closing(single_node(taskd, tmp_path_factory.mktemp("node"), SETTINGS)) as started:
        yield started


@pytest.fixture(params=SDKS)
def ledger(
    request: pytest.FixtureRequest,
    stack: contextlib.ExitStack,
    tmp_path: Path,
    postgres: Postgres,
    node: Node,
) -> Ledger:
    ledger = Ledger(stack, tmp_path, postgres, node.url, request.param)
    ledger.call("create")
    return ledger


def large(label: str) -> str:
    return f"{label} {PADDING}"


def argument(node: Node, id: str) -> Any:
    with node.open(f"/v1/tasks/{id}/payload") as response:
        return json.load(response)["args"][0]


def labels(ledger: Ledger) -> list[str]:
    """Returns the first word of each task's argument, in the order of their starts."""
    return [note[2].split()[0] for note in ledger.notes()]


def stop(relay: Process) -> None:
    relay.signal(signal.SIGTERM)
    assert relay.wait() == 0


def test_large_rows_become_tasks(ledger: Ledger, node: Node) -> None:
    ids = {sdk: ledger.call("add", "note", [large(sdk)], {}, "commit", sdk=sdk) for sdk in SDKS}
    ledger.add(large("rolled-back"), end="rollback")
    cancelled = ledger.add(large("cancelled"), delay="1h")
    assert [ledger.call("state", id) for id in (ids["python"], cancelled)] == ["queued", "scheduled"]
    assert f"{ledger.app}.note 1 2 0" in " ".join(ledger.outbox("status").split())

    ledger.start("run")
    for sdk, id in ids.items():
        assert ledger.result(id) == large(sdk)
    ledger.wait_for(sent=2, scheduled=1)
    ledger.call("cancel", cancelled)
    assert ledger.states() == {"sent": 2, "cancelled": 1}
    assert not ledger.sql("SELECT id FROM taskd_outbox AS row WHERE strpos(row::text, 'taskd-value') > 0")

    # The repeated submissions have other references, and create no tasks.
    ledger.outbox("resend", "--since", "1h")
    ledger.wait_for(sent=2, cancelled=1)
    assert len(node.get(f"/v1/tasks?kind={ledger.app}.note")["tasks"]) == 2


def test_sqlite(stack: contextlib.ExitStack, tmp_path: Path, postgres: Postgres, node: Node) -> None:
    ledger = Ledger(stack, tmp_path, postgres, node.url, "python")
    url = ledger.env["SUITE_DATABASE"] = f"sqlite:///{tmp_path}/db"
    app = App(ledger.app, url=node.url, token="")
    outbox = Outbox(app, url)
    outbox.create_table()

    @app.task
    def note(value: str) -> str:
        raise NotImplementedError

    values = ["first", large("second"), "third", large("fourth")]
    with contextlib.closing(sqlite3.connect(tmp_path / "db")) as connection, connection:
        handles = outbox.add_many(connection, [note.using(lock=ledger.app).step(value) for value in values])
    ledger.start("run")
    assert app.results(handles, DEADLINE_S) == values
    assert labels(ledger) == ["first", "second", "third", "fourth"]


def test_a_slow_storage_delays_only_large_rows_and_their_successors(
    stack: contextlib.ExitStack, ledger: Ledger, node: Node
) -> None:
    proxy = stack.enter_context(contextlib.closing(SlowStorage(node.port)))
    first, second = f"{ledger.app}-1", f"{ledger.app}-2"
    other = next(sdk for sdk in SDKS if sdk != ledger.sdk)
    ledger.add("before", lock=first)
    ledger.call("add", "note", [large("large")], {"lock": first}, "commit", sdk=other)
    cancelled = ledger.add(large("cancelled"))
    ledger.add("direct", lock=[first, second])
    last = ledger.add("indirect", lock=second)
    ledger.start("run", "--no-relay")
    ledger.start("relay", TASKD_URL=proxy.url)
    poll("an upload", lambda: proxy.uploads)
    assert ledger.result(ledger.add("free", lock=f"{ledger.app}-3")) == "free"
    ledger.wait_for(sent=2, scheduled=4)
    assert ledger.call("state", last) == "queued"

    ledger.call("cancel", cancelled)
    proxy.is_open.set()
    assert ledger.result(last) == "indirect"
    ledger.wait_for(sent=5, cancelled=1)
    poll("all tasks", lambda: len(labels(ledger)) == 5)
    order = ["before", "large", "direct"]
    assert [label for label in labels(ledger) if label in order] == order


def test_a_large_row_waits_for_earlier_rows_with_its_key(ledger: Ledger) -> None:
    ledger.env["SUITE_WINDOW"] = "1"
    for value in ("first", "second", "third", "fourth", large("fifth")):
        last = ledger.add(value, lock=ledger.app)
    ledger.start("run")
    ledger.result(last)
    assert labels(ledger) == ["first", "second", "third", "fourth", "fifth"]


def test_a_stale_reference_is_replaced(stack: contextlib.ExitStack, ledger: Ledger, node: Node) -> None:
    uploads = []

    def invalidate_first(body: bytes) -> bytes:
        if b'"reference"' in body:
            uploads.append(body)
            if len(uploads) == 1:
                return re.sub(rb"(taskd-value:1:\w+:\d+:)\w+", rb"\g<1>" + b"a" * 32, body)
        return body

    proxy = stack.enter_context(contextlib.closing(Proxy(node.port)))
    proxy.rewrite = invalidate_first
    id = ledger.add(large("stale"), on_lost="fail")
    ledger.start("relay", TASKD_URL=proxy.url)
    ledger.wait_for(sent=1)
    assert len(uploads) == 2
    assert argument(node, id) == large("stale")


def test_a_signal_submits_a_large_row(ledger: Ledger, node: Node) -> None:
    id = ledger.add(task="approval")
    # The workflow has no parameters, so the row gets the payload of another task.
    source = ledger.add(large("workflow"))
    ledger.sql(
        """UPDATE taskd_outbox AS row SET lane = source.lane, state = source.state, due_at = source.due_at,
            document = jsonb_set(row.document::jsonb, '{payload}', source.document::jsonb -> 'payload')
        FROM taskd_outbox AS source WHERE row.id = %s AND source.id = %s""",
        id,
        source,
    )
    ledger.call("signal", id, "approved", True)
    assert ledger.states() == {"sent": 1, "scheduled": 1}
    assert argument(node, id) == large("workflow")


def test_an_outage_of_the_storage_is_reported(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, ledger: Ledger
) -> None:
    archive = tmp_path / "archive"
    node = single_node(taskd, tmp_path, {**SETTINGS, "archive.url": str(archive)})
    stack.callback(node.close)
    ledger.start("relay", TASKD_URL=node.url)
    ledger.add(large("before"))
    ledger.wait_for(sent=1)
    archive.rename(tmp_path / "unmounted")
    archive.mkdir()
    id = ledger.add(large("during"))
    problem = f"cannot submit large rows of {ledger.app}.note"
    poll("the relay's report", lambda: problem in json.dumps(node.get("/v1/status")))
    ledger.add("small")
    ledger.wait_for(sent=2, scheduled=1)
    (tmp_path / "unmounted").replace(archive)
    ledger.wait_for(sent=3)
    assert argument(node, id) == large("during")
    poll("the end of the problem", lambda: problem not in json.dumps(node.get("/v1/status")))


@pytest.mark.parametrize("cause", ["no archive", pytest.param("release 0.6", marks=pytest.mark.long)])
def test_a_row_without_storage_can_be_resent(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, ledger: Ledger, node: Node, cause: str
) -> None:
    binary = taskd if cause == "no archive" else released_binary(6)
    bare = single_node(binary, tmp_path, {**SETTINGS, "archive.url": ""})
    stack.callback(bare.close)
    id = ledger.add(large("kept"), lock=ledger.app)
    ledger.add("small", lock=ledger.app)
    relay = ledger.start("relay", TASKD_URL=bare.url)
    ledger.wait_for(sent=1, invalid=1)
    with pytest.raises(ClientError, match=r"archive\.url"):
        ledger.result(id)
    stop(relay)

    ledger.outbox("adopt")
    ledger.outbox("resend", "--invalid")
    ledger.start("relay")
    ledger.wait_for(sent=2)
    assert argument(node, id) == large("kept")


@pytest.mark.parametrize("release", [*(pytest.param(old, marks=pytest.mark.long) for old in (4, 5)), 6])
def test_released_relays_leave_large_rows_pending(
    stack: contextlib.ExitStack, ledger: Ledger, node: Node, release: int
) -> None:
    values = [large("medium"), "x" * 3 * MIB]
    ids = [ledger.add(value) for value in values]
    ledger.add("small")
    ReleasedRelays(stack, ledger, release).start(ledger.sdk)
    ledger.wait_for(sent=1, scheduled=2)
    ledger.add("later")
    ledger.wait_for(sent=2, scheduled=2)
    assert ledger.sql("SELECT attempted_at FROM taskd_outbox WHERE state = 'scheduled'") == [(None,)] * 2

    # The new relay takes over the lease.
    ledger.start("relay")
    ledger.wait_for(sent=4)
    assert [argument(node, id) for id in ids] == values


def test_faulty_large_rows_block_nothing(stack: contextlib.ExitStack, ledger: Ledger, node: Node) -> None:
    proxy = stack.enter_context(contextlib.closing(Proxy(node.port)))
    proxy.body_bytes_max = MIB
    documents = {
        "single worker task": f'{{"kind": "{ledger.app}.note", "command": ["true"]}}',
        "no payload": f'{{"kind": "{ledger.app}.note", "worker": true}}',
    }
    ids = {reason: ledger.add(large("faulty")) for reason in documents}
    for reason, document in documents.items():
        ledger.sql("UPDATE taskd_outbox SET document = %s WHERE id = %s", document, ids[reason])
    ids["413"] = ledger.add("x" * MIB)
    ledger.add(large("valid"))
    ledger.start("relay", TASKD_URL=proxy.url)
    ledger.wait_for(sent=1, invalid=3)
    for reason, id in ids.items():
        with pytest.raises(ClientError, match=reason):
            ledger.result(id)


@pytest.mark.long
def test_memory_does_not_grow_with_the_backlog(ledger: Ledger, node: Node) -> None:
    value = hashlib.shake_128(b"").hexdigest(16 * MIB - 100)
    with pytest.raises(ClientError, match=f"{32 * MIB}|32 MiB"):
        ledger.add(value + "x" * 200)
    id = ledger.add(value)
    ledger.sql("""
        INSERT INTO taskd_outbox (id, kind, priority, lane, state, due_at, document)
        SELECT md5(n::text), kind, priority, lane, state, due_at, document
        FROM taskd_outbox, generate_series(1, 19) AS n""")
    relay = ledger.start("relay")
    poll("all rows", lambda: ledger.states() == {"sent": 20}, 10 * DEADLINE_S)
    status = Path(f"/proc/{relay.child.pid}/status").read_text()
    peak_mib = int(status.partition("VmHWM:")[2].split()[0]) // 1024
    print(f"{ledger.sdk}: peak of {peak_mib} MiB")
    assert peak_mib < 500
    assert argument(node, id) == value

    ledger.sql("UPDATE taskd_outbox SET done_at = now() - interval '2 days' WHERE state = 'sent'")
    ledger.wait_for()
