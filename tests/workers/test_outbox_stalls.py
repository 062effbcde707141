"""Each kind of stall reaches the status, the metrics and a webhook, and clears again.

Most stalls take a minute to be reported, so the scenarios run concurrently, each with its own node.
"""

import contextlib
import http.server
import itertools
import json
import signal
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from conftest import provided
from harness.cluster import single_node
from harness.outbox import Ledger
from harness.postgres import Postgres
from harness.processes import DEADLINE_S, Process, poll
from harness.released import ReleasedRelays
from harness.sdks import SDKS

pytestmark = pytest.mark.long

# The time after which the cluster reports an outbox without a relay or without progress.
STALLED_AFTER_S = 60
WINDOW = 2


def poll_slowly(what: str, probe: Callable[[], object]) -> object:
    """Polls once per second, for something that takes about as long as a stall."""

    def paced() -> object:
        time.sleep(1)
        return probe()

    return poll(what, paced, STALLED_AFTER_S + DEADLINE_S)


def start_webhook(stack: contextlib.ExitStack, events: list[Any]) -> str:
    """Starts a receiver that appends to `events`, and returns its URL."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            events.extend(json.loads(self.rfile.read(int(self.headers["Content-Length"])))["events"])
            self.send_response(204)
            self.end_headers()

        def log_message(self, format: str, *args: object) -> None:
            pass

    server = stack.enter_context(http.server.HTTPServer(("127.0.0.1", 0), Handler))
    thread = threading.Thread(target=server.serve_forever)
    thread.start()
    stack.callback(thread.join)
    stack.callback(server.shutdown)
    return f"http://127.0.0.1:{server.server_port}/"


class Site:
    """A node with a webhook, and an outbox with a worker that does not relay."""

    def __init__(
        self, stack: contextlib.ExitStack, directory: Path, taskd: Path, postgres: Postgres, sdk: str
    ) -> None:
        self.stack = stack
        self.events: list[Any] = []
        self.node = single_node(taskd, directory, {"coordination.session_timeout": "20s"})
        stack.callback(self.node.close)
        config, webhook = directory / "cluster.toml", start_webhook(stack, self.events)
        config.write_text(
            f'[notify.pager]\nwebhook = "{webhook}"\nevents = []\ninterval = "0s"\ndegraded_after = "3s"\n'
        )
        self.node.cli("config", "apply", str(config))
        self.ledger = Ledger(stack, directory, postgres, self.node.url, sdk)
        self.name = self.ledger.database.partition("@")[2]
        self.ledger.call("create")
        self.ledger.env["SUITE_WINDOW"] = str(WINDOW)
        worker = self.ledger.start("run", "--no-relay", "--processes", "1")
        worker.until("the worker is connected", lambda: "connected" in worker.output())

    def start_relay(self, **env: str) -> Process:
        relay = self.ledger.start("relay", **env)
        self.expect_relayed(self.ledger.add("first"))
        return relay

    def restart_node(self) -> None:
        assert self.node.stop(signal.SIGINT) == 0
        self.node.start()
        self.node.process.until("the node leads", lambda: self.node.passes("/leader"))

    def outboxes(self) -> list[Any]:
        return list(self.node.get("/v1/workers")["outboxes"])

    def outbox(self) -> Any:
        (view,) = self.outboxes()
        assert view["name"] == self.name
        return view

    def metric(self, name: str) -> float | None:
        with self.node.open("/metrics") as response:
            samples = dict(
                line.rsplit(" ", 1) for line in response.read().decode().splitlines() if " " in line
            )
        value = samples.get(f'{name}{{outbox="{self.name}"}}')
        return None if value is None else float(value)

    def status(self) -> Any:
        return json.loads(self.node.cli("cluster", "status", "-o", "json", check=False))

    def notifications(self) -> list[str]:
        """Returns the events since the first one that named the outbox."""
        events = itertools.dropwhile(lambda event: self.name not in event["reason"], self.events)
        return [event["event"] for event in events]

    def expect_stall(self) -> str:
        """Waits until all observers report a stall, and returns its reason."""
        reason = poll_slowly("the stall", lambda: self.outbox()["stalled"])
        poll("the metric", lambda: self.metric("taskd_outbox_stalled") == 1)
        poll("the finding", lambda: any(self.name in it["problem"] for it in self.status()["findings"]))
        assert self.status()["health"] == "degraded"
        poll("the notification", lambda: self.notifications()[-1:] == ["degraded"])
        return str(reason)

    def expect_relayed(self, id: str) -> None:
        """Waits for the task of a row, and until the outbox is reported as working."""
        self.ledger.result(id)
        poll("a working outbox", lambda: [view["stalled"] for view in self.outboxes()] == [None])
        poll("the metric", lambda: self.metric("taskd_outbox_stalled") == 0)
        poll("a known lag", lambda: self.metric("taskd_relay_lag_seconds") is not None)

    def expect_recovery(self) -> None:
        poll("a healthy cluster", lambda: self.status()["health"] == "healthy")
        poll("the recovery", lambda: self.notifications()[-1:] == ["recovered"])

    def expect_unknown_lag(self) -> None:
        assert self.outbox()["lag_ms"] is None
        assert self.metric("taskd_relay_lag_seconds") is None


def stop(relay: Process) -> None:
    relay.signal(signal.SIGTERM)
    assert relay.wait() == 0


def no_relay_across_a_restart(site: Site) -> None:
    stop(site.start_relay())
    row = site.ledger.add("waiting")
    site.restart_node()
    assert "relay" in site.expect_stall()
    site.expect_unknown_lag()
    site.ledger.start("relay")
    site.expect_relayed(row)
    site.expect_recovery()


def removal(site: Site) -> None:
    relay = site.start_relay()
    with pytest.raises(RuntimeError, match="relay"):
        site.node.cli("worker", "remove-outbox", site.name)
    relay.close()
    site.expect_stall()
    site.node.cli("worker", "remove-outbox", site.name)
    assert site.outboxes() == []
    site.expect_recovery()
    assert site.metric("taskd_outbox_stalled") is None
    site.restart_node()
    assert site.outboxes() == []
    # A relay makes the outbox known again.
    site.start_relay()


def relay_that_cannot_read(site: Site) -> None:
    ledger, role = site.ledger, site.ledger.app
    ledger.sql(f"CREATE ROLE {role} LOGIN; GRANT ALL ON taskd_outbox, taskd_outbox_lease TO {role}")
    site.start_relay(SUITE_DATABASE=ledger.database.replace("postgres@", f"{role}@"))
    ledger.sql(f"ALTER ROLE {role} NOLOGIN")
    ledger.sql("SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE usename = %s", role)
    row = ledger.add("waiting")
    site.expect_stall()
    site.expect_unknown_lag()
    ledger.sql(f"ALTER ROLE {role} LOGIN")
    site.expect_relayed(row)
    site.expect_recovery()


def no_progress_of_one_kind(site: Site) -> None:
    """A paused kind has filled its window, while the rows of another kind keep flowing."""
    ledger, kind = site.ledger, f"{site.ledger.app}.note"
    site.start_relay()
    site.node.cli("kind", "pause", kind)
    rows = [ledger.add(number) for number in range(WINDOW + 1)]

    def is_stalled() -> bool:
        ledger.result(ledger.add(task="trace"))
        return site.outbox()["stalled"] is not None

    poll_slowly("the stall", is_stalled)
    assert kind in site.expect_stall()
    assert site.outbox()["lag_ms"] >= 1000 * STALLED_AFTER_S
    site.node.cli("kind", "resume", kind)
    site.expect_relayed(rows[-1])
    site.expect_recovery()


def no_stall_while_release_4_relays(site: Site) -> None:
    """A relay of release 0.4 reports no ID, and the current relay is silent while it stands by."""
    relay = site.start_relay()
    released = ReleasedRelays(site.stack, site.ledger).start(site.ledger.sdk)
    stop(relay)
    site.expect_relayed(site.ledger.add("released"))
    site.ledger.start("relay")
    end = time.monotonic() + 1.25 * STALLED_AFTER_S

    def has_lasted() -> bool:
        assert site.outbox()["stalled"] is None
        return time.monotonic() > end

    poll_slowly("the end of the observation", has_lasted)
    stop(released)
    site.expect_relayed(site.ledger.add("current"))
    assert site.notifications() == []


Case = tuple[Callable[[Site], None], str]

# The scenarios in which the relay reports the stall run with both SDKs.
CASES: list[Case] = [
    (no_relay_across_a_restart, "python"),
    (removal, "typescript"),
    (no_stall_while_release_4_relays, "python"),
    *((scenario, sdk) for scenario in (relay_that_cannot_read, no_progress_of_one_kind) for sdk in SDKS),
]


@pytest.fixture(scope="module")
def runs(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, taskd: Path, npm_package: Path
) -> Iterator[dict[Case, Future[None]]]:
    """Starts all selected cases."""

    def play(case: Case, directory: Path) -> None:
        scenario, sdk = case
        with contextlib.ExitStack() as stack:
            with starting:
                site = Site(stack, directory, taskd, postgres, sdk)
            scenario(site)

    # Starting all processes at the same time would starve the nodes.
    starting = threading.Lock()
    items = [item for item in request.session.items if item.path == request.path]
    cases = [case for case in CASES if any(name_of(case) in item.name for item in items)]
    with contextlib.ExitStack() as stack:
        postgres = Postgres(stack, provided("TASKD_POSTGRES"), tmp_path_factory.mktemp("postgres") / "log")
        pool = stack.enter_context(ThreadPoolExecutor(len(cases)))
        yield {case: pool.submit(play, case, tmp_path_factory.mktemp(name_of(case))) for case in cases}


def name_of(case: Case) -> str:
    return f"{case[0].__name__}-{case[1]}"


@pytest.mark.parametrize("case", CASES, ids=name_of)
def test_stall(runs: dict[Case, Future[None]], case: Case) -> None:
    runs[case].result(10 * DEADLINE_S)
