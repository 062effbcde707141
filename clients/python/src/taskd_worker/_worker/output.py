"""The standard output of `taskd-worker`."""

import os
import sys

# 128 plus SIGPIPE, which Windows does not define.
_BROKEN_PIPE_STATUS = 141


def write(text: str) -> None:
    """Writes and flushes. If the reader has closed the pipe, exits quietly with the status of SIGPIPE."""
    # Windows encodes redirected output in a legacy code page.
    encoding = getattr(sys.stdout, "encoding", None) or "utf-8"
    try:
        print(text.encode(encoding, "backslashreplace").decode(encoding), end="", flush=True)
    except BrokenPipeError:
        # The interpreter flushes the stream again when it exits.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        raise SystemExit(_BROKEN_PIPE_STATUS) from None
