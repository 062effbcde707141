"""The path of output from a handler process into the supervisor's requests, without processes."""

import json
import random
import selectors
import socket
from collections import defaultdict
from collections.abc import Callable, Iterator

import pytest
from taskd_worker._worker import journal, tails
from taskd_worker._worker.channel import Message, Sender
from taskd_worker._worker.journal import TAIL_BYTES_MAX, Chunk
from taskd_worker._worker.peer import Peer
from taskd_worker._worker.tails import REQUEST_BYTES_MAX, Tails

A, B = ("a" * 32, 1), ("b" * 32, 2)


class Pair:
    """A writer and a reader. The test decides when a message arrives."""

    def __init__(self, selector: selectors.BaseSelector, ours: socket.socket, theirs: socket.socket) -> None:
        self.messages: list[Message] = []
        self.received: dict[object, bytes] = defaultdict(bytes)
        self.sender = Sender(theirs)
        self.writer = journal.Writer(self.sender, lambda function, *args: function(*args))
        self.reader = journal.Reader()
        self.peer = Peer(selector, ours, self.messages.append, lambda: None)

    def write(self, key: tuple[str, int], data: bytes) -> None:
        self.writer.write(key, False, data)
        while self.peer._read():
            pass

    def deliver(self) -> None:
        if (descriptor := self.peer.take_descriptor()) is not None:
            self.reader.attach(descriptor)
        while self.messages:
            self.collect(self.reader.accept(*self.messages.pop(0)[1:]))

    def collect(self, chunks: list[Chunk]) -> None:
        for chunk in chunks:
            self.received[chunk.key] += chunk.data


@pytest.fixture
def pair(monkeypatch: pytest.MonkeyPatch) -> Iterator[Pair]:
    monkeypatch.setattr(journal, "clock", lambda: 0.0)
    ours, theirs = socket.socketpair()
    with selectors.DefaultSelector() as selector, ours, theirs:
        yield Pair(selector, ours, theirs)


@pytest.mark.parametrize("seed", range(5))
def test_polls_and_messages_deliver_each_byte_once(pair: Pair, seed: int) -> None:
    rng = random.Random(seed)
    written: dict[object, bytes] = defaultdict(bytes)
    for _ in range(400):
        key, data = rng.choice([A, B]), rng.randbytes(rng.choice([1, 9, 3000, 35_000])).hex().encode()
        written[key] += data
        pair.write(key, data)
        match rng.randrange(8):
            case 0:
                pair.deliver()
            case 1 | 2:
                pair.collect(pair.reader.poll())
            case 3:
                pair.writer.queue_page()
                pair.sender.drain()
        assert written[key].startswith(pair.received[key])
    pair.peer._read()
    pair.deliver()
    pair.collect(pair.reader.close())
    assert pair.received == written


@pytest.mark.parametrize(("pages", "expected"), [(1, b"0"), (2, b"01"), (3, b"")])
def test_an_exit_with_unsent_pages_leaves_no_hole(pair: Pair, pages: int, expected: bytes) -> None:
    pair.write(A, b"first ")
    pair.deliver()
    for page in range(pages):
        pair.writer.queue_page()
        pair.writer.write(A, False, b"%d" % page)
    pair.collect(pair.reader.close())
    assert pair.received[A] == b"first " + expected


def test_without_shared_memory_each_write_is_a_message(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_: str) -> int:
        raise OSError("too many open files")

    monkeypatch.setattr(journal, "create_anonymous_file", fail)
    for word in (b"one ", b"two"):
        pair.write(A, word)
    pair.deliver()
    assert pair.received[A] == b"one two"


def interrupt(monkeypatch: pytest.MonkeyPatch, owner: object, name: str, handler: Callable[[], None]) -> None:
    """Runs `handler` like a signal handler, when the next call of a function returns."""
    original = getattr(owner, name)

    def interrupted(*args: object) -> object:
        monkeypatch.setattr(owner, name, original)
        result = original(*args)
        handler()
        return result

    monkeypatch.setattr(owner, name, interrupted)


def test_a_signal_handler_can_write_during_the_first_write(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    interrupt(monkeypatch, journal, "create_anonymous_file", lambda: pair.write(B, b"signal"))
    pair.write(A, b"first")
    pair.deliver()
    assert pair.received == {A: b"first", B: b"signal"}


def test_a_signal_handler_can_turn_the_page_of_a_write(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    pair.write(A, b"first ")
    interrupt(monkeypatch, journal, "crc32", lambda: pair.write(B, b"x" * 70_000))
    pair.write(A, b"second")
    pair.deliver()
    pair.collect(pair.reader.poll())
    assert pair.received == {A: b"first second", B: b"x" * 70_000}


@pytest.mark.parametrize("name", ["_parse", "queue"])
def test_an_exception_of_a_signal_handler_loses_no_page(
    pair: Pair, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    def alarm() -> None:
        raise TimeoutError

    for word in (b"one ", b"two "):
        pair.write(A, word)
        pair.deliver()
        pair.collect(pair.reader.poll())
    pair.write(A, b"three ")
    interrupt(monkeypatch, journal if name == "_parse" else pair.sender, name, alarm)
    with pytest.raises(TimeoutError):
        pair.writer.queue_page()
    pair.write(A, "€€€".encode() * 8000)
    pair.deliver()
    assert pair.received[A].decode() == "one two three " + "€€€" * 8000


def filled(*texts: tuple[tuple[str, int], str]) -> Tails:
    result = Tails()
    for key, text in texts:
        result.append(Chunk(key, False, 0, text.encode()))
    return result


def test_a_flood_gets_only_the_rest_of_a_request_and_announces_its_gap() -> None:
    buffers = filled((A, "€" * TAIL_BYTES_MAX), (B, "token"))
    (token, flood), size = buffers.request(REQUEST_BYTES_MAX)
    assert (token["text"], token["offset"], "oldest" in token) == ("token", 0, False)
    assert (flood["offset"], flood["oldest"], set(flood["text"])) == (2 * TAIL_BYTES_MAX + 1, True, {"€"})
    assert REQUEST_BYTES_MAX - 8 < size == 5 + len(flood["text"].encode()) <= REQUEST_BYTES_MAX


def test_the_response_rewinds_completes_or_discards_a_tail() -> None:
    buffers = filled((A, "abc"))
    for offset, expected in [(1, "abc"), (3, "bc")]:
        assert buffers.request(REQUEST_BYTES_MAX)[0][0]["text"] == expected
        buffers.accept([offset])
    assert not buffers.is_due
    buffers.probe_all()
    assert [(each["offset"], each["text"]) for each in buffers.request(REQUEST_BYTES_MAX)[0]] == [(3, "")]
    buffers.accept([None])
    buffers.append(Chunk(A, False, 10, b"de"))
    buffers.probe_all()
    assert not buffers.is_due
    assert json.loads(b"{%b}" % buffers.end(A, 0)[1:]) == {"output": {"log_bytes": 0, "stream_bytes": 15}}


def test_received_attempts_and_then_the_largest_tails_make_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tails, "_BYTES_MAX", 100)
    received = ("c" * 32, 1)
    buffers = filled((received, "x" * 10))
    buffers.request(REQUEST_BYTES_MAX)
    buffers.accept([10])
    buffers.append(Chunk(B, False, 0, b"b" * 30))
    for key in (B, received):
        buffers.end(key, 0)
    buffers.append(Chunk(A, False, 0, b"a" * 80))
    buffers.probe_all()
    pieces = buffers.request(REQUEST_BYTES_MAX)[0]
    assert [(piece["offset"], piece["text"]) for piece in pieces] == [(0, "b" * 30), (19, "a" * 61)]


def test_ended_attempts_are_limited_in_number_and_in_age() -> None:
    buffers = Tails()
    for number in range(5000):
        buffers.append(Chunk((A[0], number), True, 0, b"line"))
        buffers.end((A[0], number), 0)
    pieces = buffers.request(REQUEST_BYTES_MAX)[0]
    assert (len(pieces), pieces[0]["attempt"]["number"]) == (1024, 5000 - 4096)
    buffers.expire(60)
    buffers.failed()
    assert not buffers
    assert not buffers.is_due
