"""The queue and the channel that the threads of a handler process share."""

import socket
import threading
from concurrent.futures import ThreadPoolExecutor

from taskd_worker._worker.channel import READ_BYTES, Decoder, Message, Sender
from taskd_worker._worker.work_queue import WorkQueue

THREADS = 8


def test_no_item_waits_behind_a_blocked_thread() -> None:
    queue: WorkQueue[int] = WorkQueue()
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
