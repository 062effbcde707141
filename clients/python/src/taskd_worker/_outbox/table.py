"""Runs the statements that move rows between their states.

```text
scheduled --> ready --> sent <--- cancelling    A row has `attempted_at` if the cluster may have received it.
    |          | `----> invalid     ^   |       Only a relay can complete the cancellation of such a row.
    `----------+--------------------'   v       If it cannot determine the outcome, the row becomes invalid.
               `--------------------> cancelled
```

A scheduled row becomes ready when it is due, unless it has been submitted early or is held.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from .._encoding import json as _json
from . import identity, sql
from .database import TIMEOUT_SECONDS, Database, Row

PENDING = ("scheduled", "ready")

CHUNK_ROWS = sql.number("chunk_rows")
KEEP_MS = sql.number("keep_ms")
_PRUNE_LARGE_ROWS = sql.number("prune_large_rows")

UNKNOWN = sql.constant("unknown")
UNCANCELLED = sql.constant("uncancelled")


def is_outcome_unknown(error: str | None) -> bool:
    """Returns whether a row's stored error states that its task may run."""
    return error is not None and error.startswith((UNKNOWN, UNCANCELLED))


def lag_ms(survey: Row) -> float:
    """Returns the time for which the oldest due row has waited."""
    return float(max(survey["ready"] or 0, survey["scheduled"] or 0, survey["held"] or 0, 0))


class Table:
    """All methods raise `DatabaseError`."""

    def __init__(self, database: Database, statements: sql.Statements) -> None:
        self.database = database
        self.statements = statements

    @property
    def name(self) -> str:
        """The address of the database and the schema."""
        schema = self.statements.schema
        return f"{self.database.name}/{schema}" if schema and self.database.is_shared else self.database.name

    def create(self) -> None:
        texts = self._texts("create")
        texts["sqlite"] = re.sub("CREATE (TABLE|INDEX)", r"\g<0> IF NOT EXISTS", texts["sqlite"])
        self.database.run(texts)

    def find(self, ids: Iterable[str], timeout: float = TIMEOUT_SECONDS) -> dict[str, Row]:
        return {row["id"]: row for row in self._run("find", timeout, rows=_keys(ids))}

    def survey(self) -> Row:
        """Returns the owner, and the age of the oldest row in each state. A future row's age is negative."""
        survey = self._run("survey")[0]
        if self.database.file and survey["outbox_id"]:
            survey["outbox_id"] = identity.of_file(survey["outbox_id"], self.database.file)
        elif self.database.failover_hosts and survey["outbox_id"]:
            survey["outbox_id"] = identity.on_hosts(survey["outbox_id"], self.database.failover_hosts)
        return survey

    def owner(self) -> str | None:
        """Returns the ID of the cluster that the table belongs to."""
        return next((row["cluster"] for row in self._run("owner")), None)

    def own(self, cluster: str, token: str) -> None:
        """Records the owner, unless the table has one."""
        self._run("own", cluster=cluster, token=token)

    def adopt(self, cluster: str, token: str) -> None:
        """Replaces the owner. The table keeps its `token`, if it has one."""
        self._run("adopt", cluster=cluster, token=token)

    def record_stalls(self, stalls: Mapping[str, int]) -> None:
        self._run("record_stalls", stalls=_json.dumps(stalls))

    def lease(self, holder: str, previous: str, problem: str | None) -> Row:
        """Takes or renews the lease if possible. Returns its `holder`, and the number of failed `checks`.

        `previous` is the name under which the caller may already hold it.
        """
        return self._run("take_lease", holder=holder, previous=previous, problem=problem)[0]

    def release(self, holder: str, problem: str | None) -> None:
        self._run("release_lease", holder=holder, problem=problem)

    def holder(self) -> Row | None:
        return next(iter(self._run("holder")), None)

    def promote(self) -> int:
        """Makes due rows ready, and returns their number."""
        return len(self._run("promote"))

    def expired(self, state: str) -> list[Row]:
        """Returns the oldest rows that have been in a final state for a day."""
        rows = self._run("expired", state=state)
        large = [index for index, row in enumerate(rows) if row["is_large"]]
        return rows[: large[_PRUNE_LARGE_ROWS]] if len(large) > _PRUNE_LARGE_ROWS else rows

    def prune(self, ids: Iterable[str], kept: Iterable[str]) -> None:
        """Retains the expired rows `kept` for another day, and deletes the others among `ids`."""
        self._update("retain", dict.fromkeys(kept))
        self._update("prune", dict.fromkeys(ids))

    def queues(self) -> list[Row]:
        """Returns each `kind` and `priority` with rows that may be submitted, and whether one `is_due`."""
        return self._run("queues")

    def oldest(self, rooms: Mapping[str, int], spares: Mapping[str, int]) -> list[Row]:
        """Returns a row of each kind that exceeds its room, and the oldest rows of each kind that `fits`."""
        return self._run("oldest", rooms=_json.dumps(rooms), spares=_json.dumps(spares))

    def pick(self, kind: str, priority: int, after: str, count: int) -> list[Row]:
        """Returns the oldest ready rows of the lanes in turn, starting with the lane that follows `after`."""
        return self._run("pick", kind=kind, priority=priority, after=after, count=count)

    def held(self) -> list[Row]:
        """Returns the oldest held rows that are due, in order and without their documents."""
        return sorted(self._run("held"), key=lambda row: row["turn"])

    def mark_held(self, lanes: Mapping[str, str]) -> None:
        self._update("mark_held", lanes)

    def is_preceded(self, id: str, ignored_kinds: Iterable[str]) -> bool:
        """Returns true if a ready row is older than a held one."""
        return bool(self._run("preceding", id=id, kinds=_json.dumps(dict.fromkeys(ignored_kinds, 1))))

    def large_document(self, id: str) -> Row | None:
        """Returns the `kind` and the `document` of a row. A document beyond the limit is omitted."""
        return next(iter(self._run("large_document", sql.seconds("read_ms"), id=id)), None)

    def claim(self, ids: list[str]) -> list[Row]:
        """Records that pending rows are about to be submitted, and returns them in the order of insertion.

        `doubt_ms` is the time since an earlier attempt whose outcome is unknown. The document of a large row
        is omitted. `claim` identifies this attempt, because each later one changes the time.
        """
        claimed = {row["id"]: row for row in self._run("claim", rows=_keys(ids))}
        return [claimed[row["id"]] | row for row in self._run("documents", rows=_keys(claimed))]

    def unclaim(self, claims: Mapping[str, str]) -> None:
        """Records that the cluster has not stored the rows, unless they have been claimed again."""
        self._update("unclaim", claims)

    def mark_sent(self, tasks: Mapping[str, str]) -> None:
        """Records the task of each row. A cancellation in the meantime remains to be forwarded."""
        self._update("mark_sent", tasks)

    def with_fields(self, ids: list[str], fields: Iterable[str]) -> list[str]:
        """Returns the rows whose documents have one of the fields."""
        rows = self._run("with_fields", rows=_keys(ids), fields=_keys(fields)) if ids else []
        return [row["id"] for row in rows]

    def mark_invalid(self, errors: Mapping[str, str], is_cancelling: bool) -> None:
        self._update("mark_uncancelled" if is_cancelling else "mark_invalid", errors)

    def cancel(self, id: str) -> None:
        self._update("cancel", {id: None})

    def cancelling(self) -> list[Row]:
        """Returns cancelled rows that the cluster may have received."""
        return self._run("cancelling")

    def mark_cancelled(self, tasks: Mapping[str, str | None]) -> None:
        """Completes cancellations. The value is the row's task, if the cluster knows one."""
        self._update("mark_cancelled", tasks)

    def invalid(self) -> list[Row]:
        """Returns the latest invalid rows."""
        return self._run("invalid")

    def count_invalid(self) -> int:
        """Returns the number of invalid rows, up to 100,000."""
        return int(self._run("count_invalid")[0]["count"])

    def counts(self) -> list[Row]:
        """Counts the rows of each kind and state, by reading the whole table."""
        return self._run("counts", sql.seconds("scan_ms"))

    def cancel_all(self, kind: str | None, invalid: bool) -> int:
        """Cancels the pending or the invalid rows, and returns their number."""
        return self._sweep_invalid("cancel_invalid", kind) if invalid else self._sweep("cancel_pending", kind)

    def resend(self, kind: str | None, since_ms: int | None) -> int:
        """Makes the invalid rows, or those sent within `since_ms`, pending again. Returns their number."""
        if since_ms is None:
            return self._sweep_invalid("resend_invalid", kind)
        end = self._run("sweep_end")[0]["ms"]
        return self._sweep("resend_sent", kind, start=end - since_ms, end=end)

    def _sweep_invalid(self, name: str, kind: str | None) -> int:
        """Updates the invalid rows in short transactions, without reading other rows."""
        end = self._run("sweep_end")[0]["ms"]
        count = 0
        while rows := self._run(name, end=end, kind=kind):
            count += len(rows)
        return count

    def _sweep(self, name: str, kind: str | None, **values: float) -> int:
        """Updates the matching rows in short transactions."""
        after = ""
        count = 0
        while last := self._run("next_range", after=after)[0]["id"]:
            count += len(self._run(name, after=after, last=last, kind=kind, **values))
            after = last
        return count

    def _update(self, name: str, rows: Mapping[str, object]) -> None:
        if rows:
            self._run(name, rows=_json.dumps(rows))

    def _run(self, name: str, timeout: float = TIMEOUT_SECONDS, /, **values: object) -> list[Row]:
        return self.database.run(self._texts(name), timeout, **values)

    def _texts(self, name: str) -> dict[sql.Dialect, str]:
        return {dialect: self.statements.text(name, dialect) for dialect in sql.DIALECTS}


def _keys(ids: Iterable[str]) -> str:
    return _json.dumps(dict.fromkeys(ids))
