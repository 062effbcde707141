"""Reports crashes and kills to Sentry, if the application uses it.

The affected process cannot do so, and the supervisor does not have the application's configuration. It
therefore passes each incident to another handler process.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import suppress

from .channel import Incident

# Shorter than the time that a process has to exit.
_FLUSH_SECONDS = 1.5


def report(incidents: Sequence[Incident]) -> None:
    if not incidents or not (sentry := sys.modules.get("sentry_sdk")):
        return
    for incident in incidents:
        message = ": ".join(filter(None, [incident.get("kind"), incident["message"]]))
        event = {
            "level": "error",
            "logger": "taskd_worker",
            "message": message,
            "fingerprint": [message],
            "transaction": incident.get("kind"),
            "tags": {f"taskd.{name}": incident[name] for name in ("kind", "task") if name in incident},
            "extra": {"attempts": incident["attempts"], "traceback": incident["traceback"]},
        }
        with suppress(Exception):
            sentry.capture_event(event)
    # The next task may crash this process as well.
    flush()


def flush() -> None:
    if sentry := sys.modules.get("sentry_sdk"):
        with suppress(Exception):
            sentry.flush(_FLUSH_SECONDS)
