"""Starts, replaces and retires the supervisor's processes."""

from __future__ import annotations

import math
import selectors
from collections import deque
from collections.abc import Callable
from typing import Any

from .._client.backoff import Backoff
from .channel import DECISION_SLOTS, Incident, Key, Message
from .guard import CLOCK_CHECK_SECONDS, clock
from .logs import log
from .process import Process, Role, describe_exit

# The delay before a crashed process is replaced doubles with each crash, between these bounds.
_RESTART_SECONDS_MIN = 0.05
_RESTART_SECONDS_MAX = 10.0

# A process that has run for this long, or has been given an attempt, resets the delay.
_STABLE_SECONDS = 30.0

# A fork parent that does not fork within this time is replaced.
_FORK_SECONDS = 10.0

_EXTRA_LOAD_SECONDS = 600.0
_EXTRA_IDLE_SECONDS = 30.0

# The time after a failed start for which isolated attempts do not wait for a new process.
_FAILING_SECONDS = 60.0

# A start is considered to hang if it takes twice as long as the worker's own start, plus this time.
_SLOW_START_SECONDS = 20.0

# The time for which an extra process remains for the background work of its attempt, unless room is needed.
_EXTRA_BACKGROUND_SECONDS = 600.0

# Bounds the pending forks and the extra processes that are loading.
_STARTING_MAX = 4

# Bounds the incidents that are waiting for a process to report them.
_INCIDENTS_MAX = 32

# The dedicated kind of the processes that run decisions in the process pool. No task can have it.
DECISIONS = "taskd:decisions"

# Further processes start only while decisions wait, such as behind the slow function of a value.
_DECISION_PROCESSES_MAX = 8

# The time for which decisions share the slots of tasks after their process has failed to start.
_SHARING_SECONDS = 300.0


class Pool:
    """Keeps `size` handler processes running, and at most one more process for each of their slots.

    A dedicated kind of the process pool has further processes, which never run another kind. So do
    decisions, if they have slots of their own. A reload can exceed the limit by one process.
    """

    def __init__(
        self,
        selector: selectors.BaseSelector,
        size: int,
        config: dict[str, Any],
        on_message: Callable[[Process, Message], None],
        on_exit: Callable[[Process, str], None],
    ) -> None:
        self.processes: list[Process] = []
        self.parents: list[Process] = []
        self.incidents: deque[Incident] = deque(maxlen=_INCIDENTS_MAX)
        self.exit_seconds = 0.0
        """The time that a process has for the application's cleanup."""
        self.versions: dict[str, int] = {}
        """The lowest version of each workflow in the processes that accept work. A reload mixes them."""
        self.is_process_pool = False
        self.is_shared: bool = config["concurrency"] > 1
        """True if regular processes run several attempts concurrently."""
        self.start_error: str | None = None
        """Set if a process that the latest reload needs could not be created."""
        self._forks = False
        self._wants_decision_slots = False
        self._sharing_until = 0.0
        self._selector = selector
        self._size = size
        self._slots: int = size * config["concurrency"]
        # The number of attempts that a regular process accepts.
        self._capacity: int = config["concurrency"]
        self._config = dict(config)
        self._forward = on_message
        self._on_exit = on_exit
        self._backoffs = {role: Backoff(_RESTART_SECONDS_MIN, _RESTART_SECONDS_MAX) for role in Role}
        self._start_at = dict.fromkeys(Role, 0.0)
        self._check_at = 0.0
        self._replacing = True
        # The role of the processes that are started for isolated attempts.
        self._fresh_role = Role.EXTRA
        self._failing_until = 0.0
        self._kinds_without_hooks: set[str] = set()
        self._created_at = clock()
        self._slow_start_seconds = math.inf
        if config["pool"]:
            self._select(config["pool"])

    @property
    def has_decision_slots(self) -> bool:
        return self._wants_decision_slots and clock() >= self._sharing_until

    def lacks_fresh(self) -> bool:
        """Returns true if new processes fail or hang at startup.

        The code on disk may be broken, or the app may bind a port. Only stopping a healthy process could
        tell these apart, so an isolated attempt runs alone in a process that has run other tasks.
        """
        now = clock()
        return now < self._failing_until or any(
            now >= process.started_at + self._slow_start_seconds
            for process in [*self.processes, *self.parents]
            if self._is_needed_for_fresh(process) and not process.ready and not process.retired
        )

    def slots(self) -> int:
        concurrency = self._config["concurrency"]
        counts = [
            min(p.capacity, concurrency) if p.ready and p.role is Role.REGULAR else p.task_count
            for p in self.processes
        ]
        return min(sum(counts), self._slots)

    def decision_slots(self) -> int | None:
        """Returns None if decisions share the slots of tasks."""
        if not self.has_decision_slots:
            return None
        is_ready = any(p.ready and (p.role is Role.REGULAR or p.kind == DECISIONS) for p in self.processes)
        return DECISION_SLOTS if is_ready else 0

    def choose(
        self, isolate: bool, is_decision: bool = False, preferred: int | None = None
    ) -> Process | None:
        """Returns the preferred or least loaded process with a free slot, avoiding any that may be killed."""
        best, accepts_used = None, isolate and self.lacks_fresh()
        processes = self.processes
        if preferred is not None:
            processes = sorted(processes, key=lambda process: process.serial != preferred)
        for process in processes:
            count = len(process.attempts)
            if not process.ready or process.kind or count >= process.capacity:
                continue
            if (is_decision or count >= self._config["concurrency"]) and self._is_full(process, is_decision):
                continue
            is_regular = process.role is Role.REGULAR
            if isolate:
                # No inspection can prove that an earlier attempt has left nothing behind.
                is_fresh = not process.served and process.capacity == 1
                if not is_fresh and not (accepts_used and is_regular and not process.attempts):
                    continue
            elif not is_regular:
                continue
            if not process.attempts or (process.serial == preferred and not process.stopping):
                return process
            if best is None or (process.stopping, count) < (best.stopping, len(best.attempts)):
                best = process
        return best

    def choose_dedicated(self, kind: str) -> Process | None:
        return next((p for p in self._dedicated(kind) if p.ready and not p.attempts), None)

    def choose_for_decision(self, preferred: int | None) -> Process | None:
        """Returns an idle process of the process pool. Regular ones serve until a dedicated one starts."""
        ready = [process for process in self._dedicated(DECISIONS) if process.ready]
        if not ready:
            return self.choose(isolate=False, preferred=preferred)
        idle = (process for process in ready if not process.attempts)
        return min(idle, key=lambda process: process.serial != preferred, default=None)

    def provide_dedicated(self, kind: str, is_urgent: bool, now: float) -> None:
        """Starts the first process of a kind, or another if all are busy. The slots bound their number."""
        processes = self._dedicated(kind)
        is_needed = not processes or (is_urgent and all(process.attempts for process in processes))
        if kind == DECISIONS and len(processes) >= _DECISION_PROCESSES_MAX:
            return
        if is_needed and ((parent := self._ready_parent()) or (kind == DECISIONS and not self._forks)):
            self._start(Role.EXTRA, now, parent, kind)

    def occupy(self, process: Process, key: Key, isolate: bool, is_decision: bool) -> None:
        if is_decision:
            process.decisions.add(key)
        if isolate:
            process.capacity = 1
        process.attempts.add(key)
        process.served += 1
        process.deadline = math.inf
        if process.served == self._config["tasks_max"]:
            log.debug("replacing handler process %d after %d tasks", process.pid, process.served)
            self.retire(process)

    def vacate(self, process: Process, key: Key) -> None:
        process.attempts.remove(key)
        if process.decisions:
            process.decisions.discard(key)
        process.tolerance = 0
        if process.retired:
            self.retire(process)
        elif process.role is Role.EXTRA:
            process.deadline = clock() + _EXTRA_BACKGROUND_SECONDS
        else:
            process.capacity = self._capacity

    def retire(self, process: Process) -> None:
        """Lets a process finish its attempts and exit."""
        process.retired, process.ready = True, False
        self._check_at = 0
        if not process.attempts:
            process.request_exit(self.exit_seconds)

    def provide_fresh(self, wanted: int, limit: int, now: float) -> int:
        """Starts processes for `wanted` isolated attempts, and returns how many of them can expect one."""
        if self.is_process_pool:
            self._replace_idle(wanted)
            return wanted
        # An extra process would compete with a regular one for whatever only one process can have.
        if self.lacks_fresh() and not any(process.ready for process in self.processes):
            for process in self.processes:
                if process.role is Role.EXTRA and not process.retired:
                    process.kill()
            return wanted
        extras = [process for process in self.processes if process.role is Role.EXTRA]
        loading = sum(not process.ready and not process.retired for process in extras)
        if loading < min(wanted, _STARTING_MAX):
            if len(extras) < limit and self._has_room():
                self._start(Role.EXTRA, now)
            else:
                self._retire_idle_extra()
        return max(limit - sum(len(process.attempts) for process in extras), 0)

    def reload(self) -> None:
        """Imports the application again. The old processes continue until the new ones are ready."""
        for process in self.parents if self._forks else self.processes:
            process.outdated = True
            if not process.ready and not process.retired:
                process.kill()
        self._start_at = dict.fromkeys(Role, 0.0)
        self._sharing_until = 0.0
        self.start_error = None
        self._check_at = 0

    def stop_replacing(self) -> None:
        self._replacing = False

    def advance(self, now: float) -> float:
        """Does everything that is due, and returns the time of the next check."""
        if now >= self._check_at:
            self._check_at = now + CLOCK_CHECK_SECONDS
            for process in [*self.processes, *self.parents]:
                if now >= process.deadline:
                    self._on_deadline(process)
            for parent in self.parents:
                is_needed = self._replacing and not parent.retired
                if not is_needed and not any(process.parent is parent for process in self.processes):
                    self.retire(parent)
            self._replenish(now)
            self._update_versions()
            if not self._forks and self.incidents and (reporter := self.choose(isolate=False)):
                reporter.peer.send("incidents", list(self.incidents))
                self.incidents.clear()
        return self._check_at

    def reaped(self, pid: int, code: int) -> None:
        for process in [*self.processes, *self.parents]:
            if process.pid == pid:
                self._remove(process, code)

    def _select(self, pool: str) -> None:
        """Fixes the kind of pool until the worker exits. Without `--pool`, the first process reports it."""
        self._config["pool"] = pool
        if pool != "thread":
            self.is_process_pool, self.is_shared, self._fresh_role = True, False, Role.REGULAR
            self._size, self._config["concurrency"], self._capacity = self._slots, 1, 1
            for process in self.processes:
                process.capacity = 1
        if pool == "process":
            self._forks = True
            # The process that has imported the app continues as the fork parent.
            self.parents, self.processes = self.processes, []
            for parent in self.parents:
                parent.role = Role.PARENT

    def _is_full(self, process: Process, is_decision: bool) -> bool:
        if is_decision:
            return len(process.decisions) >= DECISION_SLOTS
        return bool(process.task_count >= self._config["concurrency"])

    def _dedicated(self, kind: str) -> list[Process]:
        return [p for p in self.processes if p.kind == kind and not p.outdated and not p.retired]

    def _ready_parent(self) -> Process | None:
        return next((parent for parent in self.parents if parent.ready), None)

    def _update_versions(self) -> None:
        # Without versions, the leader would assign the steps of any workflow.
        if ready := [p for p in self.processes if p.ready and p.role is Role.REGULAR]:
            versions = {entry for process in ready for entry in process.versions.items()}
            # The last entry of a kind wins.
            self.versions = dict(sorted(versions, reverse=True))

    def _replenish(self, now: float) -> None:
        if self._forks and all(parent.outdated for parent in self.parents):
            self._start(Role.PARENT, now)
        parent = self._ready_parent()
        if self._forks and (not parent or sum(not p.pid for p in self.processes) >= _STARTING_MAX):
            return
        if self.has_decision_slots and self.is_process_pool:
            self.provide_dedicated(DECISIONS, False, now)
        # A shared process is replaced while it drains, because one long task would otherwise idle its slots.
        current = [p for p in self.processes if p.role is Role.REGULAR and not p.outdated]
        if sum(not (self.is_shared and p.retired and p.served) for p in current) < self._size:
            # Otherwise a reload would wait for a task to finish if earlier processes occupy all slots.
            if self._has_room(spare=int(self._count_draining() >= self._slots)):
                self._start(Role.REGULAR, now, parent)
            else:
                self._retire_idle_extra()

    def _replace_idle(self, wanted: int) -> None:
        """Starts to replace idle regular processes, until `wanted` replacements are expected."""
        regular = [p for p in self.processes if p.role is Role.REGULAR and not p.outdated]
        active = [process for process in regular if process.ready or process.attempts]
        missing = max(wanted - max(self._size - len(active), 0), 0)
        idle = [process for process in active if process.served and not process.attempts]
        # Detached work ends with its process.
        for process in sorted(idle, key=lambda process: process.tainted)[:missing]:
            process.outdated, self._check_at = True, 0

    def _is_needed_for_fresh(self, process: Process) -> bool:
        if process.role is Role.PARENT:
            return not any(parent.ready for parent in self.parents)
        return process.role is self._fresh_role

    def _note_failed_start(self, now: float) -> None:
        if now >= self._failing_until and any(process.ready for process in self.processes):
            log.warning("cannot start a new process, so isolated tasks run alone in an existing one")
        self._failing_until = now + _FAILING_SECONDS

    def _on_failed_dedicated(self, kind: str) -> None:
        """A startup hook may fail only in a dedicated process, as when it has one device for each slot."""
        if kind == DECISIONS:
            if not any(process.ready for process in self._dedicated(DECISIONS)):
                log.warning("the process for decisions failed to start, so they share the slots of tasks")
                self._sharing_until = clock() + _SHARING_SECONDS
        elif kind not in self._kinds_without_hooks:
            log.warning("a process for %s failed to start, so the next ones skip worker_process_init", kind)
            self._kinds_without_hooks.add(kind)

    def _has_room(self, spare: int = 0) -> bool:
        return sum(not process.kind for process in self.processes) < self._size + self._slots + spare

    def _count_draining(self) -> int:
        """Returns the number of processes that exist only for their running attempts."""
        return sum(bool(p.attempts) and (p.retired or p.role is Role.EXTRA) for p in self.processes)

    def _retire_idle_extra(self) -> None:
        idle = [p for p in self.processes if p.role is Role.EXTRA and not p.kind and not p.attempts]
        if not any(process.retired for process in idle) and (ready := [p for p in idle if p.ready]):
            self.retire(ready[0])

    def _start(self, role: Role, now: float, parent: Process | None = None, kind: str | None = None) -> None:
        if not self._replacing:
            return
        self._check_at = min(self._check_at, self._start_at[role])
        if now < self._start_at[role]:
            return
        # A dedicated process may lack the application's monitoring.
        reports_incidents = parent is not None and kind is None
        config = {**self._config, "kind": kind, "incidents": [*self.incidents] if reports_incidents else []}
        if parent:
            taken = {process.position for process in self.processes if not process.outdated}
            first = self._size if kind else 0
            config["skips_hooks"] = kind in self._kinds_without_hooks
            config["position"] = min(set(range(first, first + len(taken) + 1)) - taken)
        if role is Role.EXTRA:
            config.update(concurrency=1, is_extra=True)
        try:
            process = Process(role, config, parent, self._selector, self._on_message)
        except OSError as error:
            problem = f"cannot start a handler process: {error}"
            log.error("%s", problem)
            if role is not Role.EXTRA and not (parent and parent.outdated):
                self.start_error = problem
            self._note_failed_start(now)
            self._back_off(role, now)
            return
        (self.parents if role is Role.PARENT else self.processes).append(process)
        if reports_incidents:
            self.incidents.clear()
        if parent:
            process.deadline = now + _FORK_SECONDS
        elif role is Role.EXTRA:
            process.deadline = now + _EXTRA_LOAD_SECONDS

    def _on_deadline(self, process: Process) -> None:
        if process.is_dead:
            if process.has_vanished():
                self._remove(process, None)
        elif process in self._dedicated(DECISIONS)[:1] and process.ready:
            process.deadline = math.inf
        elif process.ready:
            self.retire(process)
        else:
            if process.exiting:
                log.warning("process %d did not exit in time: killed it", process.pid)
            elif process.kind and process.pid:
                self._on_failed_dedicated(process.kind)
            elif process.parent and not process.parent.is_dead:
                log.error("the fork parent %d is not responding: replacing it", process.parent.pid)
                process.parent.kill()
            process.kill()

    def _on_message(self, process: Process, message: Message) -> None:
        match message:
            case ("pool", pool):
                if not process.retired:
                    self._select(pool)
            case ("size", size):
                # A reload replaces the processes one for one.
                if not self.processes:
                    self._size = self._slots = size
            case ("forked", pid):
                if not process.is_dead:
                    process.pid, self._check_at = pid, 0
                    process.deadline = clock() + self._slow_start_seconds if process.kind else math.inf
            case ("exited", serial, code):
                for child in [child for child in self.processes if child.serial == serial]:
                    self._remove(child, code)
            case ("retire", reason):
                if not process.retired:
                    log.info("replacing handler process %d because %s", process.pid, reason)
                    self.retire(process)
            case ("spent",):
                self.retire(process)
            case ("error", text):
                process.error = text
            case ("ready", description):
                process.versions = description["versions"] if description else {}
                process.reads_references = bool(description and description.get("reads_references"))
                process.sends_logs = bool(description and description.get("sends_logs"))
                if not process.retired:
                    if process.role is Role.REGULAR and not process.outdated:
                        self._set_decision_slots(process, description.get("has_decision_slots", False))
                    self._forward(process, message)
                    self._on_ready(process)
            case _:
                self._forward(process, message)

    def _set_decision_slots(self, process: Process, is_wanted: bool) -> None:
        self._wants_decision_slots = is_wanted
        has_decision_threads = is_wanted and not self.is_process_pool
        self._capacity = self._config["concurrency"] + DECISION_SLOTS * has_decision_threads
        process.capacity = self._capacity
        self.is_shared = process.capacity > 1

    def _on_ready(self, process: Process) -> None:
        process.ready, process.has_started, self._check_at = True, True, 0
        if process.role is Role.REGULAR and self._slow_start_seconds == math.inf:
            self._slow_start_seconds = 2 * (clock() - self._created_at) + _SLOW_START_SECONDS
        if process.role is self._fresh_role:
            self._failing_until = 0
        if process.role is Role.EXTRA:
            process.deadline = clock() + _EXTRA_IDLE_SECONDS
        elif process.role is Role.PARENT:
            self._kinds_without_hooks.clear()
            for other in self.processes:
                other.outdated = True
                # Its startup hook may hang, and the new processes need its room.
                if not other.ready and not other.retired:
                    other.kill()
            for other in self.parents:
                if other is not process:
                    other.retired, other.ready = True, False
        else:
            surplus = sum(other.ready and other.role is Role.REGULAR for other in self.processes) - self._size
            for other in self.processes:
                if other.outdated and other.ready and (surplus > 0 or other.role is Role.EXTRA):
                    surplus -= other.role is Role.REGULAR
                    self.retire(other)

    def _remove(self, process: Process, code: int | None) -> None:
        (self.parents if process.role is Role.PARENT else self.processes).remove(process)
        process.close(code)
        now, self._check_at = clock(), 0
        if not process.has_started and not process.exiting:
            if process.kind and process.pid:
                self._on_failed_dedicated(process.kind)
            elif self._is_needed_for_fresh(process):
                self._note_failed_start(now)
        if process.served or now >= process.started_at + _STABLE_SECONDS:
            self._backoffs[process.role].reset()
        elif not process.exiting:
            self._back_off(process.role, now)
        self._on_exit(process, describe_exit(code))

    def _back_off(self, role: Role, now: float) -> None:
        self._start_at[role] = now + self._backoffs[role].next_delay()
