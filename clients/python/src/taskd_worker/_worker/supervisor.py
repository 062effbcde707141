"""The supervisor's event loop, which connects the session, the link and the handler processes."""

from __future__ import annotations

import math
import os
import selectors
import signal
import socket
import ssl
import subprocess
import time
from collections import deque
from collections.abc import Mapping
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from typing import Any

from .._client.http import Response
from .._endpoints import Endpoint, Settings
from . import service_manager, sources
from .attempts import Attempts
from .channel import Message
from .collector import Collector
from .guard import CLOCK_CHECK_SECONDS, clock
from .histories import Histories
from .link import Link
from .logs import log
from .output_sender import OutputSender
from .placement import Placement
from .pool import Pool
from .process import Process, Role, describe_exit
from .relay_process import RelayProcess
from .release import Release
from .reloads import Reloads
from .schedules import Schedules
from .session import LABELS_MAX, Session
from .tails import Tails
from .uploader import Uploader
from .uploads import Uploads

# The time allowed for the last request of a shutdown. The default timeouts total less than the 30 s after
# which Kubernetes kills a container.
_LEAVE_SECONDS = 2.0

# The time for which a shutdown continues to send output.
_FLUSH_SECONDS = 2.0

# The time that idle handler processes have to exit, without and with shutdown hooks.
_EXIT_SECONDS = 2.0
_HOOK_SECONDS = 10.0

# A service manager and a wrapper that forwards signals can both deliver the same request to stop.
_REPEATED_SIGNAL_SECONDS = 0.2

# A shorter outage, such as one closed connection, is logged only at debug level.
_QUIET_OUTAGE_SECONDS = 1.0
_OUTAGE_LOG_SECONDS = 60.0


@dataclass(frozen=True)
class Config:
    processes: int
    name: str
    labels: Mapping[str, str]
    shutdown_timeout: float
    kill_grace: float
    cache_bytes: int
    """The memory for the histories of workflows."""
    child: dict[str, Any]
    """The configuration of the handler processes."""
    relay: bool = True
    """True if the worker relays the app's outbox."""


class Supervisor:
    def __init__(self, config: Config, node: subprocess.Popen[bytes] | None = None) -> None:
        self._config = config
        self._node = node
        self._started_at = time.time()
        self._release = Release()
        self._selector = selectors.DefaultSelector()
        self._session = Session(config.name, config.labels)
        child = {**config.child, "has_uploads": True, "has_output": True}
        self._pool = Pool(self._selector, config.processes, child, self._on_message, self._on_exit)
        self._pool.exit_seconds = _EXIT_SECONDS
        self._reloads = Reloads(self._pool)
        self._placement = Placement(self._session, self._pool)
        histories = Histories(config.cache_bytes)
        self._uploader = Uploader(self._wake)
        self._uploads = Uploads(self._session, self._uploader, config.kill_grace)
        self._tails = Tails()
        self._attempts = Attempts(
            self._session,
            self._pool,
            self._placement,
            histories,
            self._uploads,
            self._tails,
            config.kill_grace,
        )
        self._collector = Collector(self._attempts.on_output)
        self._output: OutputSender | None = None
        # A new leader sets `registered` only in one response, which can be lost.
        self._may_have_new_leader = False
        self._schedules: Schedules | None = None
        self._has_other_version = False
        self._relay = RelayProcess(config.child, config.name)
        # Under `nohup`, the worker outlives its terminal.
        self._needs_terminal = _has_terminal() and signal.getsignal(signal.SIGHUP) != signal.SIG_IGN
        self._link: Link | None = None
        self._description: dict[str, Any] = {}
        self._wakeups, self._waker = socket.socketpair()
        self._release_at = self._exit_at = self._hooks_until = math.inf
        self._signaled_at = 0.0
        self._warn_at = math.inf
        self._warned = False
        self._failed = False
        self._is_relay_outdated = False
        # Holds the latest change that the thread of `sources` has reported.
        self._changed_files: deque[str] = deque(maxlen=1)

    def run(self) -> int:
        """Runs the worker until it has shut down, and returns the exit code."""
        watching = sources.watching(self._on_change) if self._node else nullcontext()
        with self._selector, self._wakeups, self._waker, watching:
            self._waker.setblocking(False)
            self._selector.register(self._wakeups, selectors.EVENT_READ, self._on_wakeup)
            signal.set_wakeup_fd(self._waker.fileno(), warn_on_full_buffer=False)
            for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGCHLD):
                signal.signal(number, lambda *_: None)
            self._reloads.listen()
            try:
                while not (self._failed or self._session.has_left or clock() >= self._exit_at):
                    self._poll(self._advance())
            finally:
                self._close()
                signal.set_wakeup_fd(-1)
        return int(self._failed)

    def _poll(self, deadline: float) -> None:
        events = self._selector.select(min(deadline - clock(), CLOCK_CHECK_SECONDS))
        # This comes first, so that a late response cannot hide that the lease has expired.
        self._attempts.enforce_lease(clock())
        for key, mask in events:
            key.data(mask)

    def _advance(self) -> float:
        """Does everything that is due, and returns the time of the next deadline."""
        now, session = clock(), self._session
        if now >= self._release_at:
            self._release_at = math.inf
            self._attempts.release_all(now)
        deadline = min(self._attempts.advance(now), self._pool.advance(now), self._uploads.advance(now))
        self._reloads.advance()
        if session.leaving and not session.held and not session.ends:
            self._exit_at = min(self._exit_at, now + _LEAVE_SECONDS)
        deadline = min(deadline, self._release_at, self._exit_at)
        has_outbox = self._description.get("has_outbox", False)
        self._relay.is_wanted = has_outbox and self._config.relay and not session.leaving
        self._relay.advance(now)
        rejections = self._schedules.problems if self._schedules else []
        session.set_problems([*self._relay.problems, *rejections])
        if self._node and rejections:
            self._fail("the app declares an invalid schedule")
        if link := self._link:
            link.advance(now)
            self._update_slots()
            session.set_versions(self._pool.versions)
            link.timeout = session.timeout(now)
            if (due := session.due()) > now:
                deadline = min(deadline, due)
            elif link.prepare(now):
                body, wait = session.request(now)
                link.send(session.path, body, wait, now)
                deadline = min(deadline, session.due())
            deadline = min(deadline, link.deadline(now))
        # Output comes last, so that it never delays a sync.
        return min(deadline, self._advance_output(now))

    def _advance_output(self, now: float) -> float:
        return min(self._collector.advance(now), self._output.advance(now)) if self._output else math.inf

    def _update_slots(self) -> None:
        session = self._session
        tasks, decisions = self._uploads.extra_slots()
        session.slots = self._pool.slots() + tasks
        session.decision_slots = self._pool.decision_slots()
        if session.decision_slots is None:
            session.slots += decisions
        else:
            session.decision_slots += decisions

    def _wake(self) -> None:
        with suppress(OSError):
            self._waker.send(b"\0")

    def _on_change(self, path: str) -> None:
        self._changed_files.append(path)
        self._wake()

    def _on_wakeup(self, _: int) -> None:
        # Signals that arrive together share a time, so that a delay cannot make a duplicate count twice.
        now = clock()
        for number in self._wakeups.recv(4096):
            if number in (signal.SIGTERM, signal.SIGINT):
                self._shut_down(now)
            elif number == signal.SIGHUP and not self._session.leaving:
                if self._needs_terminal and not _has_terminal():
                    self._shut_down(now)
                else:
                    self._reload()
        if self._changed_files and not self._session.leaving:
            log.info("%s has changed", self._changed_files.pop())
            self._reload()
        self._reap()

    def _reload(self) -> None:
        log.info("reloading the app; running tasks finish in their old processes")
        self._reloads.begin()
        if problem := self._release.enter():
            self._reloads.fail(problem)
            return
        self._pool.reload()
        self._is_relay_outdated = True

    def _shut_down(self, now: float) -> None:
        self._pool.stop_replacing()
        if self._session.leaving:
            if now < self._signaled_at + _REPEATED_SIGNAL_SECONDS:
                return
            log.info("stopping immediately")
            self._exit_at = min(self._exit_at, now + _LEAVE_SECONDS)
            self._uploads.release_at = now
            for process in self._pool.processes:
                process.kill()
            return
        timeout, running = self._config.shutdown_timeout, len(self._session.held)
        waiting = f"; waiting up to {timeout:g} s for {running} running tasks" if running else ""
        log.info("shutting down%s", waiting)
        self._session.leaving = True
        self._reloads.close()
        if self._schedules:
            self._schedules.are_retained = False
        self._signaled_at = now
        self._release_at = self._hooks_until = now + timeout
        self._uploads.release_at = self._release_at + self._config.kill_grace
        self._uploads.retry_now()
        self._exit_at = self._uploads.release_at + _LEAVE_SECONDS

    def _reap(self) -> None:
        # As process 1 of a container, the supervisor also inherits orphans, such as the guards.
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return
            if not pid:
                return
            code = os.waitstatus_to_exitcode(status)
            if self._node and pid == self._node.pid:
                self._node.returncode = code
                self._fail(f"the development node {describe_exit(code)}; see .taskd/node.log")
            else:
                self._relay.reaped(pid, code)
                self._pool.reaped(pid, code)

    def _on_exit(self, process: Process, cause: str) -> None:
        if not process.exiting:
            dump = f"\n{process.dump}" if process.dump else ""
            if process.error or not self._link:
                message = f"cannot load the app: {process.error or f'the handler process {cause}{dump}'}"
            else:
                name = "fork parent" if process.role is Role.PARENT else "handler process"
                running = f" while running {self._attempts.describe(process)}" if process.attempts else ""
                message = f"{name} {process.pid} {cause}{running}{dump}"
            (log.error if self._link else self._fail)(message)
            self._reloads.on_crash(process, message)
        self._collector.on_exit(process)
        self._attempts.on_exit(process, cause)

    def _on_message(self, process: Process, message: Message) -> None:
        if message[0] == "output":
            self._collector.on_message(process, message, clock())
        elif message[0] != "ready":
            self._attempts.on_message(message)
        elif process.role is Role.REGULAR and not process.outdated:
            description = self._description = message[1]
            # The relay is replaced only after the new code has proved to load.
            if self._is_relay_outdated and not (process.parent and process.parent.outdated):
                self._is_relay_outdated = False
                self._relay.stop()
            self._session.kinds = description["kinds"]
            labels = {**self._config.labels, **description["labels"]}
            if self._config.child["celery"] and len(labels) < LABELS_MAX:
                # Celery's `inspect().stats` reads this.
                labels["taskd.process"] = f"{os.getpid()}-{self._started_at:.0f}"
            self._session.set_labels(labels)
            # A reload can replace the SDK with that of release 0.6.
            self._session.set_references(process.reads_references)
            self._placement.at_most_once = description["at_most_once"]
            self._placement.reuses_processes = description["reuses_processes"]
            self._placement.dedicated_kinds = description["dedicated_kinds"]
            self._session.outlives_leases = description["outlives_leases"]
            self._session.set_app(description.get("declaration"))
            if description["retains_schedules"]:
                self._session.set_schedules(description["schedules"])
            if description["has_shutdown_hooks"]:
                self._pool.exit_seconds = _HOOK_SECONDS
            if self._link is None:
                self._connect(self._settings())
                # Readiness must not depend on the cluster, or an outage would fail the start.
                service_manager.notify_ready()
            elif self._schedules and self._schedules.declared != description["schedules"]:
                self._abandon_schedules()

    def _connect(self, settings: Settings) -> None:
        endpoints = settings.endpoints()
        self._link = Link(self._selector, endpoints, self._wake, self._on_response, self._on_superseded)
        self._output = OutputSender(
            self._tails, self._session.output_path, self._config.name, self._selector, endpoints, self._wake
        )
        self._uploader.connect(settings)

    def _abandon_schedules(self) -> None:
        """Causes the schedules to be applied again after the next response."""
        if self._schedules:
            self._schedules.abandon()
        self._schedules = None

    def _settings(self) -> Settings:
        return Settings(*self._description["settings"], *self._description.get("more_settings", ()))

    def _on_response(self, endpoint: Endpoint, outcome: Response | OSError) -> None:
        if isinstance(outcome, Response) and outcome.status == 200:
            try:
                response = outcome.json()
                if not isinstance(response.get("lease_ms"), int):
                    raise OSError("the response is not from a taskd node")
            except OSError as error:
                outcome = error
            else:
                self._on_success(endpoint, response)
                return
        self._on_failure(endpoint, outcome)

    def _on_superseded(self, response: Response) -> None:
        with suppress(OSError):
            if self._output and response.status == 200 and response.json().get("registered"):
                self._output.on_new_leader()

    def _on_success(self, endpoint: Endpoint, response: dict[str, Any]) -> None:
        assert self._link is not None
        now, session = clock(), self._session
        is_first = not session.lease
        update = session.accept(response, now)
        for key, end in update.upload.items():
            self._uploads.repeat(key, end, now)
        for key in update.cancel:
            self._uploads.cancel(key, key in update.may_be_lost, now)
            self._attempts.stop(key, "cancelled", now)
        self._attempts.start(update.starts, now)
        self._link.succeeded()
        if self._output and (response.get("registered") or self._may_have_new_leader):
            self._output.on_new_leader()
        self._may_have_new_leader = False
        if self._schedules and response.get("registered") and response.get("from_leader"):
            self._schedules.verify()
        had_other_version = self._has_other_version
        self._has_other_version = response.get("other_version", had_other_version)
        if had_other_version and not self._has_other_version and not session.leaving:
            # The other version, such as a canary, may have replaced the schedules.
            self._abandon_schedules()
        # Until the leader has the declaration, a renamed schedule would run beside its predecessor.
        if self._schedules is None and session.is_declared:
            app = self._description
            are_retained = app["retains_schedules"] and not session.leaving
            self._schedules = Schedules(self._settings(), app["schedules"], are_retained)
        if is_first:
            kinds = ", ".join([*session.kinds[:16], *["..."] * (len(session.kinds) > 16)])
            log.info("worker %s is connected to %s and runs %s", response.get("worker"), endpoint.url, kinds)
        elif self._warned:
            log.info("reconnected to %s", endpoint.url)
            self._uploads.retry_now()
        self._warn_at, self._warned = math.inf, False

    def _on_failure(self, endpoint: Endpoint, outcome: Response | OSError) -> None:
        assert self._link is not None
        now = clock()
        self._may_have_new_leader = True
        status = outcome.status if isinstance(outcome, Response) else None
        if isinstance(outcome, Response):
            message = str(outcome.error(endpoint))
            if status == 404:
                message += " (workers require taskd 0.3 or later; check the URL)"
            is_permanent = not outcome.is_transient() and status != 409
        else:
            message = f"cannot reach {endpoint.url}: {outcome}"
            is_permanent = isinstance(outcome, ssl.SSLCertVerificationError)
        self._session.failed(now, isinstance(outcome, TimeoutError) or status in (408, 504), status == 413)
        self._link.back_off(now, status)
        if is_permanent and not self._session.lease:
            self._fail(message)
        elif now >= self._warn_at:
            log.warning("%s; retrying", message)
            self._warn_at, self._warned = now + _OUTAGE_LOG_SECONDS, True
        else:
            log.debug("%s; retrying", message)
            if not self._warned:
                self._warn_at = min(self._warn_at, now + _QUIET_OUTAGE_SECONDS)

    def _fail(self, message: str) -> None:
        if not self._failed:
            log.error("%s", message)
        self._failed = True

    def _close(self) -> None:
        self._reloads.close()
        if unreported := len(self._session.held) + len(self._session.ends):
            log.warning("%d attempts were not reported; the cluster will consider them lost", unreported)
        if self._link:
            self._link.close()
        self._uploads.close()
        self._relay.stop()
        pool = self._pool
        pool.stop_replacing()
        pool.exit_seconds = max(min(pool.exit_seconds, self._hooks_until - clock()), _EXIT_SECONDS)
        for process in [*pool.processes, *pool.parents]:
            if process.attempts or not (process.ready or process.retired):
                process.kill()
            elif process.role is not Role.PARENT:
                pool.retire(process)
        flush_until = clock() + _FLUSH_SECONDS
        # A fork parent exits after its children. The second round waits for the processes that were killed.
        for seconds in (pool.exit_seconds, _EXIT_SECONDS):
            deadline = clock() + seconds
            while clock() < deadline and (pool.processes or pool.parents):
                self._poll(min(deadline, pool.advance(clock()), self._advance_output(clock())))
            for process in [*pool.processes, *pool.parents]:
                process.kill()
        self._flush_output(flush_until)
        self._relay.close()

    def _flush_output(self, deadline: float) -> None:
        if output := self._output:
            while clock() < deadline and output.is_busy(clock()):
                self._poll(min(deadline, output.advance(clock())))
            output.close()


def _has_terminal() -> bool:
    """Returns false if the process has no controlling terminal, or if that terminal has been closed."""
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        return False
    return True
