"""Work that is still running when its handler has finished."""

import hazards
import leftovers
from processes import until
from sites import Site, both_pools, failure, stat, wait_for_exit

KINDS = ["daemon", "library", "coroutine", "subprocess"]


@both_pools
def test_a_result_requires_the_threads_of_the_handler_but_no_service(site: Site, pool: str) -> None:
    with site.worker(pool, 1, "--kill-grace", "100ms", module="leftovers") as worker:
        pid = leftovers.use_library.submit(False).result(60)
        assert failure(leftovers.use_library.submit(True)).type == "KeyError"
        assert hazards.pid.submit().result(60) == pid
        leftovers.start_service.submit().result(60)
        handle = hazards.delegate.using(timeout="3s").submit("never")
        assert failure(handle).state == "timed_out"
        assert f"{handle.id}.1 is waiting for the thread" in worker.log()


def test_a_retry_waits_for_leftovers_without_harming_other_tasks(site: Site) -> None:
    with site.worker("thread", 8, module="leftovers") as worker:
        healthy = hazards.hold.submit("go")
        pid = site.started(healthy)
        handle = leftovers.abandon.submit("daemon")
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
            handle = leftovers.abandon.using(retries=0).submit(what)
            assert failure(handle).type == "KeyError"
            if what == "subprocess":
                # Its SIGKILL is delivered asynchronously.
                wait_for_exit(site.started(handle))
            assert stat(site.started(handle))[0] == "Z", what


def test_an_isolated_task_avoids_leftovers_if_the_app_loads_only_once(site: Site) -> None:
    lock = "import fcntl\nfcntl.lockf(file := open('lock', 'w'), fcntl.LOCK_EX | fcntl.LOCK_NB)"
    (site.directory / "single.py").write_text(f"{lock}\nfrom leftovers import app")
    with site.worker("thread", 4, module="single"):
        for step in (hazards.leave.step("timer"), leftovers.set_alarm.step()):
            assert step.submit().result(90) != hazards.pid.using(on_lost="fail").submit().result(90)
