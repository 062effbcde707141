"""Messages between the supervisor and its processes.

| Sender          | Message                             | Meaning                                           |
|-----------------|-------------------------------------|---------------------------------------------------|
| Supervisor      | `start, starts`                     | Run these attempts                                |
|                 | `stop, key, outcome`                | Stop this attempt                                 |
|                 | `incidents, incidents`              | Report these crashes and kills of other processes |
|                 | `fork, serial, incidents`           | Fork a process with the attached descriptors      |
| Any process     | `ready, description`, `error, text` | The result of loading the application             |
| First process   | `pool, name`                        | The pool that the app selects, without `--pool`   |
| Fork parent     | `exited, serial, code`              | A forked process has exited                       |
| Handler process | `forked, pid`                       | The process has its own group and guard           |
|                 | `report, key, fields`               | Progress, a checkpoint or a time limit            |
|                 | `log, key, line`                    | Captured text that is not part of a live log      |
|                 | `output, page, parts`               | Live logs and streams; see `journal`              |
|                 | `span, key, outline`                | A span has started, or with None, has ended early |
|                 | `stopping, key, stack`              | The handler has received the request to stop      |
|                 | `returned, key, end`                | The attempt is waiting for other threads          |
|                 | `waiting, key, name`                | The attempt has waited for work for a long time   |
|                 | `complete, key, seconds`            | The result is final, and the wait has this limit  |
|                 | `lingering, key, name`              | The attempt needs its process to exit             |
|                 | `tainted, key, pids`                | The attempt may leave code running when it ends   |
|                 | `parked, key, None`                 | The process retains the function of the decision  |
|                 | `transfer, key, is_active`          | A transfer of large values has begun or ended     |
|                 | `value, key, (position, data)`      | A text that the end lacks, and that is uploaded   |
|                 | `end, key, end`                     | The attempt has ended                             |
|                 | `retire, reason`                    | Replace this process                              |
|                 | `spent`                             | An extra process has no background work left      |
"""

import json
import marshal
import os
import signal
import socket
import threading
from collections import deque
from collections.abc import Iterable
from typing import Any

from .._encoding import json as _json

# The task ID and the attempt number.
Key = tuple[str, int]

Message = tuple[Any, ...]

# A crash or a kill: `message`, `attempts`, `traceback` and, for a single attempt, `kind` and `task`.
# Its interrupted spans are a separate incident, whose `spans` lists arguments for `replace_lost`.
Incident = dict[str, Any]

READ_BYTES = 64 * 1024

# The protocol's limit for a traceback and for a log.
TEXT_BYTES_MAX = 4096

# In the process pool, these signals make a busy process read its messages, and write its stack.
STOP_SIGNAL = signal.SIGUSR1
DUMP_SIGNAL = signal.SIGUSR2

# The decisions that a worker accepts in addition to its tasks. They are short, so it takes a batch for each
# commit of the leader. A process of the thread pool has a thread for each.
DECISION_SLOTS = 32

SUCCEEDED = b'"outcome":"succeeded"'
DECIDED = SUCCEEDED + b',"decision":{'


def encode_end(end: dict[str, Any]) -> bytes:
    """Returns the members of the JSON object, which the supervisor normally forwards without parsing."""
    # Encoding a string is several times faster than encoding a dictionary.
    if "result" in end:
        return SUCCEEDED + b',"result":' + _json.dumps(end["result"]).encode()
    return _json.dumps(end)[1:-1].encode()


def decode_end(members: bytes) -> dict[str, Any]:
    end: dict[str, Any] = json.loads(b"{%b}" % members)
    return end


def encode(*message: object) -> bytes:
    # Both sides run the same interpreter, and marshal is its fastest format.
    data = marshal.dumps(message)  # type: ignore[arg-type, unused-ignore]
    return len(data).to_bytes(4, "little") + data


class Sender:
    """Writes the messages of several threads to a blocking socket, in order."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock
        # A signal handler or a finalizer can log, and thereby send, while its thread is writing.
        self._lock = threading.RLock()
        self._is_writing = False
        self._pending: deque[bytes] = deque()
        self._descriptor: int | None = None

    def send(self, *message: object) -> None:
        """Returns when the message has been written."""
        self.queue(*message)
        self.drain()

    def queue(self, *message: object) -> None:
        """Fixes the position of a message without writing it."""
        self._pending.append(encode(*message))

    def attach(self, descriptor: int) -> None:
        """Passes a descriptor with the next write, and then closes it."""
        self._descriptor = descriptor

    def drain(self) -> None:
        """Returns when the queued messages have been written."""
        with self._lock:
            self._write()
        self._flush()

    def post(self, messages: Iterable[Message]) -> None:
        """Writes the messages together, or leaves them to a thread that is already writing."""
        self._pending.extend([encode(*message) for message in messages])
        self._flush()

    def _flush(self) -> None:
        # Every thread checks again after it has released the lock, so no message is left behind.
        while self._pending and not self._is_writing and self._lock.acquire(blocking=False):
            try:
                self._write()
            finally:
                self._lock.release()

    def _write(self) -> None:
        if self._is_writing:
            return
        try:
            self._is_writing = True
            messages = [self._pending.popleft() for _ in range(len(self._pending))]
            if messages and (data := self._pass_descriptor(b"".join(messages))):
                self._socket.sendall(data)
        except ConnectionError:
            # The supervisor is gone, so this process is about to be killed.
            pass
        finally:
            self._is_writing = False

    def _pass_descriptor(self, data: bytes) -> bytes:
        """Sends an attached descriptor with the first bytes of `data`, and returns the other bytes."""
        if (descriptor := self._descriptor) is None:
            return data
        self._descriptor = None
        try:
            return data[socket.send_fds(self._socket, [data], [descriptor]) :]
        except OSError:
            # The system limits the descriptors in transit. If the socket has failed, the next write does too.
            return data
        finally:
            os.close(descriptor)


class Decoder:
    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> list[Message]:
        buffer, messages = self._buffer, []
        buffer += data
        while len(buffer) >= (end := 4 + int.from_bytes(buffer[:4], "little")):
            # A view spares a large value one copy, but costs more than a small message.
            messages.append(marshal.loads(buffer[4:end] if end <= READ_BYTES else memoryview(buffer)[4:end]))
            del buffer[:end]
        return messages
