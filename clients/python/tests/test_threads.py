"""The queue and the channel that the threads of a handler process share."""

import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from taskd_worker._worker.channel import READ_BYTES, Decoder, Message, Sender
from taskd_worker._worker.work_queue import WorkQueue

THREADS = 8


def test_no_item_waits_behind_a_blocked_thread() -> None:
    queue: WorkQueue[int] = WorkQueue(lambda: None)
    barrier, taken = threading.Barrier(THREADS + 1, timeout=60), []

    def serve() -> None:
        for _ in range(100):
            taken.append(queue.get())
            barrier.wait()

    for _ in range(THREADS):
        threading.Thread(target=serve, daemon=True).start()
    for first in range(0, 100 * THREADS, THREADS):
        queue.put(range(first, first + THREADS))
        barrier.wait()
    assert sorted(taken) == list(range(100 * THREADS))


@pytest.mark.parametrize("threads", [1, 2, THREADS])
def test_no_end_waits_behind_a_blocked_thread(threads: int) -> None:
    ours, theirs = socket.socketpair()
    sender, decoder = Sender(ours), Decoder()
    queue: WorkQueue[int | threading.Event] = WorkQueue(sender.flush)

    def serve() -> None:
        while True:
            if isinstance(item := queue.get(), int):
                sender.queue([("end", item)])
            else:
                item.wait()

    for _ in range(threads):
        threading.Thread(target=serve, daemon=True).start()
    with ours, theirs:
        theirs.settimeout(60)
        for blocked in list(range(threads + 1)) * 20:
            gate = threading.Event()
            queue.put([0, 1, 2, *[gate] * blocked])
            received: list[Message] = []
            while len(received) < 3:
                received += decoder.feed(theirs.recv(READ_BYTES))
            gate.set()
            assert sorted(received) == [("end", 0), ("end", 1), ("end", 2)]


def test_messages_are_left_to_the_writing_thread_and_stay_in_order() -> None:
    ours, theirs = socket.socketpair()
    sender, decoder = Sender(ours), Decoder()
    received: list[Message] = []
    with ThreadPoolExecutor(1) as pool, ours, theirs:
        ours.settimeout(60)
        theirs.settimeout(60)
        # This message exceeds the socket's buffer, so its thread keeps writing until the test reads it.
        pool.submit(sender.send, "report", bytes(4 * 1024 * 1024))
        theirs.recv(1, socket.MSG_PEEK)
        sender.post([("end", 1)])
        sender.post([("end", 2), ("end", 3)])
        while len(received) < 4:
            received += decoder.feed(theirs.recv(READ_BYTES))
    assert received[1:] == [("end", 1), ("end", 2), ("end", 3)]
