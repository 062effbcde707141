"""Messages between the supervisor and a handler process.

| Direction          | Message                                                        |
|--------------------|----------------------------------------------------------------|
| To the process     | `("start", starts)`, `("stop", key)`                           |
| To the supervisor  | `("ready", description)`, `("error", text)`,                   |
|                    | `("report", key, fields)`, `("end", key, encoded JSON members)`|
"""

import marshal
from typing import Any

# The task ID and the attempt number.
Key = tuple[str, int]

Message = tuple[Any, ...]

READ_BYTES = 64 * 1024


def encode(*message: object) -> bytes:
    # Both sides run the same interpreter, and marshal is its fastest format.
    data = marshal.dumps(message)  # type: ignore[arg-type, unused-ignore]
    return len(data).to_bytes(4, "little") + data


class Decoder:
    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> list[Message]:
        buffer, messages = self._buffer, []
        buffer += data
        while len(buffer) >= (end := 4 + int.from_bytes(buffer[:4], "little")):
            messages.append(marshal.loads(buffer[4:end]))
            del buffer[:end]
        return messages
