"""Work that is still running when its handler has finished."""

import os
import re
import signal
import sys
from contextlib import suppress
from typing import Any

import hazards
import leftovers
import pytest
from processes import Worker, environment, until
from sites import Site, both_pools, failure, stat, wait_for_exit
from taskd_worker import Handle

KINDS = ["library", "coroutine", "asyncio", "orphan", "session", "fork", "spawn"]

SHORT_LIMIT = """
from leftovers import app, executor

executor._BOUNDED_SECONDS = 0.1
"""

OLD_NODE = """
from taskd_worker._worker.executor import Executor

executor._LOOKUP_SECONDS = 60
accept = Executor._accept
new = {"isolate", "locked"}
Executor._accept = lambda self, start: accept(self, {name: start[name] for name in start.keys() - new})
"""


def subprocesses(site: Site, handle: Handle[Any]) -> list[int]:
    return [int(pid) for pid in site.notes(f"{handle.id}-subprocess")]


@both_pools
def test_a_service_holds_neither_its_attempt_nor_a_later_one(site: Site, pool: str) -> None:
    with site.worker(pool, 1, module="leftovers"):
        pid = leftovers.start_services.using(lock="service").submit().result(60)
        assert leftovers.leave_work.submit("job", "go").result(60) == pid
        assert (
            failure(leftovers.fail_cleanly.using(lock="service", stop_grace="60s").submit()).type
            == "KeyError"
        )
        assert failure(leftovers.abandon.using(retries=0).submit("library")).type == "KeyError"
        assert hazards.pid.submit().result(60) == pid
        site.open("go")


def test_a_timeout_that_crosses_a_success_stops_its_leftovers(site: Site) -> None:
    with site.worker("thread", 2, "--kill-grace", "30s", module="leftovers") as worker:
        handle = leftovers.miss_the_stop.using(timeout="1s").submit("go")
        site.started(handle)
        until(lambda: "because it exceeded its timeout" in worker.log(), "the timeout")
        site.open("go")
        assert failure(handle).state == "timed_out"
        assert stat(site.started(handle))[0] == "Z"


def test_the_worker_looks_up_a_lock_that_its_node_does_not_report(site: Site) -> None:
    (site.directory / "old_node.py").write_text(SHORT_LIMIT + OLD_NODE)
    with site.worker("process", 1, module="old_node"):
        pid = leftovers.leave_work.submit("job").result(60)
        assert leftovers.leave_work.using(lock="old").submit("thread").result(60) == pid
        assert stat(pid)[0] == "Z"
        assert stat(leftovers.leave_work.using(unique="old").submit("thread").result(60))[0] == "Z"


@both_pools
def test_a_locked_success_detaches_subprocesses_and_coroutines(site: Site, pool: str) -> None:
    started: list[int] = []
    try:
        with site.worker(pool, 1, module="leftovers"):
            pid = hazards.pid.submit().result(60)
            for what in ("coroutine", "timer", "orphan", "asyncio", "session"):
                handle = leftovers.leave_work.using(lock="detach").submit(what)
                assert handle.result(60) == pid, what
                started += subprocesses(site, handle)
            assert [stat(each)[0] != "Z" for each in (pid, *started)] == [True] * 4
    finally:
        for each in started:
            with suppress(ProcessLookupError):
                os.kill(each, signal.SIGKILL)


@both_pools
def test_a_locked_success_waits_for_its_thread_beyond_the_grace_period(site: Site, pool: str) -> None:
    with site.worker(pool, 1, module="leftovers"):
        handle = leftovers.leave_work.using(lock="thread", stop_grace="1ms").submit("thread", "finish")
        until(lambda: "waiting for the thread" in (handle.status().message or ""), "the message")
        site.open("finish")
        assert handle.result(60) == hazards.pid.submit().result(60)
        assert site.notes("finished") == ["1"]


@both_pools
def test_permanent_work_of_a_locked_success_ends_with_its_process(site: Site, pool: str) -> None:
    (site.directory / "short_limit.py").write_text(SHORT_LIMIT)
    with site.worker(pool, 1, "--kill-grace", "60s", module="short_limit") as worker:
        for what in ("thread", "library", "gather"):
            assert stat(leftovers.leave_work.using(lock="success").submit(what).result(60))[0] == "Z", what
    assert re.search(r"left the thread '.*<lambda>.* replacing its process; .*on_startup", worker.log())


def test_an_isolated_success_waits_for_its_thread_in_the_process_pool(site: Site) -> None:
    with site.worker("process", 1, module="leftovers"):
        handle = leftovers.leave_work.using(on_lost="fail").submit("thread", "finish")
        until(lambda: "waiting for the thread" in (handle.status().message or ""), "the message")
        site.open("finish")
        handle.result(60)
        assert site.notes("finished") == ["1"]


def test_an_isolated_task_replaces_a_process_without_detached_work(site: Site) -> None:
    with site.worker("process", 2, module="leftovers"):
        holders = hazards.hold.submit_many([("both",)] * 2)
        pids = {site.started(handle) for handle in holders}
        site.open("both")
        hazards.app.results(holders, timeout=60)
        pid = leftovers.leave_work.submit("thread").result(60)
        hazards.pid.using(on_lost="fail").submit().result(60)
        wait_for_exit(*pids - {pid})
        assert stat(pid)[0] != "Z"


def test_a_locked_success_waits_for_leftovers_without_harming_other_tasks(site: Site) -> None:
    (site.directory / "short_limit.py").write_text(SHORT_LIMIT)
    with site.worker("thread", 8, module="short_limit"):
        healthy = hazards.hold.submit("go")
        pid = site.started(healthy)
        handle = leftovers.leave_work.using(lock="neighbor").submit("thread", "finish")
        until(lambda: "is stopped" in (handle.status().message or ""), "the message")
        assert hazards.pid.submit().result(60) != pid
        assert handle.status().state == "running"
        site.open("finish")
        assert (handle.result(60), site.notes("finished")) == (pid, ["1"])
        site.open("go")
        assert healthy.result(60) == pid


@both_pools
@pytest.mark.parametrize(("what", "name"), [("job", "a job"), ("thread", "the thread")])
def test_an_endless_job_is_reported_and_can_be_cancelled(site: Site, pool: str, what: str, name: str) -> None:
    with site.worker(pool, 1, "--kill-grace", "100ms", module="leftovers") as worker:
        handle = leftovers.leave_work.using(lock="job").submit(what)
        until(lambda: f"waiting for {name}" in (handle.status().message or ""), "the message")
        until(lambda: f"is waiting for {name}" in worker.log(), "the warning")
        handle.cancel()
        assert failure(handle).state == "cancelled"
        assert stat(site.started(handle))[0] == "Z"


@both_pools
def test_a_subprocess_in_another_session_is_killed_only_with_its_attempt(site: Site, pool: str) -> None:
    worker = site.worker(pool, 1, "--kill-grace", "100ms", module="leftovers").__enter__()
    finished = leftovers.detach.submit(".")
    try:
        finished.result(60)
        for stop in (
            lambda handle: handle.cancel(),
            lambda handle: os.kill(site.started(handle), signal.SIGKILL),
            lambda _: worker.process.kill(),
        ):
            handle = leftovers.detach.using(on_lost="fail").submit("never")
            site.started(handle)
            stop(handle)
            wait_for_exit(*subprocesses(site, handle))
        assert stat(subprocesses(site, finished)[0])[0] != "Z"
    finally:
        worker.process.kill()
        worker.process.wait()
        with suppress(ProcessLookupError, IndexError):
            os.kill(subprocesses(site, finished)[0], signal.SIGKILL)


def test_a_retry_waits_for_leftovers_without_harming_other_tasks(site: Site) -> None:
    with site.worker("thread", 8, module="leftovers") as worker:
        healthy = hazards.hold.submit("go")
        pid = site.started(healthy)
        handle = leftovers.abandon.submit("library")
        until(lambda: "replacing its process" in worker.log(), "the replacement")
        assert hazards.pid.submit().result(60) != pid
        assert (handle.status().state, site.notes(handle.id)) == ("running", [str(pid)])
        site.open("go")
        assert healthy.result(60) == pid
        handle.result(60)
        assert (stat(pid)[0], site.notes(f"shutdown-{pid}")) == ("Z", ["first", "True"])


@both_pools
def test_a_failed_attempt_ends_with_its_leftovers(site: Site, pool: str) -> None:
    with site.worker(pool, 1, module="leftovers"):
        for what in KINDS:
            handle = leftovers.abandon.using(retries=0, lock="abandon").submit(what)
            assert failure(handle).type == "KeyError"
            assert stat(site.started(handle))[0] == "Z", what
            wait_for_exit(*subprocesses(site, handle))


def test_an_endless_neighbor_delays_a_retry_only_for_a_bounded_time(site: Site) -> None:
    script = "from taskd_worker._worker import attempts; attempts._DRAIN_SECONDS = 0.1; import runpy; "
    script += "runpy.run_module('taskd_worker', run_name='__main__')"
    command = [sys.executable, "-c", script, "run", "leftovers:app"]
    with Worker(site.directory, command, environment(TASKD_URL=site.dev.url)):
        neighbor = hazards.hold.submit("go")
        pid = site.started(neighbor)
        leftovers.abandon.submit("library").result(60)
        site.open("go")
        assert neighbor.result(60) != pid


def test_an_extra_process_exits_after_its_background_work(site: Site) -> None:
    with site.worker("thread", 4, module="leftovers"):
        pid = leftovers.leave_work.using(on_lost="fail").submit("thread", "go").result(60)
        wait_for_exit(hazards.pid.using(on_lost="fail").submit().result(60))
        assert not site.notes(f"shutdown-{pid}")
        site.open("go")
        wait_for_exit(pid)
        assert site.notes("finished")
