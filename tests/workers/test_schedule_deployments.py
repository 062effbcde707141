"""Deploys, renames and rolls back the schedules of an app with two kinds of workers."""

import contextlib
import signal
import time
from collections import Counter

import pytest
from harness.cluster import single_node
from harness.marks import read_marks
from harness.processes import ROOT, poll
from harness.proxy import Proxy
from harness.sdks import SDKS, Project, unpack

QUEUES = ("mail", "reports")
EVERY_SECOND = "* * * * * *"


class Shop:
    def __init__(self, sdk, node, project, edition="0.7"):
        self.sdk = sdk
        self.node = node
        self.project = project
        self.edition = edition
        self.url = node.url

    def start(self, release, queues=QUEUES, cron=EVERY_SECOND):
        workers = [self._worker(release, queue, cron) for queue in queues]
        for worker in workers:
            worker.wait_until(self.node, "ready")
        poll(f"the schedules of {release}", lambda: self.active() >= names(release))
        return workers

    def stop(self, workers):
        for worker in workers:
            worker.process.signal(signal.SIGTERM)
        assert [worker.process.wait() for worker in workers] == [0] * len(workers)

    def active(self):
        return {view["name"] for view in self._schedules() if not view["paused"]}

    def expressions(self):
        return {view["spec"]["cron"] for view in self._schedules()}

    def undeclared(self):
        return {view["name"] for view in self._schedules() if "undeclared" in view}

    def runs(self, queue):
        """Returns the number of runs for each tick."""
        return Counter(mark.seen for mark in read_marks(self.project.directory)[f"shop.{queue}"])

    def run_ticks(self, count, queues=QUEUES):
        """Waits until the tasks have run for `count` further ticks, and returns the last of those."""
        last = int(time.time()) + count
        poll(f"{count} ticks", lambda: all(max(self.runs(queue), default=0) >= last for queue in queues))
        return last

    def _schedules(self):
        return self.node.get("/v1/schedules")["schedules"]

    def _worker(self, release, queue, cron):
        flags = ("--queue", queue, "--processes", "1")
        env = {"SUITE_RELEASE": release, "SUITE_EDITION": self.edition, "SUITE_CRON": cron}
        return self.project.worker(self.sdk, "shop", self.url, *flags, module="digests", env=env)


def names(release):
    return {f"shop-{queue}-{release}" for queue in QUEUES}


@pytest.fixture(params=SDKS)
def shop(request, stack, tmp_path, taskd, npm_package):
    node = single_node(taskd, tmp_path, {"coordination.session_timeout": "20s"})
    stack.enter_context(contextlib.closing(node))
    project = Project(stack, tmp_path)
    (project.directory / "marks").touch()
    return Shop(request.param, node, project)


def test_each_task_runs_once_per_tick_unless_both_versions_are_connected(shop):
    old = shop.start("weekly")
    # A new leader pauses nothing until all workers have had the time to reach it.
    shop.run_ticks(6)

    # A rolling deployment. The old worker of the other queue still declares both schedules.
    both_from = time.time()
    new = shop.start("digest")
    shop.stop(old[:1])
    shop.run_ticks(2)
    assert shop.active() == names("weekly") | names("digest")
    shop.stop(old[1:])
    both_until = time.time()
    shop.run_ticks(2)
    assert shop.active() == names("digest")
    reason = "paused because the app shop no longer declares it"
    assert f"schedule shop-mail-weekly is {reason}" in shop.node.cli("cluster", "status")
    assert f"shop-mail-weekly: {reason}" in shop.node.cli("schedule", "list")
    assert reason in shop.node.cli("schedule", "show", "shop-mail-weekly")

    # A rollback that stops all workers first, and starts those of one queue late.
    shop.stop(new)
    assert shop.active() == names("digest")
    shop.start("weekly", QUEUES[:1])
    shop.run_ticks(2, QUEUES[:1])
    shop.start("weekly", QUEUES[1:])
    last = shop.run_ticks(1)
    assert shop.active() == names("weekly")

    for queue in QUEUES:
        ticks = range(min(shop.runs(queue)), last + 1)
        poll(f"every tick of {queue}", lambda queue=queue, ticks=ticks: shop.runs(queue).keys() >= set(ticks))
        runs = shop.runs(queue)
        twice = [tick for tick in ticks if runs[tick] > 1]
        assert max(runs.values()) == 2
        assert [tick for tick in twice if not both_from <= tick <= both_until] == []


def test_a_reload_that_renames_a_schedule_repeats_no_tick(shop, stack):
    proxy = stack.enter_context(contextlib.closing(Proxy(shop.node.port)))
    shop.url = proxy.url
    (worker,) = shop.start("weekly", QUEUES[:1])
    shop.run_ticks(6, QUEUES[:1])

    # The requests with the new declaration are slower than those that apply the schedules.
    proxy.delay = lambda data: 2.0 * (b"entry_point" in data and b"shop-mail-weekly-2" in data)
    for source in shop.project.directory.glob("digests.*"):
        text = source.read_text().replace("RELEASE']}", "RELEASE']}-2").replace("RELEASE}", "RELEASE}-2")
        source.write_text(text)
    worker.process.signal(signal.SIGHUP)
    poll("the rename", lambda: shop.active() == names("weekly-2"))
    proxy.delay = lambda _: 0
    last = shop.run_ticks(2, QUEUES[:1])

    ticks = range(min(shop.runs("mail")), last + 1)
    poll("every tick", lambda: shop.runs("mail").keys() >= set(ticks))
    assert set(shop.runs("mail").values()) == {1}


def test_the_remaining_workers_restore_their_schedules_after_a_canary(shop):
    shop.start("weekly", QUEUES[:1])
    canary = shop.start("weekly", QUEUES[:1], cron="0 8 * * *")
    poll("the canary's expression", lambda: shop.expressions() == {"0 8 * * *"})
    shop.stop(canary)
    poll("the original expression", lambda: shop.expressions() == {EVERY_SECOND})


def test_a_rollback_to_an_older_sdk_resumes_its_schedules_and_reports_the_newer_ones(shop, stack, tmp_path):
    sdks = unpack(ROOT / "tests/released/6/sdks.tar.gz", tmp_path / "sdks")
    released = Shop(shop.sdk, shop.node, Project(stack, tmp_path / "released", sdks), edition="0.6")
    shop.stop(shop.start("weekly", QUEUES[:1]))
    renamed = shop.start("digest", QUEUES[:1])
    poll("the pause", lambda: shop.active() == names("digest"))
    shop.stop(renamed)

    released.start("weekly", QUEUES[:1])
    assert shop.active() == names("weekly") | names("digest")
    assert shop.undeclared() == names("digest")
    note = "schedule shop-mail-digest is still active"
    poll("the note", lambda: note in shop.node.cli("cluster", "status", check=False))
