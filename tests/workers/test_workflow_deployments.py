"""Versions, rollbacks and `taskd-worker check`, with both SDKs against three nodes."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest
from harness.processes import ROOT, poll
from harness.sdks import SDKS, Project, chain, pipe, step, unpack
from harness.workflows import stop

ORDERS = [{"discount": 30}, {"discount": 30, "note": "x" * 100_000}]


@pytest.fixture(params=SDKS)
def site(request, conversations):
    return conversations[request.param].fresh()


@pytest.fixture
def pricing(site):
    """A site whose client has version 2."""
    return replace(site, client=replace(site.client, module="pricing"))


def test_an_old_worker_does_not_begin_a_workflow_that_new_code_has_submitted(pricing):
    client, leader = pricing.client, pricing.cluster.leader()
    new = pricing.worker(2)
    parents = [client.submit("parent", order) for order in ORDERS]
    for id in parents:
        client.get(id, "begun")
    old = pricing.worker(1)
    stop(new, pricing.cluster)
    old.wait_until(leader, "ready")

    ids = [child["id"] for child in leader.get(f"/v1/tasks?kind={client.app}.price")["tasks"]]
    assert len(ids) == len(parents)
    for id in ids:
        pricing.cli("task", "run-now", id)
    ids += [client.submit("price", order) for order in ORDERS]
    ids.append(client.submit_plan(chain(step("echo", ORDERS[0]), pipe("price"))))
    ids.append(client.send_or_start(step("price", ORDERS[0], unique="ann"), "topic"))
    for id in ids:
        pricing.wait_for_reason(id, "requires version 2")

    new = pricing.worker(2)
    new.wait_until(leader, "ready")
    ids += [client.submit("price", order) for order in ORDERS * 5]
    assert set(client.results(ids + parents)) == {70}
    for worker in (old, new):
        stop(worker, pricing.cluster)


@pytest.mark.long
def test_a_released_sdk_runs_a_new_workflow_only_with_its_version(pricing, stack, tmp_path):
    clients = unpack(ROOT / "tests/released/5/sdks.tar.gz", tmp_path / "sdks")
    released = replace(pricing, project=Project(stack, tmp_path, clients))
    old = released.worker(1)
    ids = [pricing.client.submit("price", order) for order in ORDERS * 2]
    assert pricing.client.run("echo", 1) == 1
    new = released.worker(2)
    assert set(pricing.client.results(ids)) == {70}
    for worker in (old, new):
        stop(worker, pricing.cluster)


def test_check_covers_blocked_and_restarting_workflows(pricing):
    client, cluster = pricing.client, pricing.cluster
    worker = pricing.worker(2)
    blocked = client.submit_plan(chain(step("echo", ORDERS[0], delay="1h"), pipe("price")))
    restarting = [client.submit("renew", order) for order in ORDERS]
    for id in restarting:
        client.get(id, "begun")
    stop(worker, cluster)

    arguments = (pricing.runtime, client.app, cluster.leader().url, cluster.operator_token, client.module)
    old, new = (pricing.project.check(*arguments, {"SUITE_VERSION": version}) for version in "12")
    assert (old.wait(), new.wait()) == (1, 0), (old.output(), new.output())
    assert "3 compatible" in new.output()
    assert all(text in old.output() for text in (blocked, "needs version 2", *restarting, "cannot renew"))


def test_after_a_rollback_only_cleanups_run_until_the_version_returns(conversations):
    # The status reports missing workers only after a delay, which the SDKs spend together.
    with ThreadPoolExecutor() as pool:
        list(pool.map(roll_back, [site.fresh() for site in conversations.values()]))


def roll_back(site):
    def is_reported():
        status = site.cluster.leader().cli("cluster", "status", check=False)
        return any(f"{site.client.app}." in line and "version 2" in line for line in status.splitlines())

    new = site.worker(2)
    deciding, _ = site.submit("inbox", [])
    stepping, stepping_tag = site.submit("postponed")
    cancelled, cancelled_tag = site.submit("postponed")
    site.client.get(deciding, "received")
    for id in (stepping, cancelled):
        site.client.get(id, "begun")
    old = site.worker(1)
    stop(new, site.cluster)

    site.client.send(deciding, "inbox", None)
    (task,) = site.cluster.leader().get(f"/v1/tasks?run={stepping}&kind={site.client.app}.mark")["tasks"]
    site.cli("task", "run-now", task["id"])
    assert site.client.run("sequential", 1, 3) == 3
    for id in (deciding, stepping, task["id"]):
        site.wait_for_reason(id, "requires version 2")
    poll("the report in the status", is_reported)
    site.client.cancel(cancelled)
    assert site.failure(cancelled).state == "cancelled"
    assert (site.marks(stepping_tag), site.marks(cancelled_tag)) == ([], ["undo"])

    new = site.worker(2)
    assert site.client.results([deciding, stepping]) == [[], None]
    assert site.marks(stepping_tag) == ["charge"]
    poll("the end of the report", lambda: not is_reported())
    for worker in (old, new):
        stop(worker, site.cluster)


def test_check_reports_the_workflows_that_new_code_would_break(site):
    site = replace(site, client=replace(site.client, module="workflows"))
    leader = site.cluster.leader()
    worker = site.worker(1)
    ids = {how: site.submit("broken", how)[0] for how in ("nothing", "exception", "kind", "submit")}
    for id in ids.values():
        site.wait_for_reason(id, "continue")
    ids["path"], _ = site.submit("payout")
    site.wait_for_reason(ids["path"], "settled")
    stop(worker, site.cluster)
    for how in ("nothing", "exception", "submit"):
        site.client.signal(ids[how], "continue")
    ids["unstarted"], _ = site.submit("order", delay="1h")

    def check(version, token=site.cluster.operator_token):
        env = {"SUITE_VERSION": str(version)}
        return site.project.check(site.runtime, site.client.app, leader.url, token, "workflows", env)

    def steps():
        return leader.get(f"/v1/tasks?kind={site.client.app}.mark")["tasks"]

    before = steps()
    checks = [check(1), check(2), check(1, site.cluster.submit_token)]
    assert [each.wait() for each in checks] == [0, 1, 2], [each.output() for each in checks]
    report = checks[1].output()
    assert {how for how, id in ids.items() if id in report} == {"exception", "kind", "submit", "path"}
    assert "no such customer" in report and "has not reached the recorded step" in report
    assert steps() == before
    for id in ids.values():
        site.client.cancel(id)
