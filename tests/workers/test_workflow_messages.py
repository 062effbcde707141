"""Messages, published values, restarts and large payloads of both SDKs against three nodes."""

import contextlib
import json
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest
from harness.journal import read_growing
from harness.marks import read_marks
from harness.processes import poll
from harness.proxy import Proxy
from harness.sdks import SDKS, ClientError
from harness.workflows import Site, stop


@pytest.fixture(params=SDKS)
def site(request: pytest.FixtureRequest, conversations: dict[str, Site]) -> Site:
    return conversations[request.param]


def test_messages_arrive_in_order_and_once_per_key_across_restarts(site: Site) -> None:
    id, _ = site.submit("inbox", [])
    values = ["tea", {"cups": [1, 2]}, "pöst", 0, False, "x" * 16_000, "tea"]
    for number, value in enumerate(values):
        site.client.send(id, "inbox", value, key=f"key {number}")
    poll("all messages", lambda: site.client.get(id, "received") == values)
    site.client.send(id, "inbox", "repeated", key="key 0")
    site.client.send(id, "inbox", None)
    assert site.client.result(id) == values

    with pytest.raises(ClientError, match="RequestError") as raised:
        site.client.send(id, "inbox", "late")
    assert raised.value.status == 409
    with pytest.raises(ClientError, match="ResultExpired"):
        site.client.send("f" * 32, "a/b ä?")


def test_concurrent_senders_lose_nothing(site: Site) -> None:
    id, _ = site.submit("inbox", [])

    def send(sender: str) -> None:
        for number in range(4):
            site.client.send(id, "inbox", [sender, number])

    with ThreadPoolExecutor() as pool:
        list(pool.map(send, "abc"))
    site.cli("task", "send", id, "inbox", "--value", "null", "--key", "last")
    received = site.client.result(id)
    assert sorted(received, key=lambda message: message[0]) == [[each, n] for each in "abc" for n in range(4)]


def test_a_send_whose_response_is_lost_is_stored_once(site: Site, stack: contextlib.ExitStack) -> None:
    proxy: Proxy = Proxy(site.cluster.leader().port, lambda body: b'"sequence"' in body and not proxy.dropped)
    stack.callback(proxy.close)
    process = site.project.client(site.runtime, proxy.url, site.cluster.submit_token)
    id, _ = site.submit("inbox", [])
    replace(site.client, process=process).send(id, "inbox", "once")
    site.client.send(id, "inbox", None)
    assert (site.client.result(id), proxy.dropped) == (["once"], 1)


def test_a_signal_whose_response_is_lost_does_not_reach_the_successor(
    site: Site, stack: contextlib.ExitStack
) -> None:
    id, _ = site.submit("ticking", [])

    def drop_after_the_restart(body: bytes) -> bool:
        if b'"rejected"' not in body or proxy.dropped:
            return False
        poll("the restart", lambda: site.client.get(id, "ticks") == ["once"])
        return True

    proxy: Proxy = Proxy(site.cluster.leader().port, drop_after_the_restart)
    stack.callback(proxy.close)
    process = site.project.client(site.runtime, proxy.url, site.cluster.submit_token)
    replace(site.client, process=process).signal(id, "tick", "once")
    site.client.signal(id, "tick", None)
    assert (site.client.result(id), proxy.dropped) == (["once"], 1)


def test_a_loop_over_a_race_of_receives_loses_no_message(site: Site) -> None:
    messages = ["b1", "a1", "a2", "b2"]
    id, tag = site.submit("merged", len(messages))
    for message in messages:
        site.client.send(id, message[0], message)
    assert site.client.result(id) == site.marks(tag) == messages


def test_a_race_of_branches_cannot_discard_a_message(conversations: dict[str, Site]) -> None:
    """Only TypeScript has concurrent branches. The repair returns all results, and repeats no step."""
    site, messages = conversations["typescript"].fresh(), ["a1", "b1", "a2", "b2"]
    id, tag = site.submit("rivals")
    for message in messages:
        site.client.send(id, message[0], message)
    worker = site.worker(version=1)
    site.wait_for_reason(id, "has taken the message of the step", "its result is discarded")
    stop(worker, site.cluster)
    worker = site.worker(version=2)
    assert site.client.result(id) == messages
    assert sorted(site.marks(tag)) == sorted(messages)
    stop(worker, site.cluster)


def test_an_uncaught_timeout_fails_the_workflow(site: Site) -> None:
    error = site.failure(site.submit("impatient")[0])
    assert str(error.type).endswith("MessageTimeout") and "replies" in error.message


def test_the_loser_of_a_race_takes_no_message_and_unread_ones_are_reported(site: Site) -> None:
    id, tag = site.submit("undecided")
    site.wait_for_mark(tag, "decided")
    for value in ("first", "second"):
        site.client.send(id, "inbox", value)
    site.client.signal(id, "continue")
    assert site.client.result(id) == ["limit", "first"]
    assert "unread" in json.dumps(site.cluster.leader().get(f"/v1/tasks/{id}"))


def test_a_successor_has_the_new_version_and_everything_else_of_its_predecessor(site: Site) -> None:
    site = site.fresh()
    tag, key = "renewed-" + site.runtime, f"{site.client.app}.key"
    id = site.client.submit("renewed", tag, [], key=key)
    with pytest.raises(ClientError, match="TimeoutError"):
        site.client.get(id, "greeting", timeout_s=0.1)
    worker = site.worker(version=7)
    assert site.client.get(id, "greeting") == "hello"
    stop(worker, site.cluster)

    assert site.client.get(id, "greeting") == "hello"
    site.client.signal(id, "early", "bird")
    site.client.send(id, "letters", "dear")
    site.client.signal(id, "renew")
    worker = site.worker(version=8)
    site.wait_for_reason(id, "proceed")
    status = " ".join(site.cli("job", "status", id).split())
    for text in (key, "version 8", "restarts 2", "signals early", "1 on topic letters", "published greeting"):
        assert text in status
    assert site.client.submit("renewed", tag, [], key=key) == id

    site.client.signal(id, "proceed")
    assert site.client.result(id) == [[7, 8, 8], "bird", "dear"]
    assert [(mark.name, mark.seen) for mark in read_marks(site.project.directory)[tag]] == [("close", id)] * 3
    assert site.client.get(id, "greeting") == "hello"
    with pytest.raises(ClientError, match="finished"):
        site.client.get(id, "farewell")
    stop(worker, site.cluster)


def test_payloads_are_as_large_as_those_of_tasks_and_the_limit_can_be_caught(site: Site) -> None:
    ids = [site.submit("heavy", "x" * size, 1)[0] for size in (125_000, 250_000)]
    assert site.client.results(ids) == [250_000, ["exceeded", 250_000]]


def test_replays_have_the_same_time_and_repeat_no_log_line(site: Site) -> None:
    id, tag = site.submit("timed")
    begun, ended = site.client.result(id)
    assert read_marks(site.project.directory)[tag][0].seen == begun <= ended - 100
    (log,) = site.project.directory.glob(f"{site.client.app}-*.log")
    poll("the last line", lambda: f"{tag} has slept" in read_growing(log))
    assert [read_growing(log).count(f"{tag} has {event}") for event in ("begun", "slept")] == [1, 1]
