"""Isolation, interruption and replacement of handler processes, in both pools."""

import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import hazards
import pytest
from processes import Worker, environment, until
from sites import Site, both_pools, failure, stat, wait_for_exit
from taskd_worker import Handle, Task

LOADS_ONCE = "import fcntl\nfcntl.lockf(file := open('lock', 'w'), fcntl.LOCK_EX {})\nfrom hazards import app"

IMPATIENT_WORKER = """
import runpy
from taskd_worker._worker import placement, pool

placement._STARTING_SECONDS, pool._SLOW_START_SECONDS = 1, 0
runpy.run_module("taskd_worker", run_name="__main__")
"""


@contextmanager
def signaled(pid: int, number: int) -> Iterator[None]:
    os.kill(pid, number)
    try:
        yield
    finally:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGCONT)


def time_out(task: Task[[str], Any], how: str, function: str, is_killed: bool) -> Handle[Any]:
    """Lets a task time out in `function`. Repeats it with longer limits if it was too slow to get there."""
    for seconds in (1, 4, 16):
        handle = task.using(timeout=seconds, stop_grace=seconds if is_killed else None).submit(how)
        error = failure(handle)
        assert error.state == "timed_out"
        if f"in {function}" in (error.traceback or ""):
            return handle
    pytest.fail(f"{function} is not in the traceback: {error}")


def test_the_process_pool_raises_in_the_handler_and_spares_other_tasks(site: Site) -> None:
    with site.worker("process", 6, "--kill-grace", "60s"):
        assert hazards.use_main_thread.submit().result(60)
        assert hazards.use_loop.submit().result(60)
        healthy = hazards.hold.submit("go")
        for task, how, function, cleanup in [
            (hazards.hang, "sleep", "stuck", ["Interrupted"]),
            (hazards.hang, "reporting", "stuck", ["Interrupted"]),
            (hazards.ahang, "sleep", "stuck", ["Interrupted"]),
            (hazards.ahang, "await", "ahang", ["CancelledError"]),
            (hazards.hang, "native", "stuck", []),
        ]:
            assert site.notes(time_out(task, how, function, is_killed=not cleanup).id) == cleanup
        assert "SIGSEGV" in failure(hazards.crash.submit()).message
        site.open("go")
        assert [str(healthy.result(60))] == site.notes(healthy.id)


@pytest.mark.parametrize("fault", ["crash", "hang"])
def test_a_task_is_exposed_to_its_neighbors_only_once(site: Site, fault: str) -> None:
    with site.worker("thread", 4):
        healthy, once = hazards.hold.submit("go"), hazards.hold.using(on_lost="fail").submit("go")
        assert site.started(healthy) != site.started(once)
        if fault == "crash":
            assert "SIGSEGV" in failure(hazards.crash.submit()).message
        else:
            time_out(hazards.hang, "sleep", "stuck", is_killed=True)
        assert len({site.started(healthy, 2), site.started(once), hazards.pid.submit().result(60)}) == 3
        site.open("go")
        hazards.app.results([healthy, once], 60)
        assert (len(site.notes(healthy.id)), len(site.notes(once.id))) == (2, 1)


def test_an_app_that_loads_only_once_still_runs_isolated_tasks(site: Site) -> None:
    (site.directory / "single.py").write_text(LOADS_ONCE.format("| fcntl.LOCK_NB"))
    with site.worker("thread", 4, module="single") as worker:
        first = hazards.hold.submit("go")
        site.started(first)
        once = hazards.hold.using(on_lost="fail").submit_many([("go",)] * 2)
        until(lambda: "BlockingIOError" in worker.log(), "the error")
        assert not site.notes(once[0].id)
        site.open("go")
        assert len(set(hazards.app.results([first, *once], 90))) == 1


def test_a_second_process_that_hangs_delays_only_isolated_tasks(site: Site) -> None:
    (site.directory / "single.py").write_text(LOADS_ONCE.format(""))
    command = [sys.executable, "-c", IMPATIENT_WORKER, "run", "single:app"]
    with Worker(site.directory, command, environment(TASKD_URL=site.dev.url)):
        long = hazards.hold.submit("go")
        pid = site.started(long)
        once = hazards.hold.using(on_lost="fail").submit("go")
        until(lambda: once.status().attempts > 1, "a declined assignment")
        assert hazards.pid.submit().result(60) == pid
        site.open("go")
        assert hazards.app.results([long, once], 60) == [pid, pid]


@both_pools
def test_broken_code_does_not_cost_a_healthy_process(site: Site, pool: str) -> None:
    source = site.directory / "deployed.py"
    source.write_text("")
    (site.directory / "lazy.py").write_text(
        "from hazards import app\napp.on_startup(lambda: __import__('deployed'))"
    )
    with site.worker(pool, 1, module="lazy") as worker:
        pid = hazards.pid.submit().result(60)
        source.write_text("import a_missing_module_name")
        assert hazards.pid.using(on_lost="fail").submit().result(60) == pid
        assert hazards.pid.submit().result(60) == pid
        until(lambda: "a_missing_module_name" in worker.log(), "the error")
        assert hazards.pid.using(disconnect_tolerance="1h").submit().result(60) == pid
        assert "runs without its disconnect tolerance" in worker.log()


@both_pools
def test_a_success_leaves_its_background_work_running(site: Site, pool: str) -> None:
    with site.worker(pool, 1):
        pids = {hazards.leave.submit(what).result(60) for what in ("", "thread", "timer", "coroutine", "")}
    assert len(pids) == 1


@both_pools
def test_an_attempt_keeps_its_lock_for_a_plain_thread(site: Site, pool: str) -> None:
    with site.worker(pool, 2):
        first = hazards.delegate.using(lock="thread", stop_grace="60s").submit("go")
        site.started(first)
        second = hazards.pid.using(lock="thread").submit()
        hazards.pid.submit().result(60)
        assert (first.status().state, second.status().state) == ("running", "queued")
        site.open("go")
        hazards.app.results([first, second], 60)


@both_pools
def test_logs_are_bounded_and_survive_a_crash(site: Site, pool: str) -> None:
    with site.worker(pool, 1):
        failed, crashed = hazards.fail.submit(200), hazards.crash.using(on_lost="fail").submit()
        assert (failure(failed).type, failure(crashed).state) == ("KeyboardInterrupt", "lost")
    assert [f"line {number}\n" in site.logs(failed) for number in (0, 199)] == [False, True]
    assert [text in site.logs(crashed) for text in ("about to crash", "line 199")] == [True, False]


@pytest.mark.parametrize(("pool", "concurrency"), [("thread", 4), ("process", 1)])
def test_recycling_runs_the_shutdown_hooks(site: Site, pool: str, concurrency: int) -> None:
    with site.worker(pool, concurrency, "--max-tasks-per-process=3", "--max-memory-per-process=100MiB"):
        pids = [hazards.pid.submit(leak).result(60) for leak in (0, 0, 0, 100, 0)]
    assert [pids.index(pid) for pid in pids] == [0, 0, 0, 3, 4]
    assert [site.notes(f"shutdown-{pid}") for pid in set(pids)] == [["first", "True"]] * 3


@both_pools
def test_sighup_reloads_without_losing_work(site: Site, pool: str) -> None:
    source = site.directory / "release.py"
    source.write_text("from hazards import app")
    with site.worker(pool, 2, module="release") as worker:
        running = hazards.hold.submit("go")
        old = site.started(running)
        source.write_text("import a_missing_module_name")
        worker.process.send_signal(signal.SIGHUP)
        until(lambda: "a_missing_module_name" in worker.log(), "the failed reload")
        assert hazards.pid.submit().result(60) > 0
        source.write_text("from hazards import app, pid\npid._function = lambda: -1")
        os.killpg(old, signal.SIGHUP)
        worker.process.send_signal(signal.SIGHUP)
        until(lambda: hazards.pid.submit().result(60) == -1, "the new code")
        site.open("go")
        assert running.result(60) == old
        wait_for_exit(old)


def test_a_worker_offers_only_its_queues(site: Site) -> None:
    other = hazards.pid.submit()
    with site.worker("process", 1, "--queue", "mail"):
        hazards.mail.submit().result(60)
        assert other.status().state == "queued"
    other.cancel()


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
def test_tasks_run_and_stop_without_the_fork_parent(site: Site, number: int) -> None:
    with site.worker("process", 2):
        healthy, cancelled = hazards.hold.submit("go"), hazards.hold.submit("never", spawn=True)
        pids = [site.started(healthy), site.started(cancelled)]
        with signaled(int(stat(pids[0])[1]), number):
            cancelled.cancel()
            assert failure(cancelled).state == "cancelled"
            wait_for_exit(pids[1], int(site.notes(f"{cancelled.id}-subprocess")[0]))
            assert hazards.pid.submit().result(60) not in pids
        site.open("go")
        assert healthy.result(60) == pids[0]


def test_tasks_die_with_the_supervisor_while_the_fork_parent_is_stopped(site: Site) -> None:
    worker = site.worker("process", 1).__enter__()
    try:
        handle = hazards.hold.using(on_lost="fail").submit("never", spawn=True)
        pid = site.started(handle)
        parent = int(stat(pid)[1])
        os.kill(parent, signal.SIGSTOP)
    finally:
        worker.process.kill()
        worker.process.wait()
    wait_for_exit(pid, parent, int(site.notes(f"{handle.id}-subprocess")[0]))


@both_pools
def test_a_handler_can_start_and_terminate_processes(site: Site, pool: str) -> None:
    with site.worker(pool, 1):
        assert hazards.use_multiprocessing.submit().result(90) == [-signal.SIGTERM] * 3 + [1]
