"""Runs PostgreSQL, and restarts it on SIGHUP. The arguments are the unpacked package and the log file.

Prints `ready URL` after each start.
"""

import contextlib
import signal
import sys
import threading
import time
from pathlib import Path

from harness.postgres import Postgres

# The time for which a restart keeps the server down, so that every client meets the outage.
DOWN_S = 3


def main() -> None:
    restart = threading.Event()
    # The signal can interrupt this thread while it holds the event's lock.
    signal.signal(signal.SIGHUP, lambda *_: threading.Thread(target=restart.set).start())
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    with contextlib.ExitStack() as stack:
        server = Postgres(stack, Path(sys.argv[1]), Path(sys.argv[2]))
        while True:
            print("ready", server.url("postgres"), flush=True)
            restart.wait()
            restart.clear()
            server.stop()
            time.sleep(DOWN_S)
            server.start()


if __name__ == "__main__":
    main()
