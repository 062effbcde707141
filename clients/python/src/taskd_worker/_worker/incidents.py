"""Reports crashes and kills to Sentry and OpenTelemetry, if the application uses them.

The affected process cannot do so, and the supervisor does not have the application's configuration. It
therefore passes each incident to another handler process.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import suppress

from .. import _span
from . import telemetry
from .channel import Incident


def report(incidents: Sequence[Incident]) -> None:
    for incident in incidents:
        with suppress(Exception):
            if "spans" in incident:
                for arguments in incident["spans"]:
                    _span.replace_lost(*arguments)
            else:
                _capture(incident)
    # The next task may crash this process as well.
    if incidents:
        telemetry.flush()


def _capture(incident: Incident) -> None:
    if not (sentry := sys.modules.get("sentry_sdk")):
        return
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
    sentry.capture_event(event)
