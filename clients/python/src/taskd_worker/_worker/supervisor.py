"""The supervisor's event loop, which connects the session, the link and the handler processes."""

from __future__ import annotations

import math
import os
import selectors
import signal
import socket
import ssl
import subprocess
import threading
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from .._client import Client
from .._endpoints import Endpoint, Settings
from .._errors import RequestError
from .._http import Response
from .._transport import Request
from .attempts import Attempts
from .channel import Message
from .guard import CLOCK_CHECK_SECONDS, clock
from .link import Link
from .logs import log
from .pool import Pool, Process
from .session import Session

# The time allowed for the last request of a shutdown. The default timeouts total less than the 30 s after
# which Kubernetes kills a container.
_LEAVE_SECONDS = 2.0

# The time that idle handler processes have for the application's exit handlers.
_EXIT_SECONDS = 2.0

# A service manager and a wrapper that forwards signals can both deliver the same request to stop.
_REPEATED_SIGNAL_SECONDS = 0.2

_RESPONSE_SECONDS_MAX = 5.0

# A shorter outage, such as one closed connection, is logged only at debug level.
_QUIET_OUTAGE_SECONDS = 1.0
_OUTAGE_LOG_SECONDS = 60.0

_SCHEDULE_SECONDS_MAX = 300.0


@dataclass(frozen=True)
class Config:
    processes: int
    name: str
    labels: Mapping[str, str]
    shutdown_timeout: float
    kill_grace: float
    child: dict[str, Any]
    """The configuration of the handler processes."""


class Supervisor:
    def __init__(self, config: Config, node: subprocess.Popen[bytes] | None = None) -> None:
        self._config = config
        self._node = node
        self._selector = selectors.DefaultSelector()
        self._session = Session(config.name, config.labels)
        self._pool = Pool(self._selector, config.processes, config.child, self._on_message)
        self._attempts = Attempts(self._session, self._pool, config.kill_grace)
        self._link: Link | None = None
        self._description: dict[str, Any] = {}
        self._wakeups, self._waker = socket.socketpair()
        self._release_at = self._exit_at = math.inf
        self._signaled_at = 0.0
        self._warn_at = math.inf
        self._warned = False
        self._failed = False

    def run(self) -> int:
        """Runs the worker until it has shut down, and returns the exit code."""
        with self._selector, self._wakeups, self._waker:
            self._waker.setblocking(False)
            self._selector.register(self._wakeups, selectors.EVENT_READ, self._on_wakeup)
            signal.set_wakeup_fd(self._waker.fileno(), warn_on_full_buffer=False)
            for number in (signal.SIGTERM, signal.SIGINT, signal.SIGCHLD):
                signal.signal(number, lambda *_: None)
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
        if session.leaving and not session.held and not session.ends:
            self._exit_at = min(self._exit_at, now + _LEAVE_SECONDS)
        deadline = min(self._attempts.advance(now), self._pool.advance(now), self._release_at, self._exit_at)
        if link := self._link:
            link.advance(now)
            session.slots = self._pool.slots()
            if (due := session.due()) > now:
                deadline = min(deadline, due)
            elif link.prepare(now):
                body, wait = session.request(now)
                link.send(session.path, body, wait, now)
                deadline = min(deadline, session.due())
            deadline = min(deadline, link.deadline(now))
        return deadline

    def _wake(self) -> None:
        with suppress(OSError):
            self._waker.send(b"\0")

    def _on_wakeup(self, _: int) -> None:
        for number in self._wakeups.recv(4096):
            if number in (signal.SIGTERM, signal.SIGINT):
                self._shut_down(clock())
        self._reap()

    def _shut_down(self, now: float) -> None:
        self._pool.stop_replacing()
        if self._session.leaving:
            if now < self._signaled_at + _REPEATED_SIGNAL_SECONDS:
                return
            log.info("stopping immediately")
            self._exit_at = min(self._exit_at, now + _LEAVE_SECONDS)
            for process in self._pool.processes.values():
                process.kill()
            return
        timeout, running = self._config.shutdown_timeout, len(self._session.held)
        waiting = f"; waiting up to {timeout:g} s for {running} running tasks" if running else ""
        log.info("shutting down%s", waiting)
        self._session.leaving = True
        self._signaled_at = now
        self._release_at = now + timeout
        self._exit_at = self._release_at + self._config.kill_grace + _LEAVE_SECONDS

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
            if process := self._pool.processes.get(pid):
                process.popen.returncode = code
                self._on_exit(process, _describe_exit(code))
            elif self._node and pid == self._node.pid:
                self._node.returncode = code
                self._fail(f"the development node {_describe_exit(code)}; see .taskd/node.log")

    def _on_exit(self, process: Process, cause: str) -> None:
        self._pool.remove(process, clock())
        if not process.killed:
            if process.error or not self._link:
                message = f"cannot load the app: {process.error or f'the handler process {cause}'}"
                (log.error if self._link else self._fail)(message)
            else:
                running = f" while running {self._attempts.describe(process)}" if process.attempts else ""
                log.error("handler process %d %s%s", process.popen.pid, cause, running)
        self._attempts.on_exit(process, cause)

    def _on_message(self, process: Process, message: Message) -> None:
        match message:
            case ("end", key, members):
                process.stable_at = 0
                self._attempts.on_end(key, members)
            case ("report", key, fields):
                self._attempts.on_report(key, fields, clock())
            case ("error", text):
                process.error = text
            case ("ready", description):
                process.ready = not process.killed
                self._session.kinds = description["kinds"]
                if self._link is None:
                    self._description = description
                    endpoints = Settings(*description["settings"]).endpoints()
                    self._link = Link(self._selector, endpoints, self._wake, self._on_response)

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

    def _on_success(self, endpoint: Endpoint, response: dict[str, Any]) -> None:
        assert self._link is not None
        now, session = clock(), self._session
        is_first = not session.lease
        update = session.accept(response, now)
        self._attempts.start(update.starts, now)
        for key in update.cancel:
            self._attempts.stop(key, "cancelled", now)
        self._link.succeeded()
        # A lease must allow for several tries.
        self._link.timeout = min(_RESPONSE_SECONDS_MAX, max(session.lease / 4, 0.5))
        if is_first:
            kinds = ", ".join([*session.kinds[:16], *["..."] * (len(session.kinds) > 16)])
            log.info("worker %s is connected to %s and runs %s", response.get("worker"), endpoint.url, kinds)
            if self._description["schedules"]:
                threading.Thread(target=_apply_schedules, args=(self._description,), daemon=True).start()
        elif self._warned:
            log.info("reconnected to %s", endpoint.url)
        self._warn_at, self._warned = math.inf, False

    def _on_failure(self, endpoint: Endpoint, outcome: Response | OSError) -> None:
        assert self._link is not None
        now = clock()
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
        self._link.back_off(now)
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
        if unreported := len(self._session.held) + len(self._session.ends):
            log.warning("%d attempts were not reported; the cluster will consider them lost", unreported)
        if self._link:
            self._link.close()
        self._pool.stop_replacing()
        for process in self._pool.processes.values():
            if process.ready and not process.attempts:
                process.request_exit()
            else:
                process.kill()
        for _ in range(2):
            deadline = clock() + _EXIT_SECONDS
            while self._pool.processes and clock() < deadline:
                self._poll(deadline)
            for process in self._pool.processes.values():
                process.kill()


def _apply_schedules(description: Mapping[str, Any]) -> None:
    client = Client(Settings(*description["settings"]), _SCHEDULE_SECONDS_MAX)
    for name, body in description["schedules"].items():
        try:
            if client.request(Request("PUT", f"/v1/schedules/{name}", body)).get("changed"):
                log.info("applied the schedule %s", name)
        except RequestError as error:
            log.error("cannot apply the schedule %s: %s", name, error)


def _describe_exit(code: int) -> str:
    if code >= 0:
        return f"exited with code {code}"
    with suppress(ValueError):
        return f"was killed by {signal.Signals(-code).name}"
    return f"was killed by signal {-code}"
