"""Workflows of both SDKs against three nodes. Clients have only a `submit` grant, and no token has a role."""

import contextlib
import signal
import sqlite3
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from conftest import provided
from harness.cluster import Node
from harness.marks import read_marks
from harness.outbox import Ledger
from harness.postgres import Postgres
from harness.processes import ROOT, Process, poll, run
from harness.proxy import Proxy
from harness.sdks import CLIENTS, PROCESS_POOL, RUNTIMES, SDKS, ClientError
from harness.workflows import SLOTS, Site, open_sites, stop


@pytest.fixture(scope="module")
def sites(
    tmp_path_factory: pytest.TempPathFactory, taskd: Path, npm_package: Path
) -> Iterator[dict[str, Site]]:
    """The sites whose workers all tests share."""
    with contextlib.ExitStack() as stack:
        yield open_sites(stack, taskd, tmp_path_factory.mktemp("workflows"), "workflows", RUNTIMES)


@pytest.fixture(params=SDKS)
def site(request: pytest.FixtureRequest, sites: dict[str, Site]) -> Site:
    return sites[request.param]


@pytest.fixture
def fresh(site: Site) -> Site:
    return site.fresh()


def test_concurrent_steps_replay_with_the_same_winner(site: Site) -> None:
    id, tag = site.submit("race")
    site.wait_for_mark(tag, "after-fast")
    site.release(tag)
    assert site.client.result(id) == ["fast", ["held", "xx"]]
    assert sorted(site.marks(tag)) == ["after-fast", "hold"]


def test_loser_of_a_race_starts_nothing_after_the_return(site: Site) -> None:
    id, tag = site.submit("deadline")
    site.wait_for_mark(tag, "hold")
    site.client.signal(id, "deadline")
    site.wait_for_mark(tag, "apologize")
    site.release(tag)
    assert (site.client.result(id), site.marks(tag)) == (None, ["hold", "apologize"])


@pytest.mark.parametrize("site", [*SDKS, PROCESS_POOL], indirect=True)
def test_early_signal_is_stored_and_cannot_change(fresh: Site) -> None:
    id, tag = fresh.submit("order", delay="300ms")
    for _ in range(2):
        fresh.client.signal(id, "delivered", {"by": "pöst"})
    with pytest.raises(ClientError, match="RequestError"):
        fresh.client.signal(id, "delivered", {"by": "bike"})
    worker = fresh.worker()
    result = fresh.client.result(id)
    assert (result["delivery"], result["id"]) == ({"by": "pöst"}, id)
    assert sorted(fresh.marks(tag)) == ["charge", "close", "pack-0", "pack-1", "ship"]
    with pytest.raises(ClientError, match="ResultExpired"):
        fresh.client.signal("f" * 32, "a/b ä?", None)
    stop(worker, fresh.cluster)


def test_timeout_stays_the_outcome_after_a_late_signal(site: Site) -> None:
    id, tag = site.submit("late")
    site.wait_for_mark(tag, "waited")
    with pytest.raises(ClientError, match="RequestError"):
        site.client.signal(id, "answer", "late")
    site.client.signal(id, "continue")
    assert site.client.result(id) == "timeout"


def test_finally_runs_only_at_the_end(site: Site) -> None:
    id, tag = site.submit("guarded", lock=f"{site.client.app}.lock")
    assert site.client.result(id) == "no funds"
    assert site.marks(tag) == ["work", "release"]


def test_waiting_workflows_have_no_attempt(site: Site) -> None:
    ids = [site.submit("order")[0] for _ in range(2 * SLOTS)]
    for id in ids:
        site.wait_for_reason(id, "delivered")
    assert site.cluster.leader().get(f"/v1/tasks?state=running&kind={site.client.app}.mark")["tasks"] == []
    assert site.client.run("text", 1) == "x"
    for id in ids:
        site.client.signal(id, "delivered", id)
    assert [result["delivery"] for result in site.client.results(ids)] == ids


def test_failed_step_fails_the_workflow_after_its_cleanup(site: Site) -> None:
    id, tag = site.submit("unlucky")
    error = site.failure(id)
    assert (error.state, error.type) == ("failed", "ValueError" if site.runtime == "python" else "RangeError")
    assert "step charge failed: no funds" in error.message
    assert site.marks(tag) == ["undo"]


@pytest.mark.parametrize("fails", [False, True])
def test_failed_cleanup_reaches_the_result_and_the_callback(site: Site, fails: bool) -> None:
    id, tag = site.submit("unrefunded", fails)
    message = site.failure(id).message
    site.wait_for_mark(tag, "callback")
    *others, callback = read_marks(site.project.directory)[tag]
    assert ([mark.name for mark in others], callback.seen) == (["undo"] * fails, message)
    assert ("step ship failed: no funds" in message) == fails
    assert message.startswith("cleanup give-back failed: ")


def test_retry_repeats_the_step_that_caused_fail(site: Site) -> None:
    id, tag = site.submit("wrapped")
    assert site.failure(id).message == "declined"
    site.cluster.leader().cli("task", "retry", id)
    poll("the repetition", lambda: site.marks(tag) == ["decline"] * 2)


def test_cleanups_run_after_a_cancellation_and_a_timeout(site: Site) -> None:
    id, tag = site.submit("holding")
    site.wait_for_mark(tag, "hold")
    site.client.cancel(id)
    assert (site.failure(id).state, site.marks(tag)) == ("cancelled", ["hold", "undo", "close"])

    # On a slow machine, the timeout can precede the first decision.
    for seconds in (1, 4, 16):
        id, tag = site.submit("holding", timeout=f"{seconds}s")
        assert site.failure(id).state == "timed_out"
        if site.marks(tag):
            break
    assert site.marks(tag)[-2:] == ["undo", "close"]


def test_limits_warn_and_then_fail_clearly(fresh: Site) -> None:
    worker = fresh.worker()
    id, tag = fresh.submit("large", [600, 400], 0)
    assert "limit of 1000 steps" in fresh.failure(id).message
    assert fresh.marks(tag) == ["close"]
    poll("the warning", lambda: "has used half of its 1,000 steps" in worker.process.output())

    assert fresh.client.result(fresh.submit("large", [2, 1], 250_000)[0]) == [250_000] * 3
    id, tag = fresh.submit("large", [5, 5, 1], 250_000)
    assert "history" in fresh.failure(id).message
    assert fresh.marks(tag) == ["close"]
    stop(worker, fresh.cluster)


def test_loop_continues_in_a_successor(site: Site) -> None:
    _, tag = site.submit("loop", 3)
    site.wait_for_mark(tag, "round-1")
    assert site.marks(tag) == ["round-3", "round-2", "round-1"]


def test_deployments_keep_versions_and_repair_suspended_workflows(fresh: Site) -> None:
    bugs = {
        "exception": "no such customer",
        "kind": f"is now {fresh.client.app}.text",
        "duplicate": "is used twice",
        "submit": "cannot submit tasks",
    }
    worker = fresh.worker(1)
    old, old_tag = fresh.submit("order")
    converted, converted_tag = fresh.submit("converted")
    fresh.wait_for_reason(converted, "as a workflow")
    broken = {how: fresh.submit("broken", how, lock=f"{fresh.client.app}.{how}") for how in bugs}
    fresh.wait_for_reason(old, "delivered")
    for id, _ in broken.values():
        fresh.wait_for_reason(id, "continue")
    stop(worker, fresh.cluster)

    worker = fresh.worker(2)
    new, new_tag = fresh.submit("order")
    fresh.client.signal(old, "delivered")
    assert fresh.client.result(old)["token"][1] == 1
    assert "survey" not in fresh.marks(old_tag)
    assert fresh.client.result(converted) == [converted, f"{fresh.client.app}.converted", "where"]
    assert fresh.marks(converted_tag) == []
    fresh.wait_for_reason(new, "delivered")
    for id, _ in broken.values():
        fresh.client.signal(id, "continue")
    for how, (id, _) in broken.items():
        fresh.wait_for_reason(id, "suspended", bugs[how])
    stop(worker, fresh.cluster)

    worker = fresh.worker(1)
    fresh.client.signal(new, "delivered")
    fresh.wait_for_reason(new, "requires version 2")
    assert "survey" not in fresh.marks(new_tag)

    fixed = fresh.worker(3)
    stop(worker, fresh.cluster)
    assert fresh.client.result(new)["token"][1] == 2
    assert fresh.marks(new_tag)[-2:] == ["survey", "close"]
    for id, tag in broken.values():
        assert (fresh.client.result(id), fresh.marks(tag)) == ("fixed", ["first", "second"])
    stop(fixed, fresh.cluster)


def begin_payout(site: Site) -> tuple[str, str]:
    """Leaves a workflow that has paid by wire and is ready to continue, and no worker."""
    worker = site.worker(1)
    id, tag = site.submit("payout")
    site.wait_for_reason(id, "settled")
    stop(worker, site.cluster)
    site.client.signal(id, "settled")
    return id, tag


def test_edition_suspends_a_divergence_and_a_direct_call(fresh: Site) -> None:
    id, tag = begin_payout(fresh)
    worker = fresh.worker(2, edition="0.5")
    direct, direct_tag = fresh.submit("direct")
    fresh.wait_for_reason(id, "suspended", "instant", "has not reached the recorded step", "wire")
    fresh.wait_for_reason(direct, "suspended", "mark is called as a function")
    assert (fresh.marks(tag), fresh.marks(direct_tag)) == (["wire"], [])
    stop(worker, fresh.cluster)

    worker = fresh.worker(3, edition="0.5")
    assert (fresh.client.result(id), fresh.marks(tag)) == (None, ["wire", "instant"])
    stop(worker, fresh.cluster)


def test_divergence_and_direct_call_only_warn_without_an_edition(fresh: Site) -> None:
    id, tag = begin_payout(fresh)
    worker = fresh.worker(2)
    direct, direct_tag = fresh.submit("direct")
    assert fresh.client.results([id, direct]) == [None, None]
    assert (fresh.marks(tag), fresh.marks(direct_tag)) == (["wire", "instant"], ["charge", "pack", "charge"])
    stop(worker, fresh.cluster)
    assert worker.process.output().count("with an edition, this suspends the workflow") == 2


@pytest.mark.parametrize("site", ["typescript"], indirect=True)
def test_error_in_a_branch_suspends_with_an_edition_and_otherwise_warns(fresh: Site) -> None:
    worker = fresh.worker(edition="0.5")
    id, tag = fresh.submit("careless")
    fresh.wait_for_reason(id, "suspended", "TypeError")
    assert fresh.marks(tag) == []
    stop(worker, fresh.cluster)
    worker = fresh.worker()
    assert (fresh.client.result(id), fresh.marks(tag)) == (None, ["ship"])
    stop(worker, fresh.cluster)
    assert worker.process.output().count("a branch has an unhandled error") == 1


def test_ignored_failure_of_a_step_warns(fresh: Site) -> None:
    worker = fresh.worker()
    assert fresh.client.result(fresh.submit("forgetful")[0]) is None
    stop(worker, fresh.cluster)
    assert worker.process.output().count("without handling the failure of the step") == 1


def test_retry_is_not_a_divergence(fresh: Site) -> None:
    worker = fresh.worker(edition="0.5")
    id, tag = fresh.submit("wrapped")
    assert fresh.failure(id).message == "declined"
    fresh.cluster.leader().cli("task", "retry", id)
    poll("the repetition", lambda: fresh.marks(tag) == ["decline"] * 2)
    stop(worker, fresh.cluster)


def test_worker_needs_a_submit_grant_for_the_steps(fresh: Site) -> None:
    worker = fresh.worker(token=fresh.cluster.work_token)
    id, tag = fresh.submit("guarded")
    fresh.wait_for_reason(id, "suspended", "permission denied")
    stop(worker, fresh.cluster)
    worker = fresh.worker()
    assert (fresh.client.result(id), fresh.marks(tag)) == ("no funds", ["work", "release"])
    stop(worker, fresh.cluster)


def test_discarded_result_fails_the_workflow(fresh: Site, stack: contextlib.ExitStack) -> None:
    # A node discards a result only after its log has been overfull for 30 s, so the proxy simulates it.
    proxy = stack.enter_context(contextlib.closing(Proxy(fresh.cluster.leader().port)))
    proxy.rewrite = lambda body: body.replace(rb'"result":"\"xxx\""', b'"unavailable":"expired"')
    worker = fresh.worker(url=proxy.url)
    id, tag = fresh.submit("large", [1], 3)
    assert "is not available" in fresh.failure(id).message
    assert fresh.marks(tag) == ["close"]
    stop(worker, fresh.cluster)


def test_workflows_survive_a_leader_change(sites: dict[str, Site]) -> None:
    waiting = [(site, *site.submit("order")) for site in sites.values()]
    early = [(site, *site.submit("holding")) for site in sites.values()]
    for site, id, _ in waiting:
        site.wait_for_reason(id, "delivered")
    cluster = site.cluster
    leader = cluster.leader()
    leader.stop(signal.SIGTERM)
    cluster.leader()
    leader.start()
    for site, id, tag in waiting:
        site.client.signal(id, "delivered", tag)
        assert site.client.result(id)["delivery"] == tag
        assert sorted(site.marks(tag)) == ["charge", "close", "pack-0", "pack-1", "ship"]
    for site, id, tag in early:
        site.release(tag)
        assert (site.client.result(id), site.marks(tag)) == (None, ["hold", "close"])
    leader.wait_until_ready()


def test_signal_reaches_a_workflow_that_is_still_a_row(
    workflow_node: Node, stack: contextlib.ExitStack, tmp_path: Path
) -> None:
    server = Postgres(stack, provided("TASKD_POSTGRES"), tmp_path / "postgres.log")
    for sdk in SDKS:
        ledger = Ledger(stack, tmp_path / sdk, server, workflow_node.url, sdk)
        ledger.call("create")
        # The second row resolves to the workflow of the first.
        first, second = (ledger.add(task="approval", key="7") for _ in range(2))
        ledger.call("signal", first, "unused", None)
        ledger.call("signal", second, "approved", {"by": sdk})
        ledger.start("run")
        assert [ledger.result(first), ledger.result(second)] == [{"by": sdk}] * 2


def test_example(workflow_node: Node, stack: contextlib.ExitStack, tmp_path: Path) -> None:
    example = ROOT / "examples/fulfillment"
    env = {"TASKD_URL": workflow_node.url, "PYTHONPATH": f"{example}:{CLIENTS / 'python/src'}"}

    def command(line: str, check: bool = True) -> str:
        return run([sys.executable, example / "fulfillment.py", *line.split()], tmp_path, env, check)

    assert command("place tea cup").startswith("order 1,")
    command("deliver 1 post")
    assert command("place tea unknown", check=False) == ""
    assert command("place vase").startswith("order 2,")
    line = [sys.executable, "-m", "taskd_worker", "run", "fulfillment:app"]
    stack.callback(Process(line, tmp_path / "worker.log", env=env).close)
    assert command("wait 1") == "2 parcels delivered by post\n"
    with pytest.raises(RuntimeError, match="step pack-vase failed: vase is sold out"):
        command("wait 2")
    with contextlib.closing(sqlite3.connect(tmp_path / "fulfillment.db")) as db:
        assert db.execute("SELECT * FROM payments").fetchall() == [(1, 1650, "paid"), (2, 3000, "refunded")]
