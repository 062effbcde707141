"""A task that crashes, hangs, leaks or raises outside its handler hurts only itself."""

from collections import Counter

from harness.processes import DEADLINE_S, is_running, poll
from harness.records import Submission, violations
from harness.sdks import PROCESS_POOL

from .site import FOREVER_MS, Site, failure, worker_case

MEMORY_MIB_MAX = 160
FAST_RETRY = {"retry_backoff": "10ms"}
# The first call, and the three retries that every task has for lost attempts.
CRASHES_MAX = 4


def finish(site: Site, bystander: str) -> int:
    """Lets a task return, and returns the number of calls of its handler."""
    (site.project.directory / f"finish-{bystander}").touch()
    return site.returned(bystander)[1]


@worker_case
def thousand_healthy_tasks_succeed_among_bad_ones(site: Site) -> None:
    # An exception outside a handler terminates Node.js, but not Python.
    stray = "dead" if site.sdk == "typescript" else "succeeded"
    hazards: list[tuple[str, list[int], str]] = [
        ("die", [], "dead"),
        ("hang", [], "timed_out"),
        ("raise_in_timer", [50, 0], "succeeded"),
        ("leak", [MEMORY_MIB_MAX], "succeeded"),
        ("raise_unawaited", [0, 100], stray),
        ("freeze", [], "timed_out"),
        ("die", [], "dead"),
        ("raise_unawaited", [50, 0], "succeeded"),
        ("raise_in_timer", [0, 100], stray),
        ("leak", [MEMORY_MIB_MAX], "succeeded"),
    ]
    site.worker("--concurrency", "8", "--max-memory-per-process", f"{MEMORY_MIB_MAX}MiB")
    healthy: list[str] = []
    bad = {}
    for handler, args, state in hazards:
        # The healthy tasks have no retries.
        healthy += site.own.submit_many("work", [(len(healthy) + index, 20) for index in range(50)])
        # Kinds take turns, so a bad task that was queued earlier would run before the healthy ones.
        site.project.started(healthy[-50])
        timeout = "1s" if state == "timed_out" else None
        bad[site.own.submit(handler, *args, timeout=timeout, **FAST_RETRY)] = (handler, state)
        healthy += site.own.submit_many("sleep", [(len(healthy) + index, 20) for index in range(50)])

    results = dict(zip(healthy, site.own.results(healthy, 3 * DEADLINE_S), strict=True))
    assert len(results) == 1000
    for task, (handler, state) in bad.items():
        if state == "succeeded":
            site.own.result(task)
        else:
            assert failure(site.own, task).state == state, handler
    executions = [each for each in site.project.records.executions() if each.task in results]
    assert violations([Submission(task, n) for n, task in enumerate(healthy)], results, executions) == []
    # In a shared process, no task is interrupted twice. On a busy machine, the healthy tasks can all finish
    # between the hazards, so `task_is_killed_for_a_neighbor_at_most_once` forces an interruption.
    calls = Counter(execution.task for execution in executions)
    assert max(calls.values()) <= (1 if site.runtime == PROCESS_POOL else 2)


@worker_case
def only_the_crashing_task_uses_up_retries(site: Site) -> None:
    site.worker()
    neighbor = site.own.submit("work", 1, FOREVER_MS, 2, retries=1, **FAST_RETRY)
    bystander = site.own.submit("bystander")
    site.project.started(neighbor)
    site.project.started(bystander)
    task = site.own.submit("die", **FAST_RETRY)
    assert failure(site.own, task).state == "dead"
    shared_crashes = 0 if site.runtime == PROCESS_POOL else 1
    site.assert_no_overlap(task, CRASHES_MAX + shared_crashes)
    assert finish(site, bystander) == 1 + shared_crashes
    if shared_crashes:
        # The second call fails, which needs the only retry.
        assert site.returned(neighbor) == [1, 3]


@worker_case
def task_is_killed_for_a_neighbor_at_most_once(site: Site) -> None:
    site.worker()
    task, calls = site.own.submit("bystander"), 1 if site.runtime == PROCESS_POOL else 2
    for call in (1, calls):
        site.project.started(task, call)
        site.time_out("freeze")
    assert finish(site, task) == calls


@worker_case
def unrepeatable_task_never_shares_a_process(site: Site) -> None:
    site.worker("--concurrency", "4")
    tasks, pids = [], set()
    for on_lost in ("requeue", "fail", "fail"):
        tasks.append(site.own.submit("bystander", on_lost=on_lost))
        pids.add(site.project.started(tasks[-1]).pid)
    assert len(pids) == 3
    assert site.returned(site.own.submit("crash", **FAST_RETRY)) == [0, 2]
    assert [finish(site, task) for task in tasks[1:]] == [1, 1]


@worker_case
def unrepeatable_task_gets_an_unused_process(site: Site) -> None:
    site.worker("--concurrency", "1")
    tasks = []
    for on_lost in ("requeue", "fail", "fail"):
        tasks.append(site.own.submit("leak", 0, on_lost=on_lost))
        site.own.result(tasks[-1])
    assert len({site.project.started(task).pid for task in tasks}) == 3


@worker_case
def failed_attempt_takes_its_subprocess_along(site: Site) -> None:
    site.worker()
    error = failure(site.own, site.own.submit("abandon_subprocess", lock=site.app))
    # SIGKILL is delivered asynchronously.
    poll("the subprocess to exit", lambda: not is_running(int(error.message)))


@worker_case
def processes_are_recycled_by_task_count_and_memory(site: Site) -> None:
    limits = ("--max-tasks-per-process", "3", "--max-memory-per-process", f"{MEMORY_MIB_MAX}MiB")
    site.worker("--concurrency", "1", *limits)
    tasks = site.own.submit_many("leak", [(0,)] * 3)
    site.own.results(tasks)
    tasks.append(site.own.submit("leak", MEMORY_MIB_MAX))
    site.own.result(tasks[-1])
    pids = Counter(each.pid for task in tasks for each in site.project.records.executions(task))
    assert list(pids.values()) == [3, 1]
    poll("both processes to exit", lambda: not any(map(is_running, pids)))
    assert site.own.run("add", 1, 2) == 3
