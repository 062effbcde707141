"""Work that is still running when its handler has finished."""

import sys

import hazards
import leftovers
from processes import Worker, environment, until
from sites import Site, both_pools, failure, stat, wait_for_exit

KINDS = ["library", "coroutine", "asyncio", "orphan", "fork", "spawn"]


@both_pools
def test_permanent_work_holds_neither_its_attempt_nor_a_later_one(site: Site, pool: str) -> None:
    with site.worker(pool, 1, "--kill-grace", "100ms", module="leftovers") as worker:
        locked = leftovers.start_service.using(lock="service", timeout="2s")
        pid = leftovers.start_service.submit("job").result(60)
        assert [locked.submit(what).result(60) for what in ("thread", "library")] == [pid, pid]
        assert "left the thread" in worker.log()
        assert failure(leftovers.fail_cleanly.using(lock="service").submit()).type == "KeyError"
        assert failure(leftovers.abandon.using(retries=0).submit("library")).type == "KeyError"
        assert hazards.pid.submit().result(60) == pid
        # The next holder of the lock must not overlap with a job.
        assert failure(locked.submit("job")).state == "timed_out"
        assert stat(pid)[0] == "Z"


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
        pid = leftovers.start_service.using(on_lost="fail").submit("thread", "go").result(60)
        wait_for_exit(hazards.pid.using(on_lost="fail").submit().result(60))
        assert not site.notes(f"shutdown-{pid}")
        site.open("go")
        wait_for_exit(pid)
        assert site.notes("finished")
