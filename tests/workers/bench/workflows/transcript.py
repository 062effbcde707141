"""The messages of the part `transcript`, which both systems share."""

import zlib

from pydantic import BaseModel

# The JSON of a message has about 500 bytes.
CONTENT_BYTES = 470


class Message(BaseModel):
    role: str
    content: str


def next_message(messages: list[Message]) -> Message:
    """Returns a message that depends on the length of the transcript and on its last message."""
    content = f"{len(messages)} {checksum(messages[-1:])} ".ljust(CONTENT_BYTES, "x")
    return Message(role="assistant" if len(messages) % 2 else "user", content=content)


def checksum(messages: list[Message]) -> int:
    return zlib.crc32("".join(message.role + message.content for message in messages).encode())


def expected_checksum(steps: int) -> int:
    messages: list[Message] = []
    for _ in range(steps):
        messages.append(next_message(messages))
    return checksum(messages)
