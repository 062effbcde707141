"""Redis, with a sync after every write."""

import contextlib
from pathlib import Path

from harness.processes import Process, free_port, is_listening


def start_redis(stack: contextlib.ExitStack, program: Path, directory: Path) -> tuple[int, int]:
    """Returns the port and the process ID of a new server."""
    port = free_port()
    durable = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""]
    options = ["--bind", "127.0.0.1", "--port", str(port), "--dir", str(directory), *durable]
    redis = Process([program, *options], directory / "redis.log")
    stack.callback(redis.close)
    redis.until("Redis listens", lambda: is_listening(port))
    return port, redis.child.pid
