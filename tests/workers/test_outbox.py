"""The outbox of both SDKs on PostgreSQL."""

import asyncio
import contextlib
import json
import multiprocessing
import os
import shutil
import signal
import sqlite3
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest
from conftest import provided, released_binary
from harness.cluster import Node, single_node
from harness.outbox import COMMANDS, TARGETS, Ledger
from harness.postgres import Postgres, start_pgbouncer
from harness.processes import DEADLINE_S, Process, free_port, is_running, poll, run
from harness.proxy import Proxy
from harness.sdks import NPM_PACKAGE, SDKS, ClientError, Project, releases_with, unpack
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from taskd_worker import App, Outbox, RequestError, ResultExpired, TaskFailed, chain

pytestmark = pytest.mark.usefixtures("npm_package")

SETTINGS = {"coordination.session_timeout": "20s"}
TRACEPARENT = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"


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
    ledger.sql(run([*COMMANDS[ledger.sdk], "outbox", "schema"], env=ledger.env))
    return ledger


def failure(ledger: Ledger, id: str, timeout_s: float = DEADLINE_S) -> ClientError:
    with pytest.raises(ClientError) as raised:
        ledger.call("result", id, timeout_s)
    return raised.value


def tasks(node: Node, kind: str) -> list[Any]:
    return list(node.get(f"/v1/tasks?kind={kind}&limit=1000")["tasks"])


def lose_confirmation(stack: contextlib.ExitStack, ledger: Ledger, node: Node) -> None:
    """Runs a relay that dies when the cluster has stored its first submission."""

    def kill_relay(body: bytes) -> bool:
        if b'"existing"' in body:
            relay.signal(signal.SIGKILL)
        return b'"existing"' in body

    proxy = stack.enter_context(contextlib.closing(Proxy(node.port, kill_relay)))
    relay = ledger.start("relay", TASKD_URL=proxy.url)
    relay.wait()
    ledger.expire_lease()


def older(stack: contextlib.ExitStack, node: Node) -> Proxy:
    """Returns a proxy that makes the node appear to have retained IDs for an hour longer."""

    def retain_an_hour(body: bytes) -> bytes:
        response = json.loads(body)
        if "retained_ms" in response:
            response["retained_ms"] += 3_600_000
        return json.dumps(response).encode()

    proxy = stack.enter_context(contextlib.closing(Proxy(node.port)))
    proxy.rewrite = retain_an_hour
    return proxy


def relays(node: Node, ledger: Ledger) -> list[Any]:
    return [view for view in node.get("/v1/workers")["relays"] if view["outbox"].endswith(ledger.app)]


def children(process: Process) -> list[int]:
    pid = process.child.pid
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def relay_of(worker: Process) -> int | None:
    with contextlib.suppress(OSError):
        for pid in children(worker):
            if any(name in Path(f"/proc/{pid}/cmdline").read_text() for name in ("relaying", "relay-child")):
                return pid
    return None


def test_both_sdks_create_the_same_tables(
    stack: contextlib.ExitStack, tmp_path: Path, postgres: Postgres
) -> None:
    ledger = Ledger(stack, tmp_path, postgres, f"unix:{tmp_path}/absent", "python")
    assert len({run([*COMMANDS[sdk], "outbox", "schema"], env=ledger.env) for sdk in SDKS}) == 1
    for first in SDKS:
        ledger.sql("DROP TABLE IF EXISTS taskd_outbox, taskd_outbox_lease")
        for sdk in (first, *SDKS):
            ledger.call("create", sdk=sdk)
        assert ledger.states() == {}


@pytest.mark.parametrize("release", releases_with("enqueue.py"), ids=os.path.basename)
@pytest.mark.parametrize("sdk", SDKS)
def test_a_row_of_a_released_sdk_is_relayed(
    stack: contextlib.ExitStack, tmp_path: Path, postgres: Postgres, node: Node, release: Path, sdk: str
) -> None:
    """The released SDK creates the tables and adds the row."""
    ledger = Ledger(stack, tmp_path, postgres, node.url, sdk)
    released = Project(stack, tmp_path / "released", unpack(release / "sdks.tar.gz", tmp_path / "sdks"))
    (released.directory / "node_modules/pg").symlink_to(NPM_PACKAGE / "node_modules/pg")
    script = {"python": "enqueue.py", "typescript": "enqueue.mjs"}[sdk]
    shutil.copy(release / script, released.directory)
    row = released.script(script, node.url, SUITE_APP=ledger.app, SUITE_DATABASE=ledger.database)
    ledger.start("run")
    assert ledger.result(row.strip()) == "kept"
    ledger.wait_for(sent=1)


@pytest.mark.each_sdk
def test_handles_before_and_after_the_relay(ledger: Ledger, node: Node) -> None:
    text = "it's \\ 100% :id %(id)s é \0"
    kept, rolled_back = ledger.add(text, fair=text.strip("\0")), ledger.add("no", end="rollback")
    cancelled, future = ledger.add("no"), ledger.add("no", delay="30d")
    first, repeated = ledger.add("first", key="7"), ledger.add("no", key="7")
    old, new = (ledger.add(value, unique="u", debounce="1s") for value in ("no", "new"))
    traced = ledger.add(task="trace", traceparent=TRACEPARENT)
    assert [ledger.call("state", id) for id in (kept, future)] == ["queued", "scheduled"]
    ledger.call("cancel", cancelled)
    assert failure(ledger, cancelled).state == "cancelled"
    assert failure(ledger, rolled_back).name == "ResultExpired"
    assert failure(ledger, kept, 0.2).name == "TimeoutError"
    # If the database is slow to respond, the message reports that instead.
    poll("the hint", lambda: "outbox status" in failure(ledger, kept, 0.2).message)
    # The row is not visible yet, so success would be a false result.
    with pytest.raises(ClientError, match="ResultExpired"):
        ledger.add("no", end="cancel")
    with pytest.raises(ClientError, match="ResultExpired"):
        ledger.call("cancel", os.urandom(16).hex())
    if ledger.sdk == "typescript":
        with pytest.raises(ClientError, match="outside your transaction"):
            ledger.add("no", end="pool")

    # The other SDK relays the rows and runs the tasks.
    worker = ledger.start("run", sdk=next(sdk for sdk in SDKS if sdk != ledger.sdk))
    expected = [text, "first", "first", "new", "new", [TRACEPARENT, {"origin": "suite"}]]
    assert ledger.call("results", [kept, first, repeated, old, new, traced], DEADLINE_S) == expected
    assert ledger.call("state", repeated) == "succeeded"
    added_at = time.monotonic()
    assert ledger.result(ledger.add("delayed", delay="700ms")) == "delayed"
    assert ledger.notes()[-1][3] >= added_at + 0.69
    early = ledger.add("no", delay="59s")
    ledger.wait_for(sent=8, cancelled=1, scheduled=1)
    for id in (early, future):
        ledger.call("cancel", id)
        assert failure(ledger, id).state == "cancelled"
    assert sorted(note[2] for note in ledger.notes()) == sorted([text, "first", "new", "delayed"])

    # The worker replaces its relay after a crash and for a reload, and stops it.
    for number in (signal.SIGKILL, signal.SIGHUP):
        relay = poll("a relay", lambda: relay_of(worker))
        os.kill(relay if number == signal.SIGKILL else worker.child.pid, number)
        poll("a new relay", lambda: relay_of(worker) not in (None, relay))  # noqa: B023
        ledger.expire_lease()
        # The handle is asked for its result before and after the commit.
        assert ledger.result(ledger.add("again", end="result")) == "again"
    relay = poll("a relay", lambda: relay_of(worker))
    worker.signal(signal.SIGTERM)
    assert worker.wait() == 0
    assert not is_running(relay)


def test_invalid_rows_block_nothing(stack: contextlib.ExitStack, ledger: Ledger, node: Node) -> None:
    proxy = stack.enter_context(contextlib.closing(Proxy(node.port)))
    proxy.body_bytes_max = 20_000
    documents = {
        "not JSON": "'{'",
        "single worker task": f"""'{{"kind": "{ledger.app}.note", "command": ["true"]}}'""",
        "larger than": "repeat('x', 3000000)",
        "colour": """'{"colour": 1,' || substr(document, 2)""",
        "fairness key": """'{"fair": "' || repeat('k', 5000) || '",' || substr(document, 2)""",
    }
    invalid = {reason: ledger.add("no") for reason in documents}
    for reason, document in documents.items():
        ledger.sql(f"UPDATE taskd_outbox SET document = {document} WHERE id = %s", invalid[reason])
    invalid[""] = invalid.pop("not JSON")
    invalid["413"] = ledger.add("x" * 30_000)
    ledger.insert(300)
    relay = ledger.start("relay", TASKD_URL=proxy.url)
    ledger.wait_for(sent=300, invalid=6)
    for reason, id in invalid.items():
        error = failure(ledger, id)
        assert (error.state, ledger.call("state", id)) == ("failed", "failed")
        assert reason in error.message
    status = ledger.outbox("status")
    assert f"{ledger.app}.note 0 0 300 0 0 6" in " ".join(status.split())
    assert invalid["413"] in status
    name = status.partition("relay:")[2].split()[0]
    assert name.startswith(f"{ledger.holder()}-") and name in node.cli("worker", "list").split()

    poll("the invalid rows", lambda: [view["invalid"] for view in relays(node, ledger)] == [6])

    proxy.body_bytes_max = 100_000
    assert ledger.outbox("resend", "--invalid").startswith("6 rows")
    ledger.wait_for(sent=301, invalid=5)
    assert ledger.outbox("resend", "--since", "1h").startswith("301 rows")
    ledger.wait_for(sent=301, invalid=5)
    assert len(tasks(node, f"{ledger.app}.note")) == 301
    line = [*COMMANDS[ledger.sdk], "outbox", "resend", TARGETS[ledger.sdk], "--kind", "none", "--since", "2d"]
    resend = Process(line, ledger.directory / "resend.log", env=ledger.env)
    assert resend.wait() == 0 and "more than a day ago" in resend.output()
    assert ledger.outbox("resend", "--invalid", "--kind", "none").startswith("0 rows")
    ledger.insert(6000, due="86400")
    ledger.insert(1, task="trace", due="86400")
    assert ledger.outbox("cancel", "--kind", f"{ledger.app}.note") == "cancelled 6000 rows\n"
    assert ledger.outbox("cancel", "--invalid") == "cancelled 5 rows\n"
    ledger.sql("UPDATE taskd_outbox SET done_at = done_at - interval '25 h'")
    ledger.wait_for(scheduled=1)
    relay.signal(signal.SIGTERM)
    assert (relay.wait(), ledger.holder()) == (0, None)
    # The session of a relay that has not left would expire after 30 s.
    poll("the end of the session", lambda: not relays(node, ledger), 15)


def test_window_priorities_and_lanes(ledger: Ledger, node: Node) -> None:
    ledger.insert(50, lane="'low'", priority=-1)
    ledger.insert(500, lane="'big'")
    ledger.insert(40, lane="'user' || n")
    ledger.insert(5, lane="'high'", priority=1)
    ledger.insert(3, task="trace")
    ledger.start("relay", SUITE_WINDOW="25")

    def sent() -> dict[str, int]:
        rows = "FROM taskd_outbox WHERE state = 'sent' AND kind LIKE '%note'"
        return dict(ledger.sql(f"SELECT left(lane, 4), count(*) {rows} GROUP BY 1"))

    ledger.wait_for(sent=28, ready=570)
    assert sent() == {"high": 5, "big": 1, "user": 19}
    for task in tasks(node, f"{ledger.app}.note")[:21]:
        node.post(f"/v1/tasks/{task['id']}/cancel", {})
    ledger.wait_for(sent=49, ready=549)
    assert sent() == {"high": 5, "big": 1, "user": 40}
    ledger.sql("UPDATE taskd_outbox SET due_at = due_at - interval '1 h'")
    poll("the lag", lambda: any(3_600_000 < view["lag_ms"] < 3_900_000 for view in relays(node, ledger)))


def test_unconfirmed_submissions(stack: contextlib.ExitStack, ledger: Ledger, node: Node) -> None:
    received, cancelled = ledger.add("received", on_lost="fail"), ledger.add("no")
    lose_confirmation(stack, ledger, node)
    assert (ledger.states(), len(tasks(node, f"{ledger.app}.note"))) == ({"ready": 2}, 2)
    assert ledger.outbox("cancel", "--all") == "cancelled 2 rows\n"
    ledger.sql("UPDATE taskd_outbox SET state = 'ready', done_at = NULL WHERE id = %s", received)

    # After a long outage, a row that never arrived looks like one whose task has been purged.
    repeatable, at_most_once, lost = (
        ledger.add("repeatable"),
        ledger.add("no", on_lost="fail"),
        ledger.add("no"),
    )
    ledger.sql("UPDATE taskd_outbox SET attempted_at = now() - interval '2 days'")
    unique = ledger.add("unique", unique="u")
    ledger.sql("UPDATE taskd_outbox SET attempted_at = now() WHERE id = %s", unique)
    ledger.call("cancel", lost)
    assert ledger.call("state", lost) == "cancelling"
    ledger.sql("UPDATE taskd_outbox SET done_at = done_at - interval '1 min'")
    relay = ledger.start("relay", TASKD_URL=older(stack, node).url)
    ledger.wait_for(sent=4, invalid=2)
    assert failure(ledger, cancelled).state == "cancelled"
    assert "the outcome of the cancellation is unknown" in failure(ledger, lost).message
    assert "not confirmed" in failure(ledger, at_most_once).message
    assert f"task {repeatable} may run twice" in relay.output() and f"task {received}" not in relay.output()
    assert f"task {unique}" not in relay.output() and "repeating 4 unconfirmed" in relay.output()
    assert {task["id"] for task in tasks(node, f"{ledger.app}.note")} == {
        received,
        cancelled,
        repeatable,
        unique,
    }


def test_more_unconfirmed_rows_than_one_lookup_takes(ledger: Ledger) -> None:
    ledger.insert(1_010)
    ledger.sql("UPDATE taskd_outbox SET attempted_at = now() - interval '2 days'")
    relay = ledger.start("relay")
    relay.until(
        "the rows are sent", lambda: ledger.states() == {"sent": 1_010} or "too many" in relay.output()
    )
    assert "too many" not in relay.output()


def test_unconfirmed_merged_rows(stack: contextlib.ExitStack, ledger: Ledger, node: Node) -> None:
    kind = f"{ledger.app}.note"

    def debounce(value: str, delay: str) -> str:
        task = {"kind": kind, "worker": True, "payload": json.dumps({"args": [value]})}
        return str(node.post("/v1/tasks", {**task, "unique": "u", "debounce": delay})["id"])

    first = debounce("first", "1h")
    row = ledger.add("row", unique="u", debounce="1h", on_lost="fail")
    lose_confirmation(stack, ledger, node)
    assert ledger.states() == {"ready": 1}

    # The repetition neither replaces newer arguments nor restarts the delay.
    assert debounce("newer", "1ms") == first
    relay = ledger.start("relay")
    ledger.wait_for(sent=1)
    worker = ledger.start("run")
    assert ledger.result(row) == "newer"

    # A repetition after the task has finished queues nothing.
    ledger.sql("UPDATE taskd_outbox SET state = 'ready', task_id = NULL, done_at = NULL WHERE id = %s", row)
    ledger.wait_for(sent=1)
    assert ledger.sql("SELECT task_id FROM taskd_outbox WHERE id = %s", row) == [(first,)]
    assert (ledger.result(row), [task["id"] for task in tasks(node, kind)]) == ("newer", [first])
    assert "repeating 1 unconfirmed" in relay.output() and "twice" not in relay.output() + worker.output()


def test_cancelling_unconfirmed_merged_rows(stack: contextlib.ExitStack, ledger: Ledger, node: Node) -> None:
    kind = f"{ledger.app}.note"
    options: list[dict[str, Any]] = [{"unique": "u"}, {"key": ledger.app}, {"unique": "other"}]
    shared = [ledger.add("shared", **each) for each in options]
    relay = ledger.start("relay")
    ledger.wait_for(sent=3)
    relay.signal(signal.SIGKILL)
    relay.wait()
    ledger.expire_lease()

    merged = [ledger.add("merged", **each) for each in options[:2]]
    lose_confirmation(stack, ledger, node)
    # A row that never arrived neither cancels the task with its key nor creates one.
    lost = [ledger.add("lost", **each) for each in (options[2], {})]
    ledger.sql("UPDATE taskd_outbox SET attempted_at = now() WHERE id = ANY(%s)", lost)
    assert ledger.outbox("cancel", "--all") == "cancelled 4 rows\n"
    ledger.sql("UPDATE taskd_outbox SET done_at = done_at - interval '1 min'")
    ledger.start("relay", TASKD_URL=older(stack, node).url)
    ledger.wait_for(sent=5, cancelled=2)
    found = dict(ledger.sql("SELECT id, task_id FROM taskd_outbox"))
    assert [found[id] for id in merged + lost] == [*shared[:2], None, None]
    states = {task["id"]: task["state"] for task in tasks(node, kind)}
    assert states == dict(zip(shared, ["cancelled", "cancelled", "queued"], strict=True))


@pytest.mark.parametrize("loss", ["level 3", "eviction"])
def test_unconfirmed_merged_rows_without_aliases(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, ledger: Ledger, loss: str
) -> None:
    if loss == "eviction":
        node = single_node(taskd, tmp_path, {**SETTINGS, "tasks.state_retention_count": 0})
    else:
        node = single_node(released_binary(3), tmp_path, SETTINGS)
    stack.callback(node.close)
    ledger.env["TASKD_URL"], kind = node.url, f"{ledger.app}.note"
    options: list[dict[str, Any]] = [{"unique": "a"}, {"key": "b"}, {"unique": "c"}, {"unique": "d"}]
    shared = [ledger.add("shared", **each) for each in options]
    relay = ledger.start("relay")
    ledger.wait_for(sent=4)
    relay.signal(signal.SIGTERM)
    assert relay.wait() == 0

    cancelled = [ledger.add("merged", **each) for each in options[:2]]
    once, repeatable = ledger.add("merged", unique="c", on_lost="fail"), ledger.add("merged", unique="d")
    unmerged = ledger.add("own task", unique="e", on_lost="fail")
    lose_confirmation(stack, ledger, node)
    lost = ledger.add("lost")
    ledger.sql("UPDATE taskd_outbox SET attempted_at = now() WHERE id = %s", lost)
    for id in (*cancelled, lost):
        ledger.call("cancel", id)
    ledger.sql("UPDATE taskd_outbox SET done_at = done_at - interval '1 min' WHERE state = 'cancelling'")
    # A repetition would no longer be merged.
    for id in shared[2:]:
        node.post(f"/v1/tasks/{id}/cancel", {})
    probe = {"tasks": [{"id": once, "kind": kind, "worker": True, "after": {"f" * 32: "success"}}]}
    poll("the loss of the alias", lambda: "error" in node.post("/v1/tasks", probe)["tasks"][0])

    relay = ledger.start("relay")
    ledger.wait_for(sent=6, invalid=3, cancelled=1)
    for id in cancelled:
        assert "the outcome of the cancellation is unknown" in failure(ledger, id).message
    assert "the outcome is unknown" in failure(ledger, once).message
    assert failure(ledger, lost).state == "cancelled"
    assert f"task {repeatable} may run twice" in relay.output()

    # Neither command of the operator causes a second run or a false result.
    assert ledger.outbox("resend", "--invalid").startswith("3 rows")
    ledger.sql("UPDATE taskd_outbox SET done_at = done_at - interval '1 min' WHERE state = 'cancelling'")
    ledger.wait_for(sent=6, invalid=3, cancelled=1)
    ledger.outbox("cancel", "--invalid")
    assert [failure(ledger, id).state for id in (*cancelled, once)] == ["failed"] * 3
    assert {task["id"] for task in tasks(node, kind)} == {*shared, repeatable, unmerged}


def test_unconfirmed_merged_rows_of_another_owner(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, ledger: Ledger
) -> None:
    rules, tokens, kind = f'operator = ["user:{os.getuid()}"]\n', [], f"{ledger.app}.note"
    for name in ("first", "second"):
        token = json.loads(run([taskd, "token", "new", name, "-o", "json"]))
        rules += f'[token.{name}]\nsha256 = "{token["sha256"]}"\nsubmit = ["{kind}"]\n'
        tokens.append(token["token"])
    (access := tmp_path / "access.toml").write_text(rules)
    access.chmod(0o644)
    settings = {**SETTINGS, "access.file": str(access), "node.socket": str(tmp_path / "s")}
    node = stack.enter_context(contextlib.closing(single_node(taskd, tmp_path, settings)))
    ledger.env |= {"TASKD_URL": node.url, "TASKD_BEARER": tokens[0]}
    shared, cancelled, repeated = (ledger.add("one", unique="u") for _ in range(3))
    lose_confirmation(stack, ledger, node)
    ledger.sql("UPDATE taskd_outbox SET state = 'sent', task_id = id WHERE id = %s", shared)
    ledger.sql("UPDATE taskd_outbox SET state = 'cancelling' WHERE id = %s", cancelled)
    ledger.sql("UPDATE taskd_outbox SET done_at = now() - interval '1 min' WHERE state <> 'ready'")

    relay = ledger.start("relay", TASKD_URL=older(stack, node).url, TASKD_BEARER=tokens[1])
    ledger.wait_for(sent=1, invalid=2)
    for id in (cancelled, repeated):
        message = failure(ledger, id).message
        assert "is unknown" in message and "another owner" in message
    relay.signal(signal.SIGTERM)
    assert relay.wait() == 0

    # The cancelled row is not submitted again, and the first token completes its cancellation.
    ledger.outbox("resend", "--invalid")
    assert ledger.states() == {"sent": 1, "scheduled": 1, "cancelling": 1}
    ledger.start("relay")
    ledger.wait_for(sent=3)
    assert ledger.sql("SELECT DISTINCT task_id FROM taskd_outbox WHERE state = 'sent'") == [(shared,)]
    assert ledger.call("state", shared) == "cancelled"


def test_unconfirmed_rows_are_cancelled_in_a_full_queue(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, ledger: Ledger
) -> None:
    node = single_node(taskd, tmp_path, {**SETTINGS, "tasks.queue_tasks_max": 8})
    stack.callback(node.close)
    results = node.post("/v1/tasks", {"tasks": [{"kind": f"{ledger.app}.note", "worker": True}] * 9})["tasks"]
    assert results[-1]["error"]["kind"] == "full"
    ledger.insert(100)
    cancelling = "state = 'cancelling', attempted_at = now(), done_at = now() - interval '1 min'"
    ledger.sql(f"UPDATE taskd_outbox SET {cancelling}")
    proxy = stack.enter_context(contextlib.closing(Proxy(node.port)))
    proxy.body_bytes_max = 8000
    ledger.start("relay", TASKD_URL=proxy.url)
    ledger.wait_for(cancelled=100)


def test_unconfirmed_rows_within_the_retention_of_ids(
    stack: contextlib.ExitStack, ledger: Ledger, node: Node
) -> None:
    recent, old = (ledger.add("once", on_lost="fail") for _ in range(2))
    ledger.sql("UPDATE taskd_outbox SET attempted_at = now() - interval '6 min' WHERE id = %s", recent)
    ledger.sql("UPDATE taskd_outbox SET attempted_at = now() - interval '2 h' WHERE id = %s", old)
    ledger.start("relay", TASKD_URL=older(stack, node).url)
    ledger.wait_for(sent=1, invalid=1)
    assert [task["id"] for task in tasks(node, f"{ledger.app}.note")] == [recent]


def test_unconfirmed_row_whose_task_is_only_in_the_archive(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, ledger: Ledger
) -> None:
    settings = {
        **SETTINGS,
        "archive.url": str(tmp_path / "archive"),
        "archive.flush_interval": "100ms",
        **{f"tasks.{name}retention_count": 0 for name in ("", "failed_", "state_")},
        "tasks.retention_age": "1s",
    }
    node = stack.enter_context(contextlib.closing(single_node(taskd, tmp_path, settings)))
    ledger.env["TASKD_URL"] = node.url
    id, kind = ledger.add("once", on_lost="fail"), f"{ledger.app}.note"
    worker = ledger.start("run")
    ledger.wait_for(sent=1)
    poll("the purge", lambda: not tasks(node, kind))
    poll("the archive", lambda: node.get(f"/v1/tasks?history=true&kind={kind}")["tasks"])
    worker.signal(signal.SIGTERM)
    assert worker.wait() == 0

    lost = "state = 'ready', task_id = NULL, done_at = NULL, attempted_at = now() - interval '2 days'"
    ledger.sql(f"UPDATE taskd_outbox SET {lost} WHERE id = %s", id)
    ledger.start("relay")
    ledger.wait_for(sent=1)
    assert (tasks(node, kind), ledger.result(id)) == ([], "once")


def test_cluster_outage(stack: contextlib.ExitStack, tmp_path: Path, ledger: Ledger, node: Node) -> None:
    absent = ledger.env["TASKD_URL"] = f"unix:{tmp_path}/absent"
    kept, cancelled = ledger.add("kept"), ledger.add("no")
    isolated = ledger.start("relay")
    isolated.until("a warning", lambda: absent in isolated.output())
    ledger.call("cancel", cancelled)
    assert ledger.states() == {"ready": 1, "cancelled": 1}
    # The relay that cannot reach the cluster does not keep the lease.
    ledger.start("relay", TASKD_URL=node.url)
    ledger.wait_for(sent=1, cancelled=1)
    assert [task["id"] for task in tasks(node, f"{ledger.app}.note")] == [kept]


def test_one_relay_polls_through_pgbouncer(
    stack: contextlib.ExitStack, tmp_path: Path, postgres: Postgres, ledger: Ledger
) -> None:
    port = start_pgbouncer(stack, provided("TASKD_PGBOUNCER"), postgres, tmp_path)
    ledger.env["SUITE_DATABASE"] = ledger.database.replace(f":{postgres.env['PGPORT']}/", f":{port}/")
    active = ledger.start("relay")
    name = poll("a lease", ledger.holder)
    ledger.start("relay", SUITE_DATABASE=f"{ledger.database}?application_name=standby")
    poll("a check", lambda: ledger.sql("SELECT 1 FROM taskd_outbox_lease WHERE checks > 0"))
    poll(
        "no connection",
        lambda: not ledger.sql("SELECT 1 FROM pg_stat_activity WHERE application_name = 'standby'"),
    )
    for count in range(1, 9):
        ledger.add(count)
        ledger.wait_for(sent=count)
    assert ledger.holder() == name and "retry" not in active.output()

    # A frozen relay holds no locks, and does no harm when it continues.
    ledger.insert(3000)
    poll(
        "a submission",
        lambda: ledger.sql("SELECT 1 FROM taskd_outbox WHERE attempted_at IS NOT NULL OFFSET 8"),
    )
    active.signal(signal.SIGSTOP)
    ledger.expire_lease()
    ledger.wait_for(sent=3008)
    active.signal(signal.SIGCONT)
    ledger.add("last")
    ledger.wait_for(sent=3009)


def test_denied_and_full_kinds_pause_alone(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, ledger: Ledger
) -> None:
    token, access = json.loads(run([taskd, "token", "new", "app", "-o", "json"])), tmp_path / "access.toml"

    def grant(*names: str) -> None:
        kinds = json.dumps([f"{ledger.app}.{name}" for name in names])
        access.write_text(
            f'operator = ["user:{os.getuid()}"]\n'
            f'[token.app]\nsha256 = "{token["sha256"]}"\nsubmit = {kinds}\n'
        )
        access.chmod(0o644)

    grant("note", "small")
    settings = {
        **SETTINGS,
        "access.file": str(access),
        "node.socket": str(tmp_path / "s"),
        "tasks.queue_tasks_max": 400,
    }
    node = stack.enter_context(contextlib.closing(single_node(taskd, tmp_path, settings)))
    ledger.env |= {"TASKD_URL": node.url, "TASKD_BEARER": token["token"]}
    denied = ledger.add(task="trace")
    locked = ledger.add("no", lock="account-7")
    ledger.insert(1000)
    relay = ledger.start("relay")
    relay.until(
        "two warnings", lambda: all(f"submit {ledger.app}.{n}" in relay.output() for n in ("note", "trace"))
    )
    ledger.insert(1, task="small")
    small = "SELECT id FROM taskd_outbox WHERE kind LIKE '%small' AND state = 'sent'"
    assert ledger.call("state", poll("the other kind", lambda: ledger.sql(small))[0][0]) == "queued"
    assert ledger.call("state", denied) == "queued"
    assert ledger.states().keys() == {"sent", "ready", "invalid"}
    assert "account-7" in failure(ledger, locked).message and ledger.states()["invalid"] == 1
    poll("the problem", lambda: "problem: the outbox cannot submit" in ledger.outbox("status"))
    grant("note", "small", "trace")
    node.process.signal(signal.SIGHUP)
    poll(
        "the grant", lambda: ledger.sql("SELECT 1 FROM taskd_outbox WHERE id = %s AND state = 'sent'", denied)
    )


@pytest.mark.parametrize("database", ["postgresql", "sqlite"])
def test_python_drivers(
    stack: contextlib.ExitStack, tmp_path: Path, postgres: Postgres, node: Node, database: str
) -> None:
    ledger = Ledger(stack, tmp_path, postgres, node.url, "python")
    url = ledger.env["SUITE_DATABASE"] = (
        ledger.database if database == "postgresql" else f"sqlite:///{tmp_path}/db"
    )
    app = App(ledger.app, url=node.url, token="")
    outbox, note = Outbox(app, url), app.task(name="note")(lambda value: value)
    outbox.create_table()
    outbox.create_table()
    engine = create_engine(url.replace("postgresql:", "postgresql+psycopg:"))
    stack.callback(engine.dispose)
    kept, dropped = {}, []
    raw = psycopg.connect(url) if database == "postgresql" else sqlite3.connect(tmp_path / "db")
    connections: list[Any] = [raw, engine.connect(), Session(engine)]
    for name, connection in enumerate(connections):
        dropped.append(outbox.add(connection, note.step("no")))
        connection.rollback()
        kept[str(name)] = outbox.add(connection, note.using(delay="1ms" if name else None).step(str(name)))
        connection.commit()
        connection.close()
    with pytest.raises(TypeError, match="session of your transaction"):
        outbox.add(engine, note.step("no"))
    with pytest.raises(TypeError, match="no chain"):
        outbox.add(raw, chain(note.step(1), note.step(2)))

    async def add_async(name: str, connection: Any) -> None:
        with pytest.raises(TypeError, match="aadd"):
            outbox.add(connection, note.step("no"))
        dropped.append(await outbox.aadd(connection, note.step("no")))
        await connection.rollback()
        kept[name] = await outbox.aadd(connection, note.using(fair=name).step(name))
        await connection.commit()
        await connection.close()

    async def main() -> list[Any]:
        if database == "postgresql":
            await add_async("psycopg", await psycopg.AsyncConnection.connect(url))
            for driver in ("psycopg", "asyncpg"):
                async_engine = create_async_engine(url.replace("postgresql:", f"postgresql+{driver}:"))
                await add_async(f"{driver} connection", await async_engine.connect())
                await add_async(f"{driver} session", AsyncSession(async_engine))
                await async_engine.dispose()
        cancelled = kept.pop("1")
        await cancelled.acancel()
        with pytest.raises(TaskFailed, match="cancelled"):
            await cancelled.aresult()
        ledger.start("run", "--pool", "process", "--concurrency", "2")
        return await asyncio.gather(*(handle.aresult(DEADLINE_S) for handle in kept.values()))

    assert asyncio.run(main()) == list(kept)
    for handle in dropped:
        with pytest.raises(ResultExpired):
            handle.status()
    assert sorted(note[2] for note in ledger.notes()) == sorted(kept)
    assert ledger.outbox("resend", "--invalid") == "0 rows will be submitted again\n"
    assert ledger.outbox("resend", "--since", "1h").startswith(f"{len(kept)} rows")
    assert f"{ledger.app}.note" in ledger.outbox("status")


@pytest.mark.parametrize("password", ["se%cret", "p@secret", "p/secret"])
def test_errors_omit_the_password(password: str) -> None:
    outbox = Outbox(App("shop"), f"postgresql://bob:{password}@127.0.0.1:{free_port()}/shop")
    with pytest.raises(RequestError, match="invalid database URL") as raised:
        outbox.create_table()
    assert "cret" not in str(raised.value)


@pytest.mark.parametrize(
    ("rest", "message"),
    [
        ("bob:secret@{host}/shop?sslmode=prefer&pgbouncer=true", "parameter 'pgbouncer' is unknown"),
        ("bob:secret@{host}/shop?application_name=100%", "parameter 'application_name' has a malformed"),
        ("bob:secret@{host}/shop?connect_timeout=soon", "connect_timeout"),
        ("{host}/shop?password=se%cret", "parameter 'password' has a malformed"),
        ("{host}/shop?password=se&cret=1", "percent-encode its password"),
        ("bob:1/s?ecret=@{host}/shop", "percent-encode its password"),
        ("bob:secret127.0.0.1/shop", "port is not a number"),
    ],
)
def test_errors_name_the_parameter(rest: str, message: str) -> None:
    outbox = Outbox(App("shop"), "postgresql://" + rest.format(host=f"127.0.0.1:{free_port()}"))
    with pytest.raises(RequestError, match=message) as raised:
        outbox.create_table()
    assert "cret" not in str(raised.value)


def test_an_outbox_has_a_name_before_its_first_connection(ledger: Ledger, node: Node) -> None:
    host = f"127.0.0.1:{free_port()}"
    urls = {
        f"{host}/{ledger.app}": f"postgresql://bob:secret@{host}/{ledger.app}",
        f"app:{ledger.app}": f"postgresql://bob:se/cret@{host}/{ledger.app}",
    }
    started = [ledger.start("relay", SUITE_DATABASE=url) for url in urls.values()]
    poll("both names", lambda: {view["outbox"] for view in relays(node, ledger)} == set(urls))
    assert "cret" not in str(relays(node, ledger))
    for relay in started:
        relay.signal(signal.SIGTERM)
        assert relay.wait() == 0


def test_python_test_mode() -> None:
    app = App("shop", url="unix:/absent")
    outbox, double = Outbox(app, "sqlite:////absent/db"), app.task(name="double")(lambda number: 2 * number)
    with app.testing() as testing:
        outbox.create_table()
        handle = outbox.add(None, double.step(2))
        assert [task.state for task in testing.submitted] == ["queued"]
        assert handle.result() == 4


@pytest.mark.parametrize("database", ["postgresql", "sqlite"])
def test_django(
    stack: contextlib.ExitStack, tmp_path: Path, postgres: Postgres, node: Node, database: str
) -> None:
    ledger = Ledger(stack, tmp_path, postgres, node.url, "python")
    settings = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(tmp_path / "db")}
    if database == "postgresql":
        settings = {"ENGINE": "django.db.backends.postgresql", "NAME": ledger.app}
    env = ledger.env | postgres.env | {"SUITE_DJANGO": json.dumps(settings)}
    ids = json.loads(run([sys.executable, "ledger_django.py"], ledger.directory, env))
    assert tasks(node, f"{ledger.app}.default") == []
    worker = Process(
        [*COMMANDS["python"], "run", "--django", "ledger_django"], ledger.directory / "log", env=env
    )
    stack.callback(worker.close)
    worker.until("three tasks", lambda: len(tasks(node, f"{ledger.app}.default")) == 3)
    app = App("client", url=node.url, token="")
    assert app.results(map(app.handle, ids[:3]), DEADLINE_S) == [2, 8, "x" * 600_000]


def test_cluster_of_release_3(stack: contextlib.ExitStack, tmp_path: Path, ledger: Ledger) -> None:
    node = single_node(released_binary(3), tmp_path, SETTINGS)
    stack.callback(node.close)
    ledger.env |= {"TASKD_URL": node.url, "SUITE_WINDOW": "10"}
    workflow = ledger.add(task="approval")
    ledger.insert(30)
    ledger.start("relay")
    ledger.wait_for(sent=10, ready=20, invalid=1)
    assert "workflow" in failure(ledger, workflow).message
    ledger.start("run", "--no-relay")
    assert ledger.result(ledger.add("last")) == "last"


def test_lookups_after_a_fork(ledger: Ledger, node: Node) -> None:
    app = App(ledger.app, url=node.url, token="")
    Outbox(app, lambda: psycopg.connect(ledger.database))
    handle = app.handle(ledger.add("waiting"))
    assert handle.status().state == "queued"
    child = multiprocessing.get_context("fork").Process(target=handle.cancel)
    child.start()
    child.join(DEADLINE_S)
    assert (child.exitcode, handle.status().state) == (0, "cancelled")
    # A connection that the server has closed is replaced.
    ledger.sql(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity "
        "WHERE pid <> pg_backend_pid() AND datname = %s",
        ledger.app,
    )
    assert handle.status().state == "cancelled"


def test_signals_before_and_after_the_relay(ledger: Ledger) -> None:
    early, late, cancelled = (ledger.add(task="approval") for _ in range(3))
    first, repeated = (ledger.add(task="approval", key="7") for _ in range(2))
    future = ledger.add(task="approval", delay="30d")
    ledger.call("cancel", cancelled)
    for id, value in [(early, "early"), (early, "early"), (repeated, "keyed"), (future, "future")]:
        ledger.call("signal", id, "approved", value)
    assert ledger.call("state", future) == "scheduled"
    for id in (early, cancelled):
        with pytest.raises(ClientError, match="RequestError"):
            ledger.call("signal", id, "approved", "other")
    with pytest.raises(ClientError, match="ResultExpired"):
        ledger.call("signal", ledger.add(task="approval", end="rollback"), "approved", None)
    ledger.start("run")
    ledger.wait_for(sent=5, cancelled=1)
    ledger.call("signal", late, "approved", "late")
    assert ledger.call("results", [early, late, first], DEADLINE_S) == ["early", "late", "keyed"]


def test_waiting_workflows_leave_the_window_open(ledger: Ledger) -> None:
    for _ in range(6):
        ledger.add(task="approval")
    ledger.start("run", SUITE_WINDOW="2")
    ledger.wait_for(sent=6)


def test_scheduled_backlog_delays_no_other_kind_or_priority(ledger: Ledger) -> None:
    ledger.insert(20_000, due="0.001")
    urgent = [ledger.add("urgent", delay="1ms", priority=1), ledger.add(task="trace", delay="59s")]
    # The trigger records the number of rows that were still scheduled at each submission.
    ledger.sql("""
        CREATE TABLE seen (id text, scheduled bigint);
        CREATE FUNCTION see() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            INSERT INTO seen SELECT NEW.id, count(*) FROM taskd_outbox WHERE state = 'scheduled';
            RETURN NEW;
        END $$;
        CREATE TRIGGER see AFTER UPDATE OF task_id ON taskd_outbox FOR EACH ROW EXECUTE FUNCTION see()""")
    ledger.start("relay", SUITE_WINDOW="4")
    ledger.wait_for(sent=5, ready=19_997)
    seen = dict(ledger.sql("TABLE seen"))
    assert all(seen[id] > 19_000 for id in urgent)
    # Only the crowded kind loses its head start.
    ledger.add("no", delay="59s")
    ledger.add(task="trace", delay="59s")
    ledger.wait_for(sent=6, ready=19_997, scheduled=1)


def test_signal_waits_for_a_locked_row(ledger: Ledger) -> None:
    id = ledger.add(task="approval")
    with psycopg.connect(ledger.database) as connection:
        connection.execute("SELECT FROM taskd_outbox FOR UPDATE")
        unlock = threading.Timer(0.5, connection.commit)
        unlock.start()
        ledger.call("signal", id, "approved", None)
        unlock.join()
    assert ledger.states() == {"sent": 1}


def test_relay_reports_a_database_that_never_worked(ledger: Ledger, node: Node) -> None:
    ledger.sql("DROP TABLE taskd_outbox, taskd_outbox_lease")
    ledger.start("relay")
    poll("the relay", lambda: relays(node, ledger))
    poll("the problem", lambda: "cannot use the outbox" in json.dumps(node.get("/v1/status")))


def test_merged_rows_stay_while_their_task_is_unfinished(ledger: Ledger) -> None:
    _, merged = (ledger.add(task="approval", key="7") for _ in range(2))
    ledger.start("run")
    ledger.wait_for(sent=2)
    ledger.sql("UPDATE taskd_outbox SET done_at = done_at - interval '25 h'")
    ledger.wait_for(sent=1)
    ledger.call("signal", merged, "approved", "late")
    assert ledger.result(merged) == "late"
    ledger.sql("UPDATE taskd_outbox SET done_at = done_at - interval '25 h'")
    ledger.wait_for()


@pytest.mark.parametrize("is_contended", [False, True])
def test_rejected_rows_are_not_in_doubt(
    stack: contextlib.ExitStack, ledger: Ledger, node: Node, is_contended: bool
) -> None:
    def reject(body: bytes) -> bytes:
        if b'"existing"' not in body:
            return body
        if is_contended:
            # Another relay claims the row, and its submission may arrive.
            ledger.sql("UPDATE taskd_outbox SET attempted_at = attempted_at - interval '1 ms'")
        return json.dumps({"tasks": [{"error": {"kind": "no_leader", "message": "no leader"}}]}).encode()

    proxy = stack.enter_context(contextlib.closing(Proxy(node.port)))
    proxy.rewrite = reject
    id = ledger.add("no")
    relay = ledger.start("relay", TASKD_URL=proxy.url)
    relay.until("a rejection", lambda: "no leader" in relay.output())
    relay.signal(signal.SIGTERM)
    assert relay.wait() == 0
    assert ledger.sql("SELECT attempted_at IS NOT NULL FROM taskd_outbox WHERE id = %s", id) == [
        (is_contended,)
    ]


def test_unavailable_archive(stack: contextlib.ExitStack, ledger: Ledger, node: Node) -> None:
    timed_out = []

    def without_archive(body: bytes) -> bytes | None:
        """Responds with 504 instead of 404, and omits unknown tasks from a wait that has other results."""
        if b'"not_found"' in body:
            timed_out.append(body)
            return None
        if not (response := json.loads(body)).get("unknown"):
            return body
        return json.dumps({**response, "unknown": []}).encode() if response["tasks"] else None

    finished, queued = ledger.add("no", on_lost="fail"), ledger.add("no")
    for id in (finished, queued):
        task = {"id": id, "kind": f"{ledger.app}.note", "worker": True}
        node.post("/v1/tasks", task)
    node.post(f"/v1/tasks/{finished}/cancel", {})
    repeatable, at_most_once, lost = ledger.add("yes"), ledger.add("no", on_lost="fail"), ledger.add("no")
    ledger.sql("UPDATE taskd_outbox SET attempted_at = now() - interval '2 days'")
    ledger.sql("UPDATE taskd_outbox SET state = 'cancelling' WHERE id IN (%s, %s)", queued, lost)
    proxy = stack.enter_context(contextlib.closing(Proxy(node.port)))
    proxy.rewrite = without_archive
    relay = ledger.start("relay", TASKD_URL=proxy.url)
    ledger.wait_for(sent=3, invalid=1, cancelling=1)
    assert failure(ledger, queued).state == "cancelled"
    assert "not confirmed" in failure(ledger, at_most_once).message
    assert f"task {repeatable} may run twice" in relay.output()
    assert timed_out
    ledger.add("later")
    ledger.wait_for(sent=4, invalid=1, cancelling=1)
