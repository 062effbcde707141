"""The order in which relays submit rows, their reports, and the cluster that owns a table."""

import contextlib
import json
import os
import runpy
import signal
import sqlite3
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import psycopg
import pytest
from conftest import provided, released_binary
from harness.cluster import Node, single_node
from harness.outbox import COMMANDS, Ledger
from harness.postgres import Postgres
from harness.processes import Process, poll, run
from harness.proxy import Proxy
from harness.sdks import CLIENTS, SDKS, ClientError
from taskd_worker import App, Outbox
from taskd_worker._outbox import sql
from taskd_worker._outbox.selection import Selector
from taskd_worker._outbox.session import Load

pytestmark = pytest.mark.usefixtures("npm_package")

SETTINGS = {"coordination.session_timeout": "20s"}
ACTIONS = ("create", "charge", "announce")

# The source of each app, the relay's exit code, and the reported cause.
BROKEN_APPS = {
    ("python", "error"): ("raise ValueError('db://me:secret@host')", 1, "ValueError: db://host"),
    ("python", "exit"): ("raise SystemExit(7)", 7, "SystemExit: 7"),
    ("typescript", "error"): ("throw new Error('db://me:secret@host');", 1, "db://host"),
    ("typescript", "exit"): ("process.exit(7);", 7, "the app exited with code 7"),
}


@pytest.fixture(scope="module")
def postgres(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Postgres]:
    with contextlib.ExitStack() as opened:
        yield Postgres(opened, provided("TASKD_POSTGRES"), tmp_path_factory.mktemp("postgres") / "log")


@pytest.fixture(scope="module")
def node(taskd: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with contextlib.closing(single_node(taskd, tmp_path_factory.mktemp("node"), SETTINGS)) as started:
        yield started


@pytest.fixture(scope="module")
def other_node(taskd: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with contextlib.closing(single_node(taskd, tmp_path_factory.mktemp("other"), SETTINGS)) as started:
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
    ledger.sql(sql.Statements().text("tables", "postgresql"))
    return ledger


def recording(stack: contextlib.ExitStack, node: Node) -> tuple[Proxy, list[str]]:
    """Returns a proxy, and the IDs of the tasks that are submitted through it."""
    submitted: list[str] = []

    def record(body: bytes) -> bool:
        if b'"existing"' in body:
            submitted.extend(task["id"] for task in json.loads(body)["tasks"])
        return False

    return stack.enter_context(contextlib.closing(Proxy(node.port, record))), submitted


def stop(relay: Process) -> None:
    relay.signal(signal.SIGTERM)
    assert relay.wait() == 0


def cluster_of(node: Node) -> str:
    return str(node.get("/v1/status")["cluster"])


def owners(ledger: Ledger) -> list[str]:
    return [cluster for (cluster,) in ledger.sql("SELECT task_id FROM taskd_outbox WHERE state = 'owner'")]


def view_of(node: Node, ledger: Ledger) -> Any:
    views = [view for view in node.get("/v1/workers")["outboxes"] if ledger.app in view["name"]]
    assert len(views) <= 1
    return views[0] if views else {}


def url_of_role(ledger: Ledger, privileges: str) -> str:
    """Creates a role that is named after the app, with these privileges for the rows."""
    ledger.sql(f"""
        CREATE ROLE {ledger.app} LOGIN;
        GRANT {privileges} ON taskd_outbox TO {ledger.app};
        GRANT SELECT, INSERT, UPDATE ON taskd_outbox_lease TO {ledger.app}""")
    return ledger.database.replace("postgres@", f"{ledger.app}@")


def test_both_sdks_have_the_same_definition() -> None:
    script = runpy.run_path(str(CLIENTS / "python/copy_outbox_definition.py"))
    assert script["COPY"].read_text() == script["expected_copy"](), "run copy_outbox_definition.py"


def test_rows_that_fit_keep_their_order(stack: contextlib.ExitStack, ledger: Ledger, node: Node) -> None:
    def calls(count: int, **options: object) -> list[Any]:
        return [
            [ACTIONS[n % 3], ["no", 0], {"priority": n % 7, "fair": f"user{n % 5}", **options}]
            for n in range(count)
        ]

    # The bulk needs two statements and two rounds.
    ids = ledger.call("play", calls(9), "commit") + ledger.call("play", calls(1100), "bulk")
    ids += ledger.call("play", calls(1, delay="30s") + calls(1) + calls(1, delay="20s"), "commit")
    at = time.time_ns() // 10**6 + 50_000
    ids += ledger.call("play", calls(9, at=at), "commit") + ledger.call("play", calls(9, at=at), "bulk")
    proxy, submitted = recording(stack, node)
    ledger.start("relay", TASKD_URL=proxy.url)
    ledger.wait_for(sent=len(ids))
    assert submitted == ids

    # A transaction with another kind commits after the relay has listed the kinds.
    first, second = ledger.call("play", calls(1, delay="1h") * 2, "commit")
    late = ledger.add(task="trace", delay="1h")
    due = "UPDATE taskd_outbox SET state = 'ready', due_at = clock_timestamp() WHERE id = '{}';"
    commits = [due.format(late) + due.format(second)]

    def commit_during_the_round(body: bytes) -> bytes:
        if commits and json.loads(body).get("backlog"):
            ledger.sql(commits.pop())
        return body

    proxy.rewrite = commit_during_the_round
    ledger.sql(due.format(first))
    ledger.wait_for(sent=len(ids) + 3)
    assert submitted[len(ids) :] == [first, late, second]


def test_order_in_sqlite(stack: contextlib.ExitStack, tmp_path: Path, postgres: Postgres, node: Node) -> None:
    ledger = Ledger(stack, tmp_path, postgres, node.url, "python")
    url = ledger.env["SUITE_DATABASE"] = f"sqlite:///{tmp_path}/db"
    app = App(ledger.app, url=node.url, token="")
    outbox = Outbox(app, url)
    outbox.create_table()
    tasks = [app.task(name=name)(lambda value: value) for name in ("note", *ACTIONS)]
    steps = [tasks[1 + n % 3].using(priority=n % 7, fair=f"user{n % 5}").step(n) for n in range(30)]
    # The last kind exceeds its window.
    beyond = [tasks[0].using(priority=n, fair=f"user{n % 2}").step(n) for n in range(11)]
    with contextlib.closing(sqlite3.connect(tmp_path / "db")) as connection, connection:
        ids = [outbox.add(connection, step).id for step in steps + beyond]
    proxy, submitted = recording(stack, node)
    relay = ledger.start("relay", TASKD_URL=proxy.url, SUITE_WINDOW="10")
    relay.until("the rows", lambda: len(submitted) >= 40)
    assert submitted == ids[:30] + ids[31:]
    assert f"cluster: {cluster_of(node)}" in ledger.outbox("status")


def test_only_runnable_tasks_fill_the_window(ledger: Ledger) -> None:
    failing = [["create", ["no", 9], {"retries": 5, "retry_backoff": "1h", "retry_backoff_max": "1h"}]]
    # These rows exceed the window, but neither priorities nor fairness keys may reorder them.
    edit = {"unique": "page", "debounce": "1h"}
    debounced = [["charge", [f"edit {n}", 0], {**edit, "priority": n, "fair": f"user-{n}"}] for n in range(5)]
    debounced.append(["charge", ["newest", 0], {"unique": "page", "debounce": "1ms", "priority": 9}])
    *_, newest = ledger.call("play", failing * 5 + debounced, "commit")
    ledger.start("run", "--processes", "1", SUITE_WINDOW="2")
    poll("the failures", lambda: sum(note[2] == "create no" for note in ledger.notes()) == 5)
    assert ledger.result(*ledger.call("play", [["create", ["due", 0], {}]], "commit")) == "due"
    assert ledger.result(newest) == "newest"
    ledger.wait_for(sent=12)
    assert ledger.sql("SELECT count(DISTINCT task_id) FROM taskd_outbox WHERE kind LIKE '%charge'") == [(1,)]


def test_choosing_rows_reads_no_backlog(
    stack: contextlib.ExitStack, tmp_path: Path, postgres: Postgres
) -> None:
    ledger = Ledger(stack, tmp_path, postgres, f"unix:{tmp_path}/absent", "python")
    statements = sql.Statements()
    ledger.sql(statements.text("tables", "postgresql"))
    ledger.insert(3000, task="held", lane="'user' || n")
    ledger.insert(3000, task="crowded", lane="'user' || n")
    ledger.insert(3000, task="crowded", lane="'debounce-'", priority=1)
    ledger.insert(3000, lane="'user' || n", due="86400")
    ledger.insert(5)
    rooms = json.dumps(
        {f"{ledger.app}.{task}": 10 for task in ("note", "crowded")} | {f"{ledger.app}.held": 0}
    )
    values = {"rooms": rooms, "spares": rooms, "kind": f"{ledger.app}.crowded", "after": "", "count": 10}
    reads = "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables WHERE relname = 'taskd_outbox'"
    cases = [
        ("survey", 0, 1),
        ("promote", 0, 0),
        ("queues", 0, 4),
        ("oldest", 0, 6),
        ("pick", 0, 10),
        ("pick", 1, 10),
    ]
    for name, priority, count in cases:
        with psycopg.connect(ledger.database, cursor_factory=psycopg.ClientCursor) as connection:
            connection.execute(sql.constant("use_indexes"))
            statement = sql.pyformat(statements.text(name, "postgresql"))
            assert connection.execute(statement, values | {"priority": priority}).rowcount == count
            assert connection.execute(reads).fetchall()[0][0] < 100, name


@pytest.mark.parametrize(("kinds", "depth"), [(1, 10_000), (4, 10_000), (200, 200)])
def test_the_rows_that_a_round_sorts_are_bounded_across_kinds(kinds: int, depth: int) -> None:
    table = mock.Mock(**{"oldest.return_value": []})
    queues = [{"kind": str(kind), "priority": 0, "is_due": True} for kind in range(kinds)]
    Selector(table, 10_000).choose(queues, {str(kind): Load(backlog=0, runnable=0) for kind in range(kinds)})
    assert set(table.oldest.call_args.args[0].values()) == {depth}


@pytest.mark.each_sdk
@pytest.mark.parametrize("fault", ["error", "exit"])
def test_a_relay_that_cannot_load_its_app_degrades_the_cluster(
    ledger: Ledger, taskd: Path, tmp_path: Path, fault: str
) -> None:
    source, code, cause = BROKEN_APPS[ledger.sdk, fault]
    app = ledger.directory / ("ledger.py" if ledger.sdk == "python" else "ledger.mjs")
    app.unlink()
    app.write_text(source)
    (tmp_path / "node").mkdir()
    with contextlib.closing(single_node(taskd, tmp_path / "node", SETTINGS)) as node:
        assert ledger.start("relay", TASKD_URL=node.url).wait() == code
        report = f"the outbox relay cannot start: {cause}"
        poll(report, lambda: report in " ".join(node.cli("cluster", "status", check=False).split()))
        assert "DEGRADED" in node.cli("cluster", "status", check=False)

    # A failure of the report hides neither the cause nor the exit code.
    relay = ledger.start("relay", TASKD_URL="invalid")
    assert relay.wait() == code
    assert "cannot report the relay's failure" in relay.output()
    assert fault == "exit" or "db://me:secret@host" in relay.output()


def test_reports(ledger: Ledger, node: Node) -> None:
    url = url_of_role(ledger, "SELECT, INSERT, UPDATE, DELETE")
    ledger.env["SUITE_WINDOW"] = "1"
    ledger.insert(2)
    relay = ledger.start("relay", SUITE_DATABASE=url)
    ledger.wait_for(sent=1, ready=1)
    poll("the lag", lambda: view_of(node, ledger).get("lag_ms"))
    assert view_of(node, ledger)["stalled"] is None

    ledger.sql(f"ALTER ROLE {ledger.app} NOLOGIN")
    ledger.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = %s", ledger.app)
    poll("an unknown lag", lambda: view_of(node, ledger)["lag_ms"] is None)
    stop(relay)
    ledger.expire_lease()

    # No relay has completed a row for an hour.
    ledger.sql("""
        UPDATE taskd_outbox SET due_at = due_at - interval '1 h', done_at = done_at - interval '1 h',
            error = NULL""")
    full = f"the window of kind {ledger.app}.note is full"
    relay = ledger.start("relay")
    poll("the stall", lambda: full in str(view_of(node, ledger).get("stalled")))
    stop(relay)

    # The progress of another kind does not hide the stall from the next relay.
    ledger.insert(1, task="trace")
    ledger.sql("UPDATE taskd_outbox SET due_at = due_at - interval '1 h' WHERE state = 'ready'")
    ledger.start("relay", sdk=next(sdk for sdk in SDKS if sdk != ledger.sdk))
    ledger.wait_for(sent=2, ready=1)
    ledger.sql("UPDATE taskd_outbox SET due_at = due_at - interval '1 h' WHERE state = 'ready'")
    poll("the next report", lambda: (view_of(node, ledger).get("lag_ms") or 0) > 3 * 3_600_000)
    assert full in view_of(node, ledger)["stalled"]
    ((task,),) = ledger.sql("SELECT id FROM taskd_outbox WHERE state = 'sent' AND kind LIKE '%note'")
    node.post(f"/v1/tasks/{task}/cancel", {})
    poll("the recovery", lambda: view_of(node, ledger)["stalled"] is None)


def test_an_outbox_belongs_to_one_cluster(ledger: Ledger, node: Node, other_node: Node) -> None:
    own, other = cluster_of(node), cluster_of(other_node)
    relay = ledger.start("relay")
    poll("the lease", ledger.holder)
    stop(relay)
    assert owners(ledger) == [own]

    ledger.env["TASKD_URL"] = other_node.url
    workflow = ledger.add(task="approval")
    tables = "SELECT xmin::text FROM taskd_outbox UNION ALL SELECT xmin::text FROM taskd_outbox_lease"
    versions = ledger.sql(tables)
    worker = ledger.start("run", "--processes", "1")
    message = f"belongs to cluster {own}, but this is cluster {other}"
    worker.until("the message", lambda: message in worker.output() and "outbox adopt" in worker.output())
    poll("the problem", lambda: message in json.dumps(other_node.get("/v1/status")))
    with pytest.raises(ClientError, match=message):
        ledger.call("signal", workflow, "approved", "no")
    assert ledger.result(*ledger.call("play", [["create", ["direct", 0], {}]], "direct")) == "direct"
    assert ledger.sql(tables) == versions

    # The previous owner's relay has no room for this row.
    ledger.insert(1, task="trace")
    node.post("/v1/tasks", {"kind": f"{ledger.app}.approval", "worker": True})
    previous = ledger.start("relay", TASKD_URL=node.url, SUITE_WINDOW="1")
    ledger.wait_for(sent=1, ready=1)
    output = ledger.outbox("adopt")
    assert f"now belongs to cluster {other} (previously {own})\n1 pending rows will be submitted" in output
    previous.until("the message", lambda: f"belongs to cluster {other}" in previous.output())
    ledger.wait_for(sent=2)
    ledger.call("signal", workflow, "approved", "moved")
    assert ledger.result(workflow) == "moved"


@pytest.mark.long
def test_dev_leaves_a_served_table_alone(stack: contextlib.ExitStack, ledger: Ledger, taskd: Path) -> None:
    # A relay of release 0.4 leaves a lease, but no owner.
    ledger.sql("INSERT INTO taskd_outbox_lease VALUES (1, 'released', now() - interval '1 s', 0, NULL)")
    ledger.insert(1)
    del ledger.env["TASKD_URL"]
    dev = ledger.start("dev", "--processes", "1", TASKD_BIN=str(taskd))
    stack.callback(stop, dev)
    dev.until("the message", lambda: "has had a relay of an unknown cluster" in dev.output())
    assert (owners(ledger), ledger.holder(), ledger.states()) == ([], None, {"ready": 1})
    assert "(previously none)" in ledger.outbox("adopt")
    assert "already belongs" in ledger.outbox("adopt")
    dev.until("the task", ledger.notes)

    # Tests of the application truncate the table.
    owner = ledger.sql("SELECT task_id, document FROM taskd_outbox WHERE state = 'owner'")
    ledger.sql("TRUNCATE taskd_outbox")
    poll("the owner", lambda: ledger.sql("SELECT task_id, document FROM taskd_outbox") == owner)


@pytest.mark.long
def test_a_role_without_insert_keeps_relaying(ledger: Ledger) -> None:
    ledger.insert(1)
    relay = ledger.start("relay", SUITE_DATABASE=url_of_role(ledger, "SELECT, UPDATE, DELETE"))
    ledger.wait_for(sent=1)
    assert "grant INSERT" in relay.output() and owners(ledger) == []


@pytest.mark.long
def test_a_leader_of_release_4(stack: contextlib.ExitStack, tmp_path: Path, ledger: Ledger) -> None:
    binary = released_binary(4)
    rules, tokens = f'operator = ["user:{os.getuid()}"]\nreader = ["token:reader"]\n', {}
    for name in ("reader", "submitter"):
        token = json.loads(run([binary, "token", "new", name, "-o", "json"]))
        rules += f'[token.{name}]\nsha256 = "{token["sha256"]}"\nsubmit = ["{ledger.app}.note"]\n'
        tokens[name] = token["token"]
    (access := tmp_path / "access.toml").write_text(rules)
    access.chmod(0o644)
    settings = {**SETTINGS, "access.file": str(access), "node.socket": str(tmp_path / "s")}
    node = stack.enter_context(contextlib.closing(single_node(binary, tmp_path, settings)))
    ledger.env |= {"TASKD_URL": node.url, "TASKD_BEARER": tokens["submitter"]}
    ledger.insert(5)
    relay = ledger.start("relay", SUITE_WINDOW="2")
    ledger.wait_for(sent=2, ready=3)
    stop(relay)
    assert "cannot check which cluster" in relay.output() and owners(ledger) == []
    with pytest.raises(RuntimeError, match="cannot read the ID of the cluster"):
        ledger.outbox("adopt")
    ledger.start("relay", SUITE_WINDOW="3", TASKD_BEARER=tokens["reader"])
    ledger.wait_for(sent=3, ready=2)
    assert owners(ledger) == [cluster_of(node)]


def test_tables_in_a_schema(ledger: Ledger, node: Node) -> None:
    line = [*COMMANDS[ledger.sdk], "outbox", "schema", "--schema"]
    with pytest.raises(RuntimeError, match="invalid schema"):
        run([*line, 'a"b'], env=ledger.env)
    ledger.sql("DROP TABLE taskd_outbox, taskd_outbox_lease")
    ledger.sql(run([*line, "Task-d"], env=ledger.env))
    ledger.env["SUITE_SCHEMA"] = "Task-d"
    ledger.call("create")
    ledger.sql('DROP SCHEMA "Task-d" CASCADE')
    ledger.call("create")
    kept, cancelled = ledger.add("kept"), ledger.add("no", delay="1h")
    ledger.call("cancel", cancelled)
    ledger.start("run", "--processes", "1")
    assert ledger.result(kept) == "kept"
    assert f"/{ledger.app}/Task-d\ncluster: {cluster_of(node)}\n" in ledger.outbox("status")
    assert ledger.sql("SELECT to_regclass('taskd_outbox')") == [(None,)]
