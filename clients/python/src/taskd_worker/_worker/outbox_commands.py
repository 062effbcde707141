"""The commands `taskd-worker relay` and `taskd-worker outbox`."""

from __future__ import annotations

import argparse
import sys

from .._errors import RequestError
from .._outbox import schema
from .._outbox.table import KEEP_MS, Table
from . import loading, relaying

_COLUMNS = ("scheduled", "ready", "sent", "cancelling", "cancelled", "invalid")


def run(args: argparse.Namespace, name: str) -> int:
    if args.command == "outbox" and args.action == "schema":
        print(schema.script("sqlite" if args.sqlite else "postgresql"), end="")
        return 0
    config = {
        "target": args.target,
        "django": args.django,
        "backend": args.backend or "default",
        "log_level": args.log_level.upper(),
        "dev_url": None,
    }
    try:
        if args.command == "relay":
            relaying.run(config, name, [])
            return 0
        table = loading.load_outbox(config)[0]._table
        if args.action == "status":
            _print_status(table)
        elif args.action == "cancel":
            print(f"cancelled {table.cancel_all(args.kind, args.invalid)} rows")
        else:
            since_ms = None if args.invalid else round(args.since * 1000)
            if since_ms and since_ms > KEEP_MS:
                print("warning: rows that were sent more than a day ago have been deleted", file=sys.stderr)
            print(f"{table.resend(args.kind, since_ms)} rows will be submitted again")
    except (loading.LoadError, RequestError) as error:
        print(f"taskd-worker: {error}", file=sys.stderr)
        return 1
    return 0


def _print_status(table: Table) -> None:
    counts: dict[str, dict[str, int]] = {}
    for row in table.counts():
        counts.setdefault(row["kind"], {})[row["state"]] = row["count"]
    ages = table.ages()
    print(f"outbox:  {table.database.name}")
    print(f"lag:     {max(ages['ready'] or 0, ages['scheduled'] or 0, 0) / 1000:.1f} s")
    if lease := table.holder():
        expired = lease["expired_ms"] / 1000
        print(f"relay:   {lease['holder']}" + (f" (until {expired:.0f} s ago)" if expired > 0 else ""))
        if lease["problem"]:
            print(f"problem: {lease['problem']}")
    elif table.database.is_shared:
        print("relay:   none")
    width = max(map(len, ["KIND", *counts]))
    print(f"\n{'KIND':{width}}", *(f"{state.upper():>10}" for state in _COLUMNS))
    for kind, states in counts.items():
        print(f"{kind:{width}}", *(f"{states.get(state, 0):>10}" for state in _COLUMNS))
    if invalid := table.invalid(10):
        print("\nLatest invalid rows:")
        for row in invalid:
            print(row["id"], row["kind"], " ".join(str(row["error"]).split()))
