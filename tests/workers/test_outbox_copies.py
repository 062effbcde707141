"""Copies of a database are separate outboxes, but a restart or a pooler does not create one."""

import contextlib
import shutil
import signal
import time
from pathlib import Path

import pytest
from conftest import provided
from harness.cluster import Node, single_node
from harness.outbox import Ledger
from harness.postgres import Postgres, start_pgbouncer
from harness.processes import DEADLINE_S, Process, poll
from harness.sdks import SDKS
from taskd_worker import App, Outbox
from taskd_worker._outbox import identity

# The time after which the cluster reports an outbox without a relay.
STALLED_AFTER_S = 60


@pytest.fixture
def node(stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, npm_package: Path) -> Node:
    settings = {"coordination.session_timeout": "20s"}
    return stack.enter_context(contextlib.closing(single_node(taskd, tmp_path, settings)))


@pytest.fixture
def servers(stack: contextlib.ExitStack, tmp_path: Path) -> list[Postgres]:
    return [Postgres(stack, provided("TASKD_POSTGRES"), tmp_path / f"postgres-{n}.log") for n in range(2)]


def stop(relay: Process) -> None:
    relay.signal(signal.SIGTERM)
    assert relay.wait() == 0


def expect(node: Node, states: dict[str, str], seconds: float = DEADLINE_S) -> None:
    """Waits until the cluster lists exactly the outboxes with these URLs and states."""
    expected = sorted((url.partition("@")[2], state) for url, state in states.items())

    def listed() -> list[tuple[str, str]]:
        time.sleep(0.2)
        return sorted(
            (view["name"], view["stalled"] or ("unknown" if view["lag_ms"] is None else "working"))
            for view in node.get("/v1/workers")["outboxes"]
        )

    with contextlib.suppress(TimeoutError):
        poll("the outboxes", lambda: listed() == expected, seconds)
    assert listed() == expected


def test_a_copied_sqlite_file_has_another_id(tmp_path: Path) -> None:
    def id_of(directory: str) -> list[str]:
        outbox = Outbox(App("shop"), f"sqlite:///{tmp_path}/{directory}/shop.db")
        outbox.create_table()
        outbox._table.own("cluster", "token")
        return str(outbox._table.survey()["outbox_id"]).split(".")

    (tmp_path / "first").mkdir()
    (tmp_path / "link").symlink_to("first")
    table, server = id_of("first")
    assert id_of("link") == [table, server]
    shutil.copytree(tmp_path / "first", tmp_path / "copy")
    assert id_of("copy")[0] != table
    (tmp_path / "copy/shop.db").replace(tmp_path / "first/shop.db")
    restored = id_of("first")
    assert restored[0] == table and restored[1] != server


@pytest.mark.long
def test_a_snapshot_is_monitored_separately(
    stack: contextlib.ExitStack, tmp_path: Path, node: Node, servers: list[Postgres]
) -> None:
    ledger = Ledger(stack, tmp_path, servers[0], node.url, "python")
    ledger.call("create")
    ledger.outbox("adopt")
    servers[0].copy_to(servers[1])
    original, copy = (server.url(ledger.app) for server in servers)
    ledger.start("relay")
    expect(node, {original: "working"})
    relay = ledger.start("relay", sdk="typescript", SUITE_DATABASE=copy)
    expect(node, {original: "working", copy: "working"})

    servers[1].stop()
    expect(node, {original: "working", copy: "its relay cannot use it"})
    servers[1].start()
    expect(node, {original: "working", copy: "working"})

    stop(relay)
    assert node.stop(signal.SIGINT) == 0
    servers[0].stop()
    servers[0].start()
    node.start()
    node.process.until("the node leads", lambda: node.passes("/leader"))
    expect(node, {original: "working", copy: "no relay is connected"}, STALLED_AFTER_S + DEADLINE_S)
    node.cli("worker", "remove-outbox", copy.partition("@")[2])
    expect(node, {original: "working"})


@pytest.mark.long
@pytest.mark.parametrize("sdk", SDKS)
def test_a_pooler_a_restart_and_a_failover_leave_one_outbox(
    stack: contextlib.ExitStack, tmp_path: Path, node: Node, servers: list[Postgres], sdk: str
) -> None:
    primary, replica = servers
    ledger = Ledger(stack, tmp_path, primary, node.url, sdk)
    ledger.call("create")
    relay = ledger.start("relay")
    expect(node, {ledger.database: "working"})

    primary.copy_to(replica, is_replica=True)
    ledger.insert(1)
    ledger.wait_for(sent=1)
    expect(node, {ledger.database: "working"})

    port = start_pgbouncer(stack, provided("TASKD_PGBOUNCER"), primary, tmp_path)
    pooled = f"postgresql://postgres@127.0.0.1:{port}/{ledger.app}"
    successor = ledger.start("relay", SUITE_DATABASE=pooled)
    stop(relay)
    expect(node, {pooled: "working"})

    # The session of the killed relay remains for a while.
    successor.signal(signal.SIGKILL)
    primary.stop()
    stack.callback(primary.start)
    replica.promote()
    replica.stop()
    replica.env["PGPORT"] = primary.env["PGPORT"]
    replica.start()
    stack.callback(replica.stop)
    ledger.start("relay", SUITE_DATABASE=pooled)
    ledger.insert(1)
    ledger.wait_for(sent=2)
    expect(node, {pooled: "working"}, STALLED_AFTER_S + DEADLINE_S)


@pytest.mark.long
def test_a_failover_within_the_hosts_of_a_url_leaves_one_outbox(
    stack: contextlib.ExitStack, tmp_path: Path, node: Node, servers: list[Postgres]
) -> None:
    primary, replica = servers
    ledger = Ledger(stack, tmp_path, primary, node.url, "python")
    ledger.call("create")
    ledger.outbox("adopt")
    primary.copy_to(replica, is_replica=True)
    hosts = ",".join(f"127.0.0.1:{server.env['PGPORT']}" for server in servers)
    url = f"postgresql://postgres@{hosts}/{ledger.app}?target_session_attrs=read-write"
    ledger.start("relay", SUITE_DATABASE=url)
    expect(node, {ledger.database: "working"})

    primary.stop()
    stack.callback(primary.start)
    replica.promote()
    expect(node, {replica.url(ledger.app): "working"})


@pytest.mark.parametrize("is_kubernetes", [False, True])
def test_local_names(monkeypatch, is_kubernetes):
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    if is_kubernetes:
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "kubernetes.example")
    local = ["localhost", "127.0.1.1", "::1", "/run/postgresql", "host.docker.internal"]
    hosts = [*local, "db", "db.example", "192.0.2.1", "2001:db8::1"]
    expected = local if is_kubernetes else [*local, "db"]
    assert [host for host in hosts if identity.is_local(f"{host}:5432/shop")] == expected


@pytest.mark.long
@pytest.mark.parametrize("sdks", [("python", "typescript"), ("typescript", "python")], ids="-".join)
def test_a_local_name_belongs_to_its_machine(stack, tmp_path, node, servers, sdks):
    original, copy = servers
    ledger = Ledger(stack, tmp_path, original, node.url, sdks[0])
    ledger.call("create")

    def start(sdk, host, boot, **env):
        (tmp_path / boot).write_text(boot)
        script = 'hostname "$0" && mount --bind "$1" /proc/sys/kernel/random/boot_id && shift && exec "$@"'
        wrapper = (
            "unshare",
            "--map-root-user",
            "--uts",
            "--mount",
            "sh",
            "-c",
            script,
            host,
            str(tmp_path / boot),
        )
        return ledger.start("relay", sdk=sdk, wrapper=wrapper, **env)

    def expect_working(*expected):
        def listed():
            time.sleep(0.2)
            return sorted(view["lag_ms"] is not None for view in node.get("/v1/workers")["outboxes"])

        poll(f"the outboxes are {expected}", lambda: listed() == list(expected), DEADLINE_S)

    # The first start, a reboot and a new container.
    for sdk, host, boot in [(sdks[0], "a", "1"), (sdks[1], "a", "2"), (sdks[0], "b", "2")]:
        original.stop()
        original.start()
        relay = start(sdk, host, boot)
        expect_working(True)
        stop(relay)
        expect_working(False)

    # A standby relay on another machine takes over after a restart of the database.
    relay = start(sdks[0], "b", "2")
    expect_working(True)
    checks = ledger.sql("SELECT checks FROM taskd_outbox_lease")
    standby = start(sdks[1], "c", "3")
    poll("the standby", lambda: ledger.sql("SELECT checks FROM taskd_outbox_lease") != checks, DEADLINE_S)
    original.stop()
    stop(relay)
    original.start()
    expect_working(True)
    stop(standby)

    original.copy_to(copy)
    original.stop()
    stack.callback(original.start)
    copy.stop()
    copy.env["PGPORT"] = original.env["PGPORT"]
    copy.start()
    stack.callback(copy.stop)
    # The copy is another outbox, which the next pod of its Deployment continues on another machine.
    for sdk, pod, boot in [(sdks[1], "shop-5d59d67564-x7k2p", "4"), (sdks[0], "shop-7c6b8f9d4b-q9w4z", "5")]:
        relay = start(sdk, pod, boot, KUBERNETES_SERVICE_HOST="kubernetes.example")
        expect_working(False, True)
        stop(relay)
        copy.stop()
        copy.start()
