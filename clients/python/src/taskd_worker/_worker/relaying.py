"""The entry point of a relay process."""

from __future__ import annotations

import json
import os
import signal
import sys
import threading
import time
import traceback
from contextlib import suppress
from typing import Any

from .._encoding import json as _json
from .._outbox import sql
from .._outbox.relay import Relay, without_credentials
from . import loading

STOP_SECONDS = sql.seconds("stop_ms")

# The cluster shows no more of a problem.
CAUSE_BYTES_MAX = 512

LOADING = "is stuck loading the app"


def load(config: dict[str, Any], name: str) -> Relay:
    """Raises `LoadError`, and the errors of the application's import."""
    outbox, settings = loading.load_outbox(config)
    return Relay(outbox._table, settings, outbox._window, name, is_dev=bool(config["dev_url"]))


def describe_error(error: BaseException) -> str:
    """Returns the cause of a relay's failure, for the cluster's status."""
    is_expected = isinstance(error, loading.LoadError)
    return without_credentials(str(error) if is_expected else f"{type(error).__name__}: {error}")


def run(relay: Relay, stops: list[object]) -> None:
    """Relays until a signal arrives or `stops` has an element."""
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda number, _: stops.append(number))
    relay.run(lambda: bool(stops))


def _main(config: dict[str, Any], name: str) -> None:
    stops: list[object] = []
    lifeline = os.dup(0)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)

    def follow_supervisor() -> None:
        with suppress(OSError):
            os.read(lifeline, 1)
        stops.append(None)
        time.sleep(STOP_SECONDS)
        os._exit(0)

    def report(state: str) -> None:
        # A supervisor of release 0.5 that has reloaded this code passes a pipe, which cannot be written.
        with suppress(OSError):
            os.write(lifeline, b"\0" + _json.shortened(state.replace("\0", ""), CAUSE_BYTES_MAX).encode())

    threading.Thread(target=follow_supervisor, daemon=True).start()
    signal.signal(signal.SIGHUP, lambda *_: None)
    code = 1
    try:
        report(LOADING)
        relay = load(config, name)
        report("")
        run(relay, stops)
        code = 0
    except BaseException as error:  # noqa: BLE001 - the supervisor reports it
        report(f"failed: {describe_error(error)}")
        is_expected = isinstance(error, loading.LoadError)
        print(
            f"taskd-worker: {error}" if is_expected else traceback.format_exc(), file=sys.stderr, flush=True
        )
    finally:
        # Threads that the application has started must not delay the exit.
        os._exit(code)


if __name__ == "__main__":
    _main(*json.loads(sys.argv.pop()))
