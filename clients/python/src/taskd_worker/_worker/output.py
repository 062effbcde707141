"""The standard output of `taskd-worker`."""

import os
import signal
import sys


def write(text: str) -> None:
    """Writes and flushes. If the reader has closed the pipe, exits quietly with the status of SIGPIPE."""
    try:
        print(text, end="", flush=True)
    except BrokenPipeError:
        # The interpreter flushes the stream again when it exits.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        raise SystemExit(128 + signal.SIGPIPE) from None
