"""Leases, kills, cancellations, timeouts, shutdowns and lost responses."""

import contextlib
import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor

from harness.processes import is_running, poll
from harness.records import Submission, violations
from harness.sdks import (
    PROCESS_POOL,
    RUST,
    ClientError,
)

from .site import FOREVER_MS, LIMITS, Site, case, failure, worker_case

# A worker survives a delay of about half of its lease.
LEASE_S = 10
# The exit code of a Rust worker whose handler still blocks a thread at the end of its lease.
EXIT_HUNG = 70


def wait_for_exit(pid: int) -> None:
    poll(f"process {pid} to exit", lambda: not is_running(pid))


def wait_for_report(site: Site, task: str, state: str) -> None:
    """Waits for the last report of a worker that has exited, but not for the expiry of its lease."""
    poll(f"the state {state}", lambda: site.own.status(task)["state"] == state, LEASE_S / 2)


def assert_neighbor_survives(site: Site, task: str) -> None:
    """Checks an endless `work` task after another task's handler was killed."""
    if site.runtime in (PROCESS_POOL, RUST):
        now_ns = time.monotonic_ns()
        poll("the neighbor to keep running", lambda: site.project.started(task).last_ns > now_ns)
        site.assert_no_overlap(task, 1)
    else:
        assert site.returned(task) == [1, 2]
        site.assert_no_overlap(task, 2)


@worker_case
def partition_kills_handlers_within_the_lease(site: Site) -> None:
    proxies = [site.proxy(), site.proxy()]
    behind = {proxy: site.worker(via=proxy) for proxy in proxies}
    workers = {worker.name: proxy for proxy, worker in behind.items()}
    task = site.own.submit("block", 1, FOREVER_MS)
    first = site.project.started(task)
    isolated = workers.pop(first.worker)
    isolated.partition(FOREVER_MS / 1000)
    lease_end_ns = time.monotonic_ns() + LEASE_S * 10**9
    assert site.project.started(task, 2).worker in workers
    assert not is_running(first.pid)
    assert site.returned(task) == [1, 2]
    site.assert_no_overlap(task, 2)
    assert first.last_ns < lease_end_ns

    # `requeue-now` permits an overlap. This proves that the records would have shown one.
    (other,) = workers.values()
    task = site.own.submit("block", 2, FOREVER_MS, on_lost="requeue-now")
    site.project.started(task)
    isolated.heal()
    if site.runtime == RUST:
        assert behind[isolated].process.wait() == EXIT_HUNG
        behind[isolated] = site.worker(via=isolated)
    else:
        poll("the reconnection", lambda: site.ready_workers() == 2)
    other.partition(FOREVER_MS / 1000)
    results = {task: site.own.result(task)}
    assert site.project.started(task, 2).worker == behind[isolated].name
    found = violations([Submission(task, 2)], results, site.project.records.executions(task))
    assert [violation.partition(":")[0] for violation in found] == ["task overlap"]


@worker_case
def killed_supervisor_takes_its_handlers_along(site: Site) -> None:
    worker = site.worker_with_two_processes()
    frozen, task = site.own.submit("freeze", on_lost="fail"), site.own.submit("work", 1, FOREVER_MS)
    pids = [site.project.started(started).pid for started in (frozen, task)]
    worker.process.signal(signal.SIGKILL)
    try:
        # The expiry of the lease must not be what stops them.
        poll("the handlers' death", lambda: not any(map(is_running, pids)), LEASE_S / 2)
    except TimeoutError:
        for pid in filter(is_running, pids):
            os.kill(pid, signal.SIGKILL)
        raise
    site.worker()
    assert site.returned(task) == [1, 2]
    site.assert_no_overlap(task, 2)
    assert failure(site.own, frozen).state == "lost"


@case
def failure_callback_runs_after_the_worker_dies(site: Site) -> None:
    worker = site.worker()
    if site.runtime == RUST:
        # Without a supervisor, each crash would take a whole lease.
        args, state = ["hang", "x" * 5000], "lost"
        task = site.own.submit("doomed", *args, on_lost="fail")
        site.project.started(task)
    else:
        # Three crashes use up the retries for lost attempts.
        args, state = ["crash-then-hang", "x" * 5000], "dead"
        task = site.own.submit("doomed", *args, retry_backoff="10ms")
        site.project.started(task, 4)
    worker.process.close()
    site.worker()
    assert failure(site.own, task).state == state
    reported = site.reported_failure(task)
    assert (reported["state"], reported["args"]) == (state, args)


@worker_case
def blocked_event_loop_keeps_the_lease(site: Site) -> None:
    site.worker()
    assert site.returned(site.own.submit("block", 1, (LEASE_S + 1) * 1000)) == [1, 1]


@worker_case
def sigterm_finishes_or_releases_without_using_a_retry(site: Site) -> None:
    patient = site.worker("--shutdown-timeout", "10m")
    short = site.own.submit("bystander")
    site.project.started(short)
    patient.process.signal(signal.SIGTERM)
    patient.wait_until(site.node, "draining")
    stubborn = site.own.submit(site.stubborn, 1, FOREVER_MS)
    (site.project.directory / f"finish-{short}").touch()
    assert patient.process.wait() == 0
    assert site.returned(short) == [0, 1]
    assert site.project.records.executions(stubborn) == []

    hasty = site.worker("--shutdown-timeout", "100ms")
    site.project.started(stubborn)
    hasty.process.signal(signal.SIGTERM)
    assert hasty.process.wait() == 0
    wait_for_report(site, stubborn, "queued")
    site.worker()
    assert site.returned(stubborn) == [1, 2]
    site.assert_no_overlap(stubborn, 2)


@worker_case
def released_task_keeps_its_retries(site: Site) -> None:
    old = site.worker("--shutdown-timeout", "100ms", "--kill-grace", "30s")
    task = site.own.submit("work", 1, FOREVER_MS, 2, retries=1, retry_backoff="10ms")
    site.project.started(task)
    old.process.signal(signal.SIGTERM)
    assert old.process.wait() == 0
    assert site.project.records.executions(task)[0].last_event == "stop"
    site.worker()
    # The second attempt fails, which needs the only retry.
    assert site.returned(task) == [1, 3]


@worker_case
def cooperative_cancel_and_timeouts(site: Site) -> None:
    site.worker("--kill-grace", "10m", "--concurrency", "6")
    handlers = ("work", "sleep")
    stopped = [site.own.submit(handler, 1, FOREVER_MS, retries=3) for handler in handlers]
    with ThreadPoolExecutor() as pool:
        timeouts = [
            pool.submit(site.time_out, handler, 1, FOREVER_MS, option=option)
            for handler in handlers
            for option in ("timeout", "progress_timeout")
        ]
    for task in stopped:
        site.project.started(task)
        site.own.cancel(task)
        assert failure(site.own, task).state == "cancelled"
    for task in stopped + [timeout.result() for timeout in timeouts]:
        (execution,) = site.project.records.executions(task)
        assert execution.last_event == "stop"
        if site.runtime == PROCESS_POOL:
            # An interruption can leave the process in any state.
            wait_for_exit(execution.pid)
        else:
            assert is_running(execution.pid)

    # The task's grace period replaces the worker's.
    assert failure(site.own, site.own.submit("freeze", timeout="300ms", stop_grace=0)).state == "timed_out"


@worker_case
def timeout_kills_a_handler_that_does_not_cooperate(site: Site) -> None:
    site.worker()
    for limit in LIMITS:
        task = site.own.submit("spin", 1, FOREVER_MS, timeout=limit, retries=1, retry_backoff="10ms")
        # The retry has the same timeout.
        with contextlib.suppress(ClientError):
            site.own.result(task)
            break
    assert site.is_killed(site.project.started(task))
    assert site.returned(task) == [1, 2]
    site.assert_no_overlap(task, 2)
    assert failure(site.own, site.own.submit("freeze", timeout="300ms")).state == "timed_out"


@worker_case
def cancel_kills_a_handler_that_does_not_cooperate(site: Site) -> None:
    site.worker()
    neighbor = site.own.submit("work", 1, FOREVER_MS)
    site.project.started(neighbor)
    task = site.own.submit("freeze", retries=3)
    execution = site.project.started(task)
    site.own.cancel(task)
    assert failure(site.own, task).state == "cancelled"
    assert site.is_killed(execution)
    assert_neighbor_survives(site, neighbor)


@worker_case
def crashed_process_is_reported_and_replaced(site: Site) -> None:
    worker = site.worker()
    neighbor = site.own.submit("work", 1, FOREVER_MS)
    site.project.started(neighbor)
    task = site.own.submit("crash", retry_backoff="10ms")
    assert site.returned(task) == [0, 2]
    assert_neighbor_survives(site, neighbor)
    first, second = site.project.records.executions(task)
    assert first.worker == second.worker == worker.name
    assert first.pid != second.pid
    assert "SIGKILL" in site.node.attempts(task)[0]["end"]["lost"]["reason"]
    assert failure(site.own, site.own.submit("crash", on_lost="fail")).state == "lost"


@worker_case
def progress_and_checkpoints_span_attempts(site: Site) -> None:
    site.worker()
    task = site.own.submit("resume", retries=2, retry_backoff="10ms")
    attempt = site.project.started(task).attempt
    expected = {"state": "running", "attempts": attempt, "percent": 40, "message": "row 1 of ä"}
    poll("the progress", lambda: site.own.status(task) == expected)
    os.kill(site.project.started(task).pid, signal.SIGKILL)
    if site.runtime == RUST:
        site.worker()
    assert site.own.result(task) == {"rows": [1, 2]}


@worker_case
def dropped_responses_run_no_handler_twice(site: Site) -> None:
    # A submission, an assignment, an acknowledgment and a result, twice each.
    pending = [b'"existing":', b'"starts":[{', b'"acknowledged":[{', b'"result":'] * 2
    if site.runtime == RUST:
        # The worker's responses: keys in MessagePack, each with an array of one element.
        pending = [b"\xa6starts\x91", b"\xacacknowledged\x91"] * 2

    def drop(body: bytes) -> bool:
        found = next((pattern for pattern in pending if pattern in body), None)
        if found:
            pending.remove(found)
        return found is not None

    proxy = site.proxy(drop)
    worker = site.worker(via=proxy)
    client = site.own if site.runtime == RUST else site.own_through(site.project.client(site.sdk, proxy.url))
    task = client.submit("work", 1, 0)
    assert client.result(task) == site.own.result(task)
    assert site.returned(task) == [1, 1]
    poll("every kind of response to be dropped", lambda: not pending)
    assert client.run("add", 1, 2) == 3
    executions = [each for each in site.project.records.executions() if each.worker == worker.name]
    assert [execution.task for execution in executions] == [task]


@case
def result_above_a_proxy_limit_fails_permanently(site: Site) -> None:
    proxy = site.proxy()
    proxy.body_bytes_max = 8192
    site.worker(via=proxy)
    oversized = site.own.submit("repeat", "x", 10_000, retries=3)
    fitting = site.own.submit_many("repeat", [("x", 5000)] * 3)
    error = failure(site.own, oversized)
    assert (error.state, len(site.node.attempts(oversized))) == ("failed", 1)
    assert "status 413" in error.message
    assert site.own.results(fitting) == ["x" * 5000] * 3


@worker_case
def stop_grace_delays_the_kill_until_a_shutdown(site: Site) -> None:
    worker = site.worker("--shutdown-timeout", "100ms")
    task = site.own.submit(site.stubborn, 1, FOREVER_MS, stop_grace="10m", jitter="1ms", warn_after="1h")
    site.project.started(task)
    site.own.cancel(task)
    # This is long after the worker's own grace period.
    later_ns = time.monotonic_ns() + 1_500_000_000
    poll("the handler to keep running", lambda: site.project.started(task).last_ns > later_ns)
    worker.process.signal(signal.SIGTERM)
    assert worker.process.wait() == 0
    wait_for_report(site, task, "cancelled")
