"""The rules of the worker protocol that real nodes rarely exercise."""

import json
import math
from typing import Any

import pytest
from taskd_worker._worker.session import Session


def attempt(number: int) -> dict[str, Any]:
    return {"task": "a" * 32, "number": number}


def key(number: int) -> tuple[str, int]:
    return "a" * 32, number


def request(session: Session, now: float) -> dict[str, Any]:
    return json.loads(session.request(now)[0])


def respond(session: Session, now: float, starts: Any = (), **fields: Any) -> list[int]:
    response = {"lease_ms": 30_000, "starts": [{"attempt": attempt(n)} for n in starts], **fields}
    return [start["attempt"]["number"] for start in session.accept(response, now).starts]


@pytest.fixture
def session() -> Session:
    session = Session("w", {})
    session.slots = 1000
    request(session, 0)
    return session


def test_the_lease_counts_from_sending(session: Session) -> None:
    assert respond(session, 29.5, [1]) == []
    assert (session.kill_at, session.lease_end) == (29, 30)
    assert request(session, 40)["holding"] == []


def test_a_tolerance_counts_from_the_latest_lease_of_the_leader(session: Session) -> None:
    respond(session, 0)
    assert session.extension(100) == 0
    for now, fields, end in [
        (10, {"from_leader": True}, 140),
        (20, {}, 140),
        (30, {"from_leader": True, "lease_ms": 5000}, 135),
        (200, {}, 230),
    ]:
        request(session, now)
        respond(session, now + 1, **fields)
        assert (session.lease_end + session.extension(100), session.extension(0)) == (end, 0)


def test_an_attempt_starts_once_and_never_after_its_cancellation(session: Session) -> None:
    assert respond(session, 0, [1, 2], cancel=[attempt(2)]) == [1]
    sent = request(session, 1)
    assert (sent["holding"], sent["ends"]) == ([attempt(1)], [{"attempt": attempt(2), "outcome": "declined"}])
    assert respond(session, 1, [1, 2], cancel=[attempt(2)], acknowledged=[attempt(2)]) == []
    assert not session.ends


@pytest.mark.parametrize(("count", "result_bytes", "expected"), [(300, 1, 256), (10, 250_000, 8)])
def test_excess_ends_stay_in_holding(session: Session, count: int, result_bytes: int, expected: int) -> None:
    respond(session, 0, range(count))
    for number in range(count):
        session.end(key(number), b'"outcome":"succeeded","result":"%b"' % (b"1" * result_bytes))
    sent = request(session, 1)
    assert (len(sent["ends"]), len(sent["holding"]), sent["wait_ms"]) == (expected, count - expected, 0)
    respond(session, 1)
    assert session.due() > 1
    assert request(session, 2)["ends"][0]["attempt"] == attempt(expected)


def test_only_a_waiting_request_is_interrupted_and_reports_survive_errors(session: Session) -> None:
    respond(session, 0, [1, 2])
    assert request(session, 1)["wait_ms"] == 2000
    session.report(key(1), {"checkpoint": "7"})
    assert session.due() <= 1
    interruption = request(session, 1)
    assert (interruption["wait_ms"], len(interruption["reports"])) == (0, 1)
    session.end(key(2), b'"outcome":"succeeded"')
    assert session.due() == math.inf
    session.failed(1)
    assert request(session, 2)["reports"] == [{"attempt": attempt(1), "checkpoint": "7"}]


@pytest.mark.parametrize(
    ("running", "result_bytes", "leaving", "wait_ms"),
    [(0, 1, False, 2000), (1, 1, False, 0), (0, 20_000, False, 0), (0, 1, True, 0)],
)
def test_only_an_idle_worker_waits_with_its_ends(
    session: Session, running: int, result_bytes: int, leaving: bool, wait_ms: int
) -> None:
    respond(session, 0, range(1 + running))
    session.leaving = leaving
    request(session, 1)
    respond(session, 1)
    session.end(key(0), b'"outcome":"succeeded","result":"%b"' % (b"1" * result_bytes))
    assert request(session, 1)["wait_ms"] == wait_ms
    assert session.due() == math.inf
    respond(session, 1, acknowledged=[attempt(0)])
    assert session.due() <= 1


def test_a_shutdown_interrupts_a_request_with_ends_and_repeats_them(session: Session) -> None:
    respond(session, 0, [1])
    session.end(key(1), b'"outcome":"succeeded"')
    ends = request(session, 1)["ends"]
    session.leaving = True
    assert session.due() <= 1
    interruption = request(session, 1)
    assert (interruption["ends"], interruption["wait_ms"]) == (ends, 0)


def test_a_request_after_a_timeout_only_renews_the_lease(session: Session) -> None:
    respond(session, 0, [1])
    session.end(key(1), b'"outcome":"succeeded"')
    request(session, 1)
    session.failed(6, timed_out=True)
    renewal = request(session, 6)
    assert (renewal["ends"], renewal["holding"], renewal["wait_ms"]) == ([], [attempt(1)], 0)
    respond(session, 6)
    assert session.due() <= 6
    assert len(request(session, 6)["ends"]) == 1


@pytest.mark.parametrize(
    ("limit", "size", "outcome"),
    [(1_048_576, 250_000, "succeeded"), (100_000, 250_000, "failed"), (8192, 10_000, "failed")],
)
def test_ends_pass_a_proxy_with_a_body_limit(session: Session, limit: int, size: int, outcome: str) -> None:
    respond(session, 0, range(10))
    for number in range(10):
        session.end(key(number), b'"outcome":"succeeded","result":"%b"' % (b"1" * size))
    delivered = []
    for _ in range(50):
        body, _ = session.request(1)
        if len(body) > limit:
            session.failed(1, too_large=True)
        else:
            ends = json.loads(body)["ends"]
            delivered += [end["outcome"] for end in ends]
            respond(session, 1, acknowledged=[end["attempt"] for end in ends])
    assert delivered == [outcome] * 10


def test_leaving_starts_nothing_and_needs_confirmation(session: Session) -> None:
    session.leaving = True
    assert respond(session, 0, [1]) == []
    assert not session.has_left
    assert request(session, 1)["slots"] == 0
    respond(session, 1)
    assert session.has_left


def test_new_versions_interrupt_a_waiting_request(session: Session) -> None:
    respond(session, 0)
    assert "versions" not in request(session, 1)
    assert session.due() == math.inf
    session.set_versions({"shop.order": 2})
    assert session.due() == 0
    assert request(session, 1)["versions"] == {"shop.order": 2}


@pytest.mark.parametrize(
    ("number", "fields", "continues"),
    [
        (2, {"at_most_once": True}, True),
        (1, {"isolate": True}, False),
        (1, {"at_most_once": True, "disconnect_tolerance_ms": 1}, False),
        (1, {"at_most_once": True, "locked": True}, False),
        (1, {}, False),
    ],
)
def test_a_lost_attempt_keeps_its_slot_unless_it_could_overlap(
    session: Session, number: int, fields: dict[str, Any], continues: bool
) -> None:
    session.outlives_leases = True
    session.accept({"lease_ms": 30_000, "starts": [{"attempt": attempt(number), **fields}]}, 0)
    request(session, 60)
    cancel = {"lease_ms": 30_000, "cancel": [attempt(number)]}
    assert bool(session.accept({**cancel, "lost": [attempt(number)]}, 60).cancel) != continues
    assert request(session, 61)["slots"] == 1000 - continues
    assert session.accept(cancel, 61).cancel == [key(number)]
