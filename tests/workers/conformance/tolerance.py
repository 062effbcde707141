"""Disconnect tolerance: which handlers outlive the lease, and for how long."""

import json
import signal
import time

from harness.processes import is_running, poll
from harness.records import Execution
from harness.sdks import RUST

from .site import FOREVER_MS, Site, failure, worker_case

LEASE_S = 6
TOLERANCE_S = 5


def after(seconds: float) -> int:
    """Returns a future time on the clock of the records."""
    return time.monotonic_ns() + int(seconds * 10**9)


def start(site: Site, handler: str, *args: object, **options: object) -> Execution:
    return site.project.started(site.own.submit(handler, *args, **options))


def wait_for_beat(site: Site, execution: Execution, time_ns: int) -> None:
    """Checks that a handler is still running at the given time."""
    poll(
        "a beat",
        lambda: site.is_killed(execution) or site.project.started(execution.task).last_ns > time_ns,
    )
    assert site.project.started(execution.task).last_ns > time_ns


def wait_for_kill(site: Site, execution: Execution) -> None:
    poll(f"the handler of {execution.task} to be killed", lambda: site.is_killed(execution))


def last_beat_ns(site: Site, execution: Execution) -> int:
    wait_for_kill(site, execution)
    return site.project.started(execution.task).last_ns


@worker_case
def only_tolerant_handlers_survive_a_partition(site: Site) -> None:
    proxy = site.proxy()
    site.worker(via=proxy)
    finishing = start(site, "bystander", disconnect_tolerance="10m")
    endless = start(site, "work", 1, FOREVER_MS, disconnect_tolerance="10m")
    neighbor = start(site, "work", 2, FOREVER_MS)
    proxy.partition(FOREVER_MS / 1000)
    lease_end_ns, expired_ns = after(LEASE_S), after(LEASE_S + 1)
    assert last_beat_ns(site, neighbor) < lease_end_ns
    wait_for_beat(site, endless, expired_ns)
    (site.project.directory / f"finish-{finishing.task}").touch()
    poll("the return", lambda: site.project.started(finishing.task).last_event == "end")

    proxy.heal()
    assert site.returned(finishing.task) == [0, 1]
    assert site.returned(neighbor.task) == [2, 2]
    wait_for_beat(site, endless, after(0))
    site.own.cancel(endless.task)
    assert failure(site.own, endless.task).state == "cancelled"
    for execution in (finishing, endless):
        site.assert_no_overlap(execution.task, 1)


@worker_case
def handler_is_killed_when_its_tolerance_expires(site: Site) -> None:
    proxy = site.proxy()
    site.worker(via=proxy)
    first = start(site, "block", 1, FOREVER_MS, disconnect_tolerance=f"{TOLERANCE_S}s")
    site.worker()
    proxy.partition(FOREVER_MS / 1000)
    lease_end_ns, tolerance_end_ns = after(LEASE_S), after(LEASE_S + TOLERANCE_S)
    site.project.started(first.task, 2)
    assert not is_running(first.pid)
    assert lease_end_ns < first.last_ns < tolerance_end_ns
    assert site.returned(first.task) == [1, 2]
    site.assert_no_overlap(first.task, 2)


@worker_case
def timeout_applies_during_the_tolerance(site: Site) -> None:
    proxy = site.proxy()
    site.worker(via=proxy)
    execution = start(
        site, site.stubborn, 1, FOREVER_MS, disconnect_tolerance="10m", timeout=f"{LEASE_S + 2}s"
    )
    proxy.partition(FOREVER_MS / 1000)
    wait_for_kill(site, execution)
    proxy.heal()
    assert failure(site.own, execution.task).state == "timed_out"


@worker_case
def guards_enforce_each_deadline_for_a_frozen_supervisor(site: Site) -> None:
    worker = site.worker()
    # The process pool runs the neighbor in the process of this task.
    site.own.run("nothing", disconnect_tolerance="10m")
    neighbor = start(site, "block", 1, FOREVER_MS)
    tolerant = start(site, "block", 2, FOREVER_MS, disconnect_tolerance=f"{TOLERANCE_S}s")
    worker.process.signal(signal.SIGSTOP)
    # A guard acts at the very end of the lease, which leaves it no time if a request has just been sent.
    lease_end_ns, tolerance_end_ns = after(LEASE_S + 0.2), after(LEASE_S + TOLERANCE_S + 0.2)
    assert last_beat_ns(site, neighbor) < lease_end_ns
    assert lease_end_ns < last_beat_ns(site, tolerant) < tolerance_end_ns
    worker.process.signal(signal.SIGCONT)
    assert site.returned(tolerant.task) == [2, 2]
    site.assert_no_overlap(tolerant.task, 2)


@worker_case
def task_of_a_killed_supervisor_waits_for_a_release(site: Site) -> None:
    worker = site.worker()
    first = start(site, "block", 1, FOREVER_MS, disconnect_tolerance="10m")
    worker.process.signal(signal.SIGKILL)
    expired_ns = after(LEASE_S + 2)
    poll("the handler's death", lambda: not is_running(first.pid), LEASE_S / 2)
    site.worker()
    poll("the end of the lease", lambda: after(0) > expired_ns)
    site.assert_no_overlap(first.task, 1)
    site.node.cli("node", "release", site.node.attempts(first.task)[0]["node"])
    assert site.returned(first.task) == [1, 2]


@worker_case
def renewals_by_promises_do_not_extend_the_tolerance(site: Site) -> None:
    def without_leader(body: bytes) -> bytes:
        if site.runtime == RUST:
            # In MessagePack, 0xc3 is true and 0xc2 is false.
            return body.replace(b"from_leader\xc3", b"from_leader\xc2")
        fields = json.loads(body)
        fields.pop("from_leader", None)
        return json.dumps(fields).encode()

    proxy = site.proxy()
    site.worker(via=proxy)
    execution = start(site, "block", 1, FOREVER_MS, disconnect_tolerance=f"{TOLERANCE_S}s")
    proxy.rewrite = without_leader
    wait_for_beat(site, execution, after(LEASE_S + TOLERANCE_S))
    proxy.partition(FOREVER_MS / 1000)
    lease_end_ns = after(LEASE_S)
    assert last_beat_ns(site, execution) < lease_end_ns
