"""Panics and blocked threads in the Rust worker, which cannot kill a handler."""

import signal
import time

from harness.processes import poll
from harness.records import Submission, overlaps, violations

from .site import FOREVER_MS, Site, failure, rust_case


@rust_case
def healthy_tasks_succeed_among_panics_and_blocked_threads(site: Site) -> None:
    site.worker("--concurrency", "12")
    healthy: list[str] = []
    bad = {}
    for _ in range(4):
        site.project.started(site.own.submit("bystander"))
        healthy += site.own.submit_many("sleep", [(len(healthy) + index, 20) for index in range(25)])
        bad[site.own.submit("doomed", "panic", "", retries=1, retry_backoff="10ms")] = "dead"
        bad[site.own.submit("freeze", timeout="300ms")] = "timed_out"
    results = dict(zip(healthy, site.own.results(healthy), strict=True))
    assert {task: failure(site.own, task).state for task in bad} == bad
    executions = [each for each in site.project.records.executions() if each.task in results]
    assert violations([Submission(task, n) for n, task in enumerate(healthy)], results, executions) == []
    assert len(executions) == len(healthy)


def is_reported(site: Site, task: str) -> bool:
    # Each query starts a process, and the report takes five seconds.
    time.sleep(1)
    return task in site.node.cli("cluster", "status", check=False)


def assert_attempt_lasts_until_the_return(site: Site, task: str, state: str) -> None:
    """Checks a `bystander` task that has to stop, and holds the lock of its case."""
    successor = site.own.submit("work", 1, 0, lock=site.name)
    site.worker()
    poll("the worker to report the thread", lambda: is_reported(site, task))
    assert site.own.status(task)["state"] != state
    assert site.project.records.executions(successor) == []
    (site.project.directory / f"finish-{task}").touch()
    assert failure(site.own, task).state == state
    assert site.returned(successor) == [1, 1]
    assert site.project.started(task).last_event == "end"
    assert overlaps(map(site.project.started, (task, successor))) == []


@rust_case
def blocked_handler_keeps_its_lock_after_a_cancellation(site: Site) -> None:
    site.worker()
    task = site.own.submit("bystander", lock=site.name)
    site.project.started(task)
    site.own.cancel(task)
    assert_attempt_lasts_until_the_return(site, task, "cancelled")


@rust_case
def blocked_handler_keeps_its_lock_after_a_timeout(site: Site) -> None:
    site.worker()
    task = site.own.submit("bystander", lock=site.name, timeout="4s")
    site.project.started(task)
    assert_attempt_lasts_until_the_return(site, task, "timed_out")


@rust_case
def shutdown_abandons_a_blocked_handler(site: Site) -> None:
    worker = site.worker("--shutdown-timeout", "100ms")
    task = site.own.submit("block", 1, FOREVER_MS)
    site.project.started(task)
    site.worker()
    worker.process.signal(signal.SIGTERM)
    assert worker.process.wait() == 1
    assert "1 blocking a thread" in worker.process.output()
    assert site.returned(task) == [1, 2]
    site.assert_no_overlap(task, 2)
