"""Versions, rollbacks and `taskd-worker check`, with both SDKs against three nodes."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest
from harness.processes import poll
from harness.sdks import SDKS
from harness.workflows import stop


@pytest.fixture(params=SDKS)
def site(request, conversations):
    return conversations[request.param].fresh()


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
    (step,) = site.cluster.leader().get(f"/v1/tasks?run={stepping}&kind={site.client.app}.mark")["tasks"]
    site.cli("task", "run-now", step["id"])
    assert site.client.run("sequential", 1, 3) == 3
    for id in (deciding, stepping, step["id"]):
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
