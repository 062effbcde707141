"""Starts and stops attempts, and passes their ends to the session."""

from __future__ import annotations

import math
import time
from collections.abc import Collection, Iterable, Sequence
from typing import Any

from .._encoding import json as _json
from .._execution import End
from .._replay.history import missing
from . import channel, children
from .attempt import STOP_REASONS, TIMEOUTS, Attempt, ended
from .channel import Key, Message
from .guard import clock
from .histories import CachedHistory, Histories
from .journal import Chunk
from .logs import log
from .placement import Placement
from .pool import Pool
from .process import Process
from .session import Session
from .tails import Tails
from .uploads import Uploads

# The stop signal is repeated until the process confirms it. Python misses a signal that arrives just before
# a blocking call.
_SIGNAL_SECONDS = 0.2

# The time that the neighbors of a lingering attempt have to finish. One of them may be waiting for its task.
_DRAIN_SECONDS = 300.0

# The delay of a task whose lost attempt is about to report a late success.
_REPEATED_MS = 5000

_HINT = (
    "wait for it in the handler, or start permanent work in @app.on_startup, with daemon=True for a thread"
)


class Attempts:
    """The attempts that are running in handler processes."""

    def __init__(
        self,
        session: Session,
        pool: Pool,
        placement: Placement,
        histories: Histories,
        uploads: Uploads,
        tails: Tails,
        kill_grace: float,
    ) -> None:
        self._session = session
        self._pool = pool
        self._placement = placement
        self._histories = histories
        self._uploads = uploads
        self._tails = tails
        self._kill_grace = kill_grace
        self._running: dict[Key, Attempt] = {}
        # For a killed process, the end of its attempts that were not asked to stop.
        self._kills: dict[Process, End] = {}
        self._next_check = math.inf
        self._is_expired = False

    def start(self, starts: Sequence[dict[str, Any]], now: float) -> None:
        """Starts the attempts that have a process, and passes the current lease to the guards."""
        uploading = self._uploads.tasks_with_results() if starts else ()
        for start in starts:
            self._accept(start, now, uploading)
        batches: dict[Process, list[dict[str, Any]]] = {}
        has_tails = bool(self._tails)
        for key, start, history, process in self._placement.place(now):
            attempt = self._running[key] = Attempt(key, start, history, process, now)
            if has_tails:
                self._tails.start(key)
            self._next_check = min(self._next_check, attempt.deadline())
            batches.setdefault(process, []).append(start)
            if attempt.tolerance:
                self._set_tolerance(attempt, attempt.tolerance)
        # The guard must know the lease before a handler starts.
        self._update_guards(now)
        for process, batch in batches.items():
            process.peer.send("start", batch)

    def stop(self, key: Key, outcome: str, now: float) -> None:
        """Asks a handler to stop, and kills its process after the grace period."""
        if key in self._placement.waiting:
            self._placement.decline(key)
        attempt = self._running.get(key)
        if attempt is None or attempt.process.is_dead:
            return
        # A shutdown has its own deadline, so it also shortens a grace period that has already begun.
        grace = self._kill_grace
        if attempt.stop_grace_ms is not None and outcome != "released":
            grace = attempt.stop_grace_ms / 1000
        attempt.kill_at = min(attempt.kill_at, now + grace)
        if not attempt.outcome:
            log.info("stopping %s because %s", attempt, STOP_REASONS[outcome])
            attempt.outcome = outcome
            attempt.process.stopping += 1
            attempt.process.peer.send("stop", key, outcome)
            if self._pool.is_process_pool:
                self._interrupt(attempt, now)
        self._next_check = min(self._next_check, attempt.deadline())

    def release_all(self, now: float) -> None:
        for key in self._running:
            self.stop(key, "released", now)

    def on_message(self, message: Message) -> None:
        name, key, value = message
        attempt = self._running.get(key)
        if attempt is None:
            return
        match name:
            case "end":
                self._on_end(attempt, value)
            case "report" if "time_limit" in value:
                attempt.time_limit = value["time_limit"]
                attempt.run_deadline = min(attempt.run_deadline, clock() + value["time_limit"])
                self._next_check = min(self._next_check, attempt.deadline())
            case "report":
                attempt.progress_deadline = clock() + attempt.progress_timeout
                self._session.report(key, value)
            case "log":
                attempt.add_to_log(value)
            case "transfer":
                attempt.set_transferring(value, clock())
                (self._session.transferring.add if value else self._session.transferring.discard)(key)
                self._next_check = min(self._next_check, attempt.deadline())
            case "value":
                attempt.values[value[0]] = value[1]
            case "parked":
                attempt.has_parked = True
            case "span":
                attempt.span = value
            case "stopping":
                attempt.stack, attempt.signal_at = value, math.inf
            case "returned":
                attempt.returned = channel.decode_end(value)
            case "waiting" if not attempt.outcome:
                log.warning("%s has returned, but is waiting for %s: %s", attempt, value, _HINT)
                self._session.report(key, {"message": f"the handler has returned; waiting for {value}"})
            case "complete" if not attempt.outcome:
                # The handler has met its timeouts.
                attempt.is_complete = True
                attempt.run_deadline += value
                attempt.progress_deadline = attempt.progress_timeout = math.inf
            case "lingering":
                log.warning("%s left %s running: replacing its process; %s", attempt, value, _HINT)
                text = f"the handler has returned; {value} is stopped when the process has no other task"
                self._session.report(key, {"message": text})
                if attempt.is_isolation_known:
                    attempt.kill_at = min(attempt.kill_at, clock() + _DRAIN_SECONDS)
                    self._next_check = min(self._next_check, attempt.deadline())
                self._end_on_exit(attempt)
            case "tainted":
                attempt.process.tainted = True
                # The request to stop can cross an end that leaves work running, and a retry can follow.
                if value is not None and attempt.outcome and not attempt.is_complete:
                    children.kill_groups(value)
                    self._end_on_exit(attempt)

    def on_output(self, chunks: Iterable[Chunk]) -> None:
        for chunk in chunks:
            if attempt := self._running.get(chunk.key):
                attempt.has_output = True
                self._tails.append(chunk)
                if chunk.is_log:
                    attempt.add_to_log(chunk.data)

    def on_exit(self, process: Process, cause: str) -> None:
        """Ends the attempts of a process that no longer runs."""
        kill = self._kills.pop(process, {"outcome": "released"})
        attempts = [self._running[key] for key in sorted(process.attempts)]
        if not process.exiting and not process.error:
            self._record(f"the handler process {cause}", attempts, process.dump)
        spans = []
        for attempt in attempts:
            end = kill if process.exiting else attempt.crashed(cause)
            if attempt.outcome or attempt.is_complete:
                end = {**self._stopped(attempt), "isolate": end.get("isolate", False)}
            if end.get("isolate"):
                self._placement.suspect(attempt.key[0])
            if attempt.span and attempt.returned is None:
                spans.append((attempt.span, end, time.time_ns()))
            self._end(attempt, channel.encode_end(attempt.with_log(end)))
        if spans:
            self._pool.incidents.append({"spans": spans})

    def describe(self, process: Process) -> str:
        return _describe([self._running[key] for key in sorted(process.attempts)])

    def enforce_lease(self, now: float) -> None:
        was_expired, self._is_expired = self._is_expired, now >= self._session.kill_at
        if not self._is_expired:
            return
        for process in self._pool.processes:
            if process.attempts <= self._session.unfenced:
                process.set_lease(math.inf)
            elif not process.killed and now >= self._kill_at(process):
                process.kill()
                limit = "the disconnect tolerance" if process.tolerance else "the lease"
                reason = "the worker could not renew its lease"
                if process.tolerance:
                    reason += f" within {limit}"
                self._kills[process] = ended("lost", reason)
                self._record(reason, [self._running[key] for key in sorted(process.attempts)], "")
                log.error("%s has expired: killed the process running %s", limit, self.describe(process))
        if not was_expired:
            for process in self._pool.processes:
                if process.attempts & self._session.unfenced:
                    log.warning("the lease has expired: %s continues", self.describe(process))
                elif process.attempts and not process.is_dead:
                    text = "the lease has expired: %s continues for up to %.0f s of its disconnect tolerance"
                    log.warning(text, self.describe(process), self._kill_at(process) - now)

    def advance(self, now: float) -> float:
        """Enforces timeouts, and returns the next time at which there may be one."""
        if now >= self._next_check:
            for attempt in self._running.values():
                if now < attempt.deadline() or attempt.process.is_dead:
                    continue
                if now >= attempt.kill_at:
                    self._kill(attempt)
                elif attempt.outcome:
                    self._interrupt(attempt, now)
                else:
                    self.stop(attempt.key, "timed_out" if now >= attempt.run_deadline else "no_progress", now)
            alive = (attempt for attempt in self._running.values() if not attempt.process.is_dead)
            self._next_check = min((attempt.deadline() for attempt in alive), default=math.inf)
        if self._placement.waiting:
            self.start((), now)
        kill_at = self._session.kill_at
        if kill_at <= now:
            tolerant = (p for p in self._pool.processes if p.tolerance and not p.killed)
            kill_at = min(map(self._kill_at, tolerant), default=math.inf)
        return min(self._next_check, kill_at)

    def _accept(self, start: dict[str, Any], now: float, uploading: Collection[str]) -> None:
        key = (start["attempt"]["task"], start["attempt"]["number"])
        if key[0] in uploading:
            end = ended("declined", "the worker is still uploading the result of an earlier attempt")
            self._session.end(key, channel.encode_end({**end, "retry_after_ms": _REPEATED_MS}))
        elif not (state := start.get("workflow")):
            self._placement.add(start, now)
        elif history := self._histories.take(state):
            self._placement.add(start, now, history)
        else:
            self._session.end(key, channel.encode_end({"outcome": "succeeded", "decision": missing(state)}))

    def _set_tolerance(self, attempt: Attempt, seconds: float) -> None:
        # An earlier attempt may have left code running, which must not benefit from the tolerance.
        if attempt.process.served == 1:
            attempt.process.tolerance = seconds
        else:
            log.warning("%s runs without its disconnect tolerance, because no new process can start", attempt)

    def _kill_at(self, process: Process) -> float:
        return self._session.kill_at + self._session.extension(process.tolerance)

    def _update_guards(self, now: float) -> None:
        session = self._session
        # A guard's deadline may lag by half of the margin.
        lag = (session.lease_end - session.kill_at) / 2
        for process in self._pool.processes:
            extension = session.extension(process.tolerance)
            if (process.ready or process.attempts) and now < session.kill_at + extension:
                process.set_lease(session.lease_end + extension, lag)

    def _interrupt(self, attempt: Attempt, now: float) -> None:
        attempt.process.signal(channel.STOP_SIGNAL)
        attempt.signals += 1
        attempt.signal_at = now + _SIGNAL_SECONDS
        if attempt.signals == 2:
            # The handler may be in native code, where only `faulthandler` can report its position.
            attempt.process.signal(channel.DUMP_SIGNAL)

    def _kill(self, attempt: Attempt) -> None:
        attempt.process.kill()
        log.warning("%s did not stop in time: killed its process", attempt)
        if attempt.outcome != "released":
            end = ended("released", f"the handler process was killed because {attempt} did not stop")
            self._kills[attempt.process] = {**end, "isolate": True}

    def _on_end(self, attempt: Attempt, members: bytes) -> None:
        process = attempt.process
        if attempt.outcome:
            attempt.returned, attempt.signal_at = channel.decode_end(members), math.inf
            # An interruption may leave any library in an inconsistent state, such as a connection with an
            # unread response. The attempt ends with its process, which also stops all of its threads.
            must_exit = self._pool.is_process_pool or (attempt.ends_on_exit and not attempt.is_complete)
            if must_exit and not process.is_dead:
                self._end_on_exit(attempt)
                return
            members = channel.encode_end(attempt.with_log(self._stopped(attempt)))
        elif attempt.log and not members.startswith(channel.SUCCEEDED):
            members = channel.encode_end(attempt.with_log(channel.decode_end(members)))
        self._end(attempt, members)

    def _stopped(self, attempt: Attempt) -> End:
        end = attempt.stopped()
        # A handler that raises an exception reports its own timeout.
        if end["outcome"] in TIMEOUTS and "error" not in (attempt.returned or {}):
            self._record(end["error"]["message"], [attempt], end["error"].get("traceback", ""))
        return end

    def _end(self, attempt: Attempt, members: bytes) -> None:
        del self._running[attempt.key]
        if attempt.outcome:
            attempt.process.stopping -= 1
        self._pool.vacate(attempt.process, attempt.key)
        has_succeeded = members.startswith(channel.SUCCEEDED)
        if attempt.history:
            members = self._retain(attempt, attempt.history, members)
        elif attempt.has_output or not has_succeeded:
            members += self._end_output(attempt, members)
        if attempt.values and has_succeeded:
            end = {**channel.decode_end(members), "started_ms": attempt.started_ms}
            self._uploads.add(attempt.key, attempt.kind, end, attempt.values, clock())
        else:
            self._session.end(attempt.key, members, attempt.started_ms)
        self._exit_if_drained(attempt.process)

    def _end_output(self, attempt: Attempt, members: bytes) -> bytes:
        """Completes the live log, and returns the member of the end that states the sizes of the output."""
        if attempt.process.sends_logs and not members.startswith(channel.SUCCEEDED):
            self._tails.append(Chunk(attempt.key, True, 0, attempt.log_ending(channel.decode_end(members))))
        return self._tails.end(attempt.key, clock())

    def _retain(self, attempt: Attempt, history: CachedHistory, members: bytes) -> bytes:
        """Retains the history of a decision that waits, and returns the end that reports this."""
        if attempt.has_parked:
            self._placement.note_holder(history.state["run"], attempt.process)
        if "cursor" not in history.state or not members.startswith(channel.DECIDED):
            return members
        # A decision can be large, so it is parsed only if necessary.
        is_waiting = attempt.has_parked or "wait" in channel.decode_end(members)["decision"]
        if not (is_waiting and self._histories.retain(history)):
            return members
        cached = b'"cached":%b,' % _json.dumps(history.state["cursor"]).encode()
        return channel.DECIDED + cached + members.removeprefix(channel.DECIDED)

    def _end_on_exit(self, attempt: Attempt) -> None:
        attempt.ends_on_exit = True
        self._pool.retire(attempt.process)
        self._exit_if_drained(attempt.process)

    def _exit_if_drained(self, process: Process) -> None:
        if process.retired and all(self._running[key].ends_on_exit for key in process.attempts):
            process.request_exit(self._pool.exit_seconds)

    def _record(self, message: str, attempts: list[Attempt], traceback: str) -> None:
        incident = {"message": message, "attempts": _describe(attempts)}
        if len(attempts) == 1:
            incident.update(kind=attempts[0].kind, task=attempts[0].key[0])
        self._pool.incidents.append({**incident, "traceback": traceback[: channel.TEXT_BYTES_MAX]})


def _describe(attempts: list[Attempt]) -> str:
    return ", ".join([*map(str, attempts[:8]), *["..."] * (len(attempts) > 8)])
