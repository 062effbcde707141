"""The worker's side of the sync protocol, without I/O. See docs/reference/worker-protocol.md."""

from __future__ import annotations

import math
import os
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, NamedTuple

from .._encoding import json as _json
from .channel import Key

# The protocol's limits. Ends are measured in encoded form, which is larger than their results.
LABELS_MAX = 32
_SLOTS_MAX = 4096
_SCHEDULES_MAX = 1024
_ENTRIES_MAX = 256
_ENDS_BYTES_MAX = 2 * 1024 * 1024
_WAIT_SECONDS_MAX = 2.0

_RESPONSE_SECONDS_MAX = 5.0

# Handlers are killed this long before the lease expires, or a tenth of the lease if that is less.
_MARGIN_SECONDS_MAX = 1.0

# The minimum interval between requests that carry progress or checkpoints.
_REPORT_SECONDS = 0.25

# The pause after an end was not acknowledged, or after a waiting request returned early without work.
_PAUSE_SECONDS = 0.1

# After starting attempts, the next request is held back until they have all ended, for at most this time.
# Short tasks then share one request and one commit, and no waiting request has to be interrupted.
_LINGER_SECONDS = 0.002

# The time for which requests stay smaller after one has timed out or has been rejected as too large.
_SHRUNK_SECONDS = 60.0

# A request waits for work only if its ends are at most this large, because an interruption repeats them.
_SMALL_END_BYTES = 16 * 1024

# If a proxy rejects a single end that is larger than this, the end can never be delivered and is replaced.
_REPLACEABLE_END_BYTES = 1024
_REJECTED_RESULT = (
    b'"outcome":"failed","permanent":true,"error":{"message":'
    b'"a proxy rejected the result with status 413: raise its limit for request bodies to 8 MiB"}'
)

# The slots, `leaving`, the kinds, the versions, the decision slots and the app's declaration. A change
# interrupts a waiting request.
_State = tuple[int, bool, Sequence[str], Mapping[str, int], int | None, object]


class _Sent(NamedTuple):
    time: float
    wait: float
    ends: list[Key]
    reports: list[Key]
    state: _State


@dataclass
class Update:
    """The actions that a response requires."""

    starts: list[dict[str, Any]] = field(default_factory=list)
    cancel: list[Key] = field(default_factory=list)
    upload: dict[Key, bytes] = field(default_factory=dict)
    """The ends whose values must be uploaded. Their attempts are held again."""
    may_be_lost: set[Key] = field(default_factory=set)
    """The cancelled attempts that the leader may consider lost, in which case it accepts a late success."""


class Session:
    def __init__(self, name: str, labels: Mapping[str, str]) -> None:
        resource = f"/v1/workers/{os.urandom(16).hex()}"
        self.path = f"{resource}/sync"
        self.output_path = f"{resource}/output"
        self.kinds: Sequence[str] = ()
        self.slots = 0
        self.decision_slots: int | None = None
        self.leaving = False
        self.lease = 0.0
        """The duration of the lease in seconds. It is zero before the first response."""
        self.lease_end = 0.0
        self.kill_at = 0.0
        """The time at which handlers must be killed, shortly before `lease_end`."""
        self.held: dict[Key, dict[str, Any]] = {}
        """The running attempts, with their latest progress and checkpoint."""
        self.outlives_leases = False
        """True if attempts can be `unfenced`, which requires a process for each."""
        self.unfenced: set[Key] = set()
        """The held attempts that need no lease, because they have no locks and never run elsewhere."""
        self.transferring: set[Key] = set()
        """The held attempts that only transfer large values."""
        self._lost: set[Key] = set()
        self.ends: dict[Key, bytes] = {}
        self._identity: dict[str, object] = {"name": name, "labels": labels, "workflows": True}
        self._encoded_identity: tuple[Sequence[str], bytes] | None = None
        self._versions: Mapping[str, int] = {}
        self._seq = 0
        # The end of the latest lease that the leader itself has granted.
        self._leader_lease_end = -math.inf
        # The end of the first lease after an expiry. The leader cancels the lost attempts within it.
        self._recovery_end = -math.inf
        self._renew_only = False
        self._divisor = 1
        self._shrunk_until = 0.0
        self._sent: _Sent | None = None
        self._confirmed: _State | None = None
        self._unreported: dict[Key, None] = {}
        self._fresh: set[Key] = set()
        self._linger_until = self._report_at = self._ends_at = self._wait_at = 0.0

    @property
    def has_left(self) -> bool:
        """True if the leader has no more attempts for this session."""
        confirmed = self._seq == 0 or (self._confirmed is not None and self._confirmed[1])
        return self.leaving and confirmed and not self.held and not self.ends

    @property
    def is_declared(self) -> bool:
        """True if the latest response belongs to a request with the app's current declaration."""
        return self._confirmed is not None and self._confirmed[-1] == self._identity.get("app")

    def extension(self, tolerance: float) -> float:
        """Returns the time that a disconnect tolerance adds to `kill_at` and `lease_end`."""
        # The leader does not add the tolerance to a lease that failsafe promises have renewed.
        return max(self._leader_lease_end + tolerance - self.lease_end, 0) if tolerance else 0

    def set_problems(self, problems: Sequence[str]) -> None:
        """Sets the problems that all further requests report."""
        if problems != self._identity.get("problems", []):
            self._identity["problems"] = problems
            self._encoded_identity = None

    def set_labels(self, labels: Mapping[str, str]) -> None:
        if labels != self._identity["labels"]:
            self._identity["labels"] = labels
            self._encoded_identity = None

    def set_references(self, are_supported: bool) -> None:
        if are_supported != self._identity.get("references"):
            self._identity["references"] = are_supported
            self._encoded_identity = None

    def set_app(self, declaration: Mapping[str, Any] | None) -> None:
        """Sets the declaration by which the leader finds the schedules that the app no longer has."""
        if declaration != self._identity.get("app"):
            self._identity["app"] = declaration
            self._encoded_identity = None

    def set_schedules(self, names: Iterable[str]) -> None:
        """Sets the schedules that the cluster must not remove."""
        self._identity["schedules"] = list(islice(names, _SCHEDULES_MAX))
        self._encoded_identity = None

    def set_versions(self, versions: Mapping[str, int]) -> None:
        if versions != self._versions:
            self._versions = versions
            self._encoded_identity = None

    def report(self, key: Key, fields: Mapping[str, Any]) -> None:
        self.held[key].update(fields)
        self._unreported[key] = None

    def end(self, key: Key, members: bytes, started_ms: int | None = None) -> None:
        """Records an end. `members` are the JSON members that describe its outcome."""
        checkpoint = self.held.pop(key, {}).get("checkpoint")
        self._unreported.pop(key, None)
        self._fresh.discard(key)
        self.unfenced.discard(key)
        if self.transferring:
            self.transferring.discard(key)
        self._lost.discard(key)
        if checkpoint is not None:
            members += b',"checkpoint":' + _json.dumps(checkpoint).encode()
        if started_ms is not None:
            members += b',"started_ms":%d' % started_ms
        self.ends[key] = b'{"attempt":%b,%b}' % (_attempt(key), members)

    def due(self) -> float:
        """Returns the time at which the next request should be sent."""
        sent = self._sent
        if sent and not sent.wait:
            return math.inf
        due = math.inf if sent else self._wait_at
        if len(self.ends) > (len(sent.ends) if sent else 0):
            due = self._ends_at
        elif self._unreported:
            due = min(due, self._report_at)
        if self._state() != self._confirmed:
            due = 0
        return max(due, self._linger_until) if self._fresh else due

    def timeout(self, now: float) -> float:
        """Returns the time allowed for a connection or a response, in addition to a request's own wait."""
        # A lease that protects attempts must allow for several tries. Otherwise, a timeout would only cost a
        # slow node another connection.
        if (self.held or self.ends) and now < self.lease_end:
            return min(_RESPONSE_SECONDS_MAX, max(self.lease / 4, 0.5))
        return _RESPONSE_SECONDS_MAX

    def request(self, now: float) -> tuple[bytes, float]:
        """Returns the body of the next request, and the time for which it may wait."""
        if now >= self._shrunk_until:
            self._divisor = 1
        entries_max = 0 if self._renew_only else _ENTRIES_MAX // self._divisor
        self._renew_only = False
        ends: list[Key] = []
        size = 0
        for key, end in islice(self.ends.items(), entries_max):
            size += len(end)
            if ends and size > _ENDS_BYTES_MAX // self._divisor:
                break
            ends.append(key)
        reports = list(islice(self._unreported, entries_max)) if now >= self._report_at else []
        for key in reports:
            del self._unreported[key]
        if reports:
            self._report_at = now + _REPORT_SECONDS
        # An interrupting request never waits. A series of interruptions could otherwise outlast the lease.
        is_urgent = reports or self._sent or self._state() != self._confirmed
        # An idle worker saves a request by waiting with its last ends. An interruption has to repeat them.
        is_idle = not (self.held or self.leaving) and len(ends) == len(self.ends) and size <= _SMALL_END_BYTES
        wait = 0 if is_urgent or (ends and not is_idle) else min(_WAIT_SECONDS_MAX, self.lease / 5)
        self._seq += 1
        self._sent = _Sent(now, wait, ends, reports, self._state())
        self._fresh.clear()
        slots, *_, decision_slots, _ = self._sent.state
        optional = b"" if decision_slots is None else b',"decision_slots":%d' % decision_slots
        if self.transferring:
            optional += b',"transferring":[%b]' % b",".join(map(_attempt, self.transferring))
        body = (
            b'{"seq":%d,%b,"slots":%d%b,"leaving":%b,"wait_ms":%d,"holding":[%b],"reports":%b,"ends":[%b]}'
            % (
                self._seq,
                self._identity_members(),
                slots,
                optional,
                b"true" if self.leaving else b"false",
                wait * 1000,
                b",".join(map(_attempt, [*self.held, *islice(self.ends, len(ends), None)])),
                _json.dumps([self._report(key) for key in reports]).encode() if reports else b"[]",
                b",".join([self.ends[key] for key in ends]),
            )
        )
        return body, wait

    def failed(self, now: float, timed_out: bool = False, too_large: bool = False) -> None:
        """Records that the latest request has no usable response."""
        sent, self._sent, self._confirmed = self._sent, None, None
        if sent is None:
            return
        self._unreported.update((key, None) for key in sent.reports if key in self.held)
        if not (timed_out or too_large) or not (sent.ends or sent.reports):
            return
        # A slow link or a proxy may not pass a request of this size. The next request only renews the lease,
        # and the following ones are smaller.
        self._renew_only = True
        if too_large and len(sent.ends) == 1 and len(sent.reports) <= 1:
            key = sent.ends[0]
            if len(self.ends[key]) > _REPLACEABLE_END_BYTES:
                sizes = _json.loads(self.ends[key].decode()).get("output")
                self.end(
                    key, _REJECTED_RESULT + (b',"output":' + _json.dumps(sizes).encode() if sizes else b"")
                )
        self._divisor = min(4 * self._divisor, _ENTRIES_MAX)
        self._shrunk_until = now + _SHRUNK_SECONDS

    def accept(self, response: Mapping[str, Any], now: float) -> Update:
        """Applies the response to the latest request."""
        sent, update = self._sent, Update()
        assert sent is not None
        self._sent, self._confirmed = None, sent.state
        if self.lease and now >= self.kill_at:
            self._recovery_end = now + self.lease
        self.lease = response["lease_ms"] / 1000
        self.lease_end = sent.time + self.lease
        self.kill_at = self.lease_end - min(_MARGIN_SECONDS_MAX, self.lease / 10)
        if response.get("from_leader"):
            self._leader_lease_end = self.lease_end
        if response.get("registered"):
            # A new leader does not know the progress that its predecessor kept in memory.
            self._unreported.update((key, None) for key, fields in self.held.items() if fields)
        for key in map(_key, response.get("upload", ())):
            if key in sent.ends and key in self.ends:
                update.upload[key] = self.ends.pop(key)
                self.held[key] = {}
        # These can still report a late success.
        lost = set(map(_key, response.get("lost", ())))
        self._lost = self.unfenced & lost
        for key in map(_key, response.get("cancel", ())):
            if key in self._lost:
                continue
            if key in self.held:
                update.cancel.append(key)
                if key in lost or now < self._recovery_end:
                    update.may_be_lost.add(key)
            elif key not in self.ends:
                self.end(key, b'"outcome":"declined"')
        # Ignored assignments are repeated by the leader, or requeued if the worker is leaving.
        if now < self.kill_at and not self.leaving:
            for start in response.get("starts", ()):
                key = _key(start["attempt"])
                if key not in self.held and key not in self.ends:
                    self.held[key] = {}
                    self._fresh.add(key)
                    if self.outlives_leases and _needs_no_lease(start):
                        self.unfenced.add(key)
                    update.starts.append(start)
        for attempt in response.get("acknowledged", ()):
            self.ends.pop(_key(attempt), None)
        for key in sent.ends:
            if key in self.ends:
                # Moving the end to the back keeps large results from blocking the others.
                self.ends[key] = self.ends.pop(key)
                self._ends_at = now + _PAUSE_SECONDS
        self._linger_until = now + _LINGER_SECONDS
        self._wait_at = sent.time + min(sent.wait, _PAUSE_SECONDS) if not (update.starts or sent.ends) else 0
        return update

    def _state(self) -> _State:
        # The leader does not count the slots that lost attempts occupy.
        slots = 0 if self.leaving else min(max(self.slots - len(self._lost), 0), _SLOTS_MAX)
        decision_slots = 0 if self.leaving and self.decision_slots else self.decision_slots
        return slots, self.leaving, self.kinds, self._versions, decision_slots, self._identity.get("app")

    def _identity_members(self) -> bytes:
        if self._encoded_identity is None or self._encoded_identity[0] is not self.kinds:
            versions = {"versions": self._versions} if self._versions else {}
            members = _json.dumps({**self._identity, "kinds": self.kinds, **versions})[1:-1].encode()
            self._encoded_identity = (self.kinds, members)
        return self._encoded_identity[1]

    def _report(self, key: Key) -> dict[str, Any]:
        fields = {name: value for name, value in self.held[key].items() if value is not None}
        return {"attempt": {"task": key[0], "number": key[1]}, **fields}


def _needs_no_lease(start: Mapping[str, Any]) -> bool:
    is_fenced = start.get("locked") or start.get("disconnect_tolerance_ms")
    return bool(start.get("at_most_once")) and not is_fenced


def _key(attempt: Mapping[str, Any]) -> Key:
    return attempt["task"], attempt["number"]


def _attempt(key: Key) -> bytes:
    return b'{"task":"%b","number":%d}' % (key[0].encode(), key[1])
