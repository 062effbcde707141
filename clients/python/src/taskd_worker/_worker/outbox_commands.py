"""The commands `taskd-worker relay` and `taskd-worker outbox`."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterator
from typing import Any

from .._client import Client
from .._encoding import json as _json
from .._endpoints import Settings
from .._errors import RequestError
from .._outbox import ownership, sql
from .._outbox.relay import Relay
from .._outbox.session import cluster_of, report_failure
from .._outbox.table import KEEP_MS, PENDING, Table, lag_ms
from . import loading, output, relaying

_COLUMNS = ("scheduled", "ready", "sent", "cancelling", "cancelled", "invalid")


def run(args: argparse.Namespace, name: str) -> int:
    if args.command == "outbox" and args.action == "schema":
        statements = sql.Statements(args.schema).ddl("sqlite" if args.sqlite else "postgresql")
        output.write("".join(f"{statement};\n" for statement in statements))
        return 0
    config = loading.config_of(args)
    try:
        if args.command == "relay":
            relaying.run(_load_relay(config, name), [])
            return 0
        outbox, settings = loading.load_outbox(config)
        table = outbox._table
        if args.action == "status":
            output.write("".join(f"{line}\n" for line in _status(table)))
        elif args.action == "adopt":
            output.write(f"{_adopt(table, settings)}\n")
        elif args.action == "cancel":
            output.write(f"cancelled {table.cancel_all(args.kind, args.invalid)} rows\n")
        else:
            since_ms = None if args.invalid else round(args.since * 1000)
            if since_ms and since_ms > KEEP_MS:
                print("warning: rows that were sent more than a day ago have been deleted", file=sys.stderr)
            output.write(f"{table.resend(args.kind, since_ms)} rows will be submitted again\n")
    except (loading.LoadError, RequestError) as error:
        print(f"taskd-worker: {error}", file=sys.stderr)
        return 1
    return 0


def _load_relay(config: dict[str, Any], name: str) -> Relay:
    """Like `relaying.load`, but also reports a failure to the cluster, because no worker does."""
    try:
        return relaying.load(config, name)
    except (Exception, SystemExit) as error:
        target = config["target"] or config["django"] or config["celery"]
        problem = f"the outbox relay cannot start: {relaying.describe_error(error)}"
        try:
            # Without the app, only the environment can name the cluster.
            client = Client(Settings(None, None, None), sql.seconds("request_ms"))
            report_failure(client, name, f"app:{target}", _json.shortened(problem, relaying.CAUSE_BYTES_MAX))
        except (RequestError, ValueError) as failure:
            print(f"warning: cannot report the relay's failure to the cluster: {failure}", file=sys.stderr)
        raise


def _adopt(table: Table, settings: Settings) -> str:
    cluster = cluster_of(Client(settings, sql.seconds("request_ms")))
    if cluster is None:
        raise RequestError(
            "cannot read the ID of the cluster: the token needs a submit grant, "
            "or the reader role if the leader runs an older release"
        )
    owner = table.owner()
    if owner == cluster:
        return f"the outbox in {table.name} already belongs to cluster {cluster}"
    pending = sum(row["count"] for row in table.counts() if row["state"] in PENDING)
    table.adopt(cluster, ownership.new_token())
    return (
        f"the outbox in {table.name} now belongs to cluster {cluster} (previously {owner or 'none'})\n"
        f"{pending} pending rows will be submitted to this cluster; "
        "sent rows are repeated only by `taskd-worker outbox resend`"
    )


def _status(table: Table) -> Iterator[str]:
    counts: dict[str, dict[str, int]] = {}
    for row in table.counts():
        counts.setdefault(row["kind"], {})[row["state"]] = row["count"]
    survey = table.survey()
    yield f"outbox:  {table.name}"
    yield f"cluster: {survey['cluster'] or 'none'}"
    yield f"lag:     {lag_ms(survey) / 1000:.1f} s"
    if lease := table.holder():
        expired = lease["expired_ms"] / 1000
        yield f"relay:   {lease['holder']}" + (f" (until {expired:.0f} s ago)" if expired > 0 else "")
        if lease["problem"]:
            yield f"problem: {lease['problem']}"
    elif table.database.is_shared:
        yield "relay:   none"
    width = max(map(len, ["KIND", *counts]))
    yield f"\n{'KIND':{width}}" + "".join(f" {state.upper():>10}" for state in _COLUMNS)
    for kind, states in counts.items():
        yield f"{kind:{width}}" + "".join(f" {states.get(state, 0):>10}" for state in _COLUMNS)
    if invalid := table.invalid():
        yield "\nLatest invalid rows:"
        for row in invalid:
            yield " ".join([row["id"], row["kind"], *str(row["error"]).split()])
