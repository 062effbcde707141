"""Snoozing, failure callbacks, stored logs, invalid schedules, queues and headers."""

import itertools
import signal

from harness.processes import poll
from harness.sdks import RUST

from .site import Site, failure, worker_case

# The arguments and options of `doomed` tasks, each with the expected state and message.
Failures = list[tuple[list[str], dict[str, object], str, str]]


@worker_case
def snooze_uses_no_retry_and_keeps_the_backoff(site: Site) -> None:
    site.worker()
    # If the 18 snoozes doubled the backoff, the retry would wait for five minutes.
    task = site.own.submit("snooze", 18, "100ms", retries=1, retry_backoff="100ms")
    assert site.returned(task) == [0, 20]
    starts = [execution.start_ns for execution in site.project.records.executions(task)]
    assert all(later - earlier >= 99e6 for earlier, later in itertools.pairwise(starts[:19]))


@worker_case
def failure_callback_runs_after_an_error_a_crash_or_a_timeout(site: Site) -> None:
    cancelled = site.own.submit("doomed", "raise", "")
    site.own.cancel(cancelled)
    site.worker()
    succeeded = site.own.submit("doomed", "return", "")
    site.own.result(succeeded)
    client = site.own_through(site.clients[site.other_sdk])
    # The node stores payloads above 4 KiB separately from their tasks.
    large = "ä" * 5000
    crashes: Failures = [
        (["crash", large], {}, "dead", "SIGKILL"),
        (["crash", "small"], {"on_lost": "fail"}, "lost", "SIGKILL"),
    ]
    if site.runtime == RUST:
        # A panic is the only crash that the worker survives.
        crashes = [(["panic", large], {}, "failed", "panicked: no stock")]
    failures: Failures = [
        (["raise", "small"], {}, "failed", "no stock"),
        (["raise", large], {"retries": 2}, "dead", "no stock"),
        *crashes,
        (["hang", "small"], {"timeout": "1s"}, "timed_out", ""),
    ]
    calls = {cancelled: 0, succeeded: 0}
    for args, options, state, message in failures:
        task = client.submit("doomed", *args, retry_backoff="10ms", **options)
        assert failure(client, task).state == state
        reported = site.reported_failure(task)
        assert (reported["state"], reported["args"]) == (state, args)
        assert message in reported["message"]
        assert reported["headers"]["sdk"] == site.other_sdk
        calls[task] = 1
        # The next crash must not interrupt the callback, which would then run again.
        poll("the callback to finish", lambda: callbacks(site) == ["succeeded"] * sum(calls.values()))
    assert {task: len(site.reported_failures(task)) for task in calls} == calls


def callbacks(site: Site) -> list[str]:
    return [view["state"] for view in site.node.get(f"/v1/tasks?kind={site.app}.doomed.on_failure")["tasks"]]


@worker_case
def failed_attempt_stores_the_tail_of_its_log(site: Site) -> None:
    site.worker(SUITE_CAPTURE_LOGS="1")
    tasks = {
        "raise": site.own.submit("chatter", "raise", 500),
        "crash": site.own.submit("chatter", "crash", 500, on_lost="fail"),
        "hang": site.time_out("chatter", "hang", 500),
    }
    for how, task in tasks.items():
        failure(site.own, task)
        log = site.node.cli("task", "logs", task)
        assert f"{how} line 499 ä" in log
        assert f"{how} line 0 " not in log
        assert [other for other in tasks if f"{other} line " in log] == [how]


@worker_case
def invalid_schedule_appears_in_the_cluster_status(site: Site) -> None:
    def is_reported() -> bool:
        status = site.node.cli("cluster", "status", check=False)
        return f"{site.app}-billing" in status and "America/NewYork" in status

    worker = site.worker(SUITE_TIME_ZONE="America/NewYork")
    poll("the report", is_reported)
    assert site.own.run("add", 1, 2) == 3
    poll("the valid schedule", lambda: f"{site.app}-cleanup" in site.node.cli("schedule", "list"))
    worker.process.signal(signal.SIGTERM)
    assert worker.process.wait() == 0
    poll("the report to disappear", lambda: not is_reported())


@worker_case
def worker_takes_only_the_selected_queues(site: Site) -> None:
    waiting = site.own.submit("add", 1, 2)
    site.worker("--queue", "mail,reports")
    assert [site.own.run("mail"), site.own.run("reports")] == [f"{site.app}.mail", f"{site.app}.reports"]
    status = site.own.status(waiting)
    assert (status["state"], status["attempts"]) == ("queued", 0)
    site.worker("--queue", "default", "--queue", "mail")
    assert site.own.result(waiting) == 3

    mistyped = site.project.worker(site.runtime, site.app, site.node.url, "--queue", "mial").process
    assert mistyped.wait() != 0
    assert "mial" in mistyped.output()
