"""The statements that move rows between their states.

```text
scheduled --> ready --> sent <--- cancelling    A row has `attempted_at` if the cluster may have received it.
    |          | `----> invalid     ^   |       Only a relay can complete the cancellation of such a row.
    `----------+--------------------'   v       If it cannot determine the outcome, the row becomes invalid.
               `--------------------> cancelled
```

Only ready rows are indexed by lane, so future rows add nothing to the cost of choosing the next ones.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from .. import _json
from . import schema
from .database import TIMEOUT_SECONDS, Database, Row, Statement

PENDING = ("scheduled", "ready")

# The number of rows that one statement promotes or deletes.
CHUNK_ROWS = 1000

KEEP_MS = 24 * 3600 * 1000
_SWEEP_ROWS = 5000
_SCAN_SECONDS = 600.0

# Matches the index `taskd_outbox_states`.
_TIME = "coalesce(done_at, due_at)"
_IS_EXPIRED = f"{_TIME} <= {{now}} - {KEEP_MS} * {{ms}}"

# Joins the keys of the JSON object `:rows`.
_GIVEN = "FROM {pairs}(:rows) AS given WHERE taskd_outbox.id = given.key"
_JOIN_GIVEN = "FROM {pairs}(:rows) AS given CROSS JOIN taskd_outbox WHERE taskd_outbox.id = given.key"

_CANCEL = """
    UPDATE taskd_outbox
    SET state = CASE WHEN attempted_at IS NULL THEN 'cancelled' ELSE 'cancelling' END, done_at = {now}"""

# In both SDKs, these start the errors of rows whose tasks may run.
UNKNOWN = "the outcome is unknown"
UNCANCELLED = "the outcome of the cancellation is unknown"
_IS_UNKNOWN, _IS_UNCANCELLED = (f"substr(error, 1, {len(it)}) = '{it}'" for it in (UNKNOWN, UNCANCELLED))
# A cancelled row is never submitted again, and a row that the cluster may have received keeps that time.
_RESEND = f"""
    UPDATE taskd_outbox SET task_id = NULL, error = NULL,
        state = CASE WHEN {_IS_UNCANCELLED} THEN 'cancelling' ELSE 'scheduled' END,
        done_at = CASE WHEN {_IS_UNCANCELLED} THEN {{now}} END,
        attempted_at = CASE WHEN state = 'sent' OR {_IS_UNKNOWN} OR {_IS_UNCANCELLED} THEN attempted_at END"""


def is_outcome_unknown(error: str | None) -> bool:
    """Returns whether a row's stored error states that its task may run."""
    return error is not None and error.startswith((UNKNOWN, UNCANCELLED))


def _ms_since(time: str) -> str:
    return f"CAST({{in_ms}} {{now}} - {time}) AS double precision)"


def _oldest(state: str) -> str:
    """Returns an expression for the age of the oldest row in a state."""
    return f"(SELECT {_ms_since(_TIME)} FROM taskd_outbox WHERE state = '{state}' ORDER BY {_TIME} LIMIT 1)"


def _queues(state: str, columns: str) -> str:
    """Returns the query `queues`, which reads one index entry for each kind and priority in a state."""
    first = f"(SELECT {columns} FROM taskd_outbox WHERE state = '{state}' {{}} ORDER BY {columns} LIMIT 1)"
    later = first.format("AND (kind, priority) > (queues.kind, queues.priority)")
    return f"""WITH RECURSIVE queues AS (
        {first.format("")} UNION ALL SELECT next.* FROM queues, LATERAL {later} AS next)"""


_AGES = "SELECT " + ", ".join(
    f"{_oldest(state)} AS {state}" for state in ("scheduled", "ready", "cancelling", "sent", "cancelled")
)

_HORIZON = "{now} + CASE WHEN kind IN (SELECT key FROM {pairs}(:crowded)) THEN 0 ELSE :ahead END * {ms}"
# Each kind and priority gets an equal share, so that none waits for the backlog of another.
_PROMOTE: Statement = {
    "postgresql": f"""
        {_queues("scheduled", "kind, priority, due_at")}, due AS (
            SELECT kind, priority, {_HORIZON} AS horizon, {CHUNK_ROWS - 1} / count(*) OVER () + 1 AS quota
            FROM queues WHERE due_at <= {_HORIZON}
        )
        UPDATE taskd_outbox SET state = 'ready' WHERE id = ANY (ARRAY(SELECT id FROM due, LATERAL (
            SELECT id FROM taskd_outbox
            WHERE state = 'scheduled' AND kind = due.kind AND priority = due.priority AND due_at <= horizon
            ORDER BY due_at LIMIT due.quota {{skip_locked}}
        ) AS oldest)) RETURNING 1""",
    "sqlite": f"""
        UPDATE taskd_outbox SET state = 'ready' WHERE state = 'scheduled' AND {_TIME} <= {_HORIZON}
        RETURNING 1""",
}

_QUEUES: Statement = {
    "postgresql": f"{_queues('ready', 'kind, priority')} SELECT * FROM queues",
    "sqlite": "SELECT DISTINCT kind, priority FROM taskd_outbox WHERE state = 'ready'",
}

_QUEUE = "FROM taskd_outbox WHERE state = 'ready' AND kind = :kind AND priority = :priority"
_NEXT_LANE = f"""coalesce(
    (SELECT lane {_QUEUE} AND lane > {{}} ORDER BY lane LIMIT 1),
    (SELECT lane {_QUEUE} ORDER BY lane LIMIT 1))"""
# The recursion visits one index entry per lane, and UNION ends it when the lanes repeat.
_PICK: Statement = {
    "postgresql": f"""
        WITH RECURSIVE cycle (lane) AS (
            SELECT {_NEXT_LANE.format(":after")} UNION SELECT {_NEXT_LANE.format("cycle.lane")} FROM cycle
        ), lanes AS (
            SELECT lane, row_number() OVER () AS place, (:count - 1) / count(*) OVER () + 1 AS quota
            FROM (SELECT lane FROM cycle LIMIT :count) AS visited
        )
        SELECT id, lane, bytes, turn = quota AS fills_quota FROM lanes, LATERAL (
            SELECT id, bytes, row_number() OVER () AS turn FROM (
                SELECT id, octet_length(document) AS bytes {_QUEUE} AND lane = lanes.lane
                ORDER BY due_at LIMIT lanes.quota
            ) AS oldest
        ) AS numbered ORDER BY turn, place LIMIT :count""",
    "sqlite": f"""
        SELECT id, lane, length(document) AS bytes, 0 AS fills_quota {_QUEUE}
        ORDER BY row_number() OVER (PARTITION BY lane ORDER BY due_at, rowid), lane <= :after, lane
        LIMIT :count""",
}

# An expiry beyond the lease's duration means that the database's clock was set back.
_IS_FREE = """(lease.holder = :holder OR
    lease.expires_at NOT BETWEEN {now} AND {now} + 2 * :duration * {ms})"""
_LEASE: Statement = {
    "postgresql": f"""
        INSERT INTO taskd_outbox_lease AS lease VALUES (1, :holder, {{now}} + :duration * {{ms}}, 0, :problem)
        ON CONFLICT (id) DO UPDATE SET
            holder = CASE WHEN {_IS_FREE} THEN excluded.holder ELSE lease.holder END,
            expires_at = CASE WHEN {_IS_FREE} THEN excluded.expires_at ELSE lease.expires_at END,
            problem = CASE WHEN {_IS_FREE} THEN excluded.problem ELSE lease.problem END,
            checks = lease.checks + CASE WHEN {_IS_FREE} THEN 0 ELSE 1 END
        RETURNING holder, checks""",
    # In SQLite, each write would disturb the application's transactions.
    "sqlite": "SELECT :holder AS holder, 0 AS checks",
}
_RELEASE: Statement = {
    "postgresql": """
        UPDATE taskd_outbox_lease SET expires_at = {now} - {ms}, problem = :problem WHERE holder = :holder""",
    "sqlite": "SELECT 1",
}
_HOLDER: Statement = {
    "postgresql": f"SELECT holder, problem, {_ms_since('expires_at')} AS expired_ms FROM taskd_outbox_lease",
    "sqlite": "SELECT 1 WHERE 0",
}

# Concurrent calls take turns. `CREATE INDEX IF NOT EXISTS` would wait for the application's transactions.
_CREATE: Statement = {
    "postgresql": f"""
        SELECT pg_advisory_xact_lock(hashtext('taskd_outbox'));
        DO $create$ BEGIN IF to_regclass('taskd_outbox') IS NULL THEN
            {schema.script("postgresql")}
        END IF; END $create$""",
    "sqlite": "BEGIN IMMEDIATE; {} COMMIT".format(
        schema.script("sqlite").replace(" taskd_outbox (\n", " IF NOT EXISTS taskd_outbox (\n")
    ).replace("CREATE INDEX", "CREATE INDEX IF NOT EXISTS"),
}

FIND = f"SELECT taskd_outbox.id, state, task_id, error, {_ms_since('due_at')} AS late_ms"


class Table:
    """All methods raise `DatabaseError`."""

    def __init__(self, database: Database) -> None:
        self.database = database
        self._run = database.run

    def create(self) -> None:
        self._run(_CREATE)

    def find(self, ids: Iterable[str], timeout: float = TIMEOUT_SECONDS) -> dict[str, Row]:
        return {row["id"]: row for row in self._run(f"{FIND} {_JOIN_GIVEN}", timeout, rows=_keys(ids))}

    def lease(self, holder: str, duration_ms: int, problem: str | None) -> Row:
        """Takes or renews the lease if possible. Returns its `holder`, and the number of failed `checks`."""
        return self._run(_LEASE, holder=holder, duration=duration_ms, problem=problem)[0]

    def release(self, holder: str, problem: str | None) -> None:
        self._run(_RELEASE, holder=holder, problem=problem)

    def holder(self) -> Row | None:
        return next(iter(self._run(_HOLDER)), None)

    def ages(self) -> dict[str, float | None]:
        """Returns the age of the oldest row in each state, in milliseconds. A future row's is negative."""
        return self._run(_AGES)[0]

    def promote(self, ahead_ms: int, crowded: Iterable[str]) -> int:
        """Makes scheduled rows ready, and returns their number. Rows of `crowded` kinds must be due."""
        return len(self._run(_PROMOTE, ahead=ahead_ms, crowded=_keys(crowded)))

    def expired(self, state: str) -> list[Row]:
        """Returns the oldest rows that have been in a final state for a day."""
        statement = f"""
            SELECT id, task_id FROM taskd_outbox WHERE state = :state AND {_IS_EXPIRED}
            ORDER BY {_TIME} LIMIT {CHUNK_ROWS}"""
        return self._run(statement, state=state)

    def prune(self, ids: Iterable[str], kept: Iterable[str]) -> None:
        """Retains the expired rows `kept` for another day, and deletes the others among `ids`."""
        condition = f"state || '' IN ('sent', 'cancelled') AND {_IS_EXPIRED}"
        self._update(
            f"UPDATE taskd_outbox SET done_at = {{now}} {_GIVEN} AND {condition}", dict.fromkeys(kept)
        )
        rows = f"SELECT taskd_outbox.id {_JOIN_GIVEN} AND {condition} {{skip_locked}}"
        self._update(f"DELETE FROM taskd_outbox WHERE id IN ({rows})", dict.fromkeys(ids))

    def queues(self) -> dict[str, list[int]]:
        """Returns the priorities of the ready rows of each kind, in descending order."""
        queues: dict[str, list[int]] = {}
        for row in sorted(self._run(_QUEUES), key=lambda row: -row["priority"]):
            queues.setdefault(row["kind"], []).append(row["priority"])
        return queues

    def pick(self, kind: str, priority: int, after: str, count: int) -> list[Row]:
        """Returns the oldest ready rows of the lanes in turn, starting with the lane that follows `after`."""
        return self._run(_PICK, kind=kind, priority=priority, after=after, count=count)

    def claim(self, ids: list[str], bytes_max: int) -> list[Row]:
        """Records that pending rows are about to be submitted, and returns them in order.

        `doubt_ms` is the time since an earlier attempt whose outcome is unknown. A larger document than
        `bytes_max` is omitted. `claim` identifies this attempt, because each later one changes the time.
        """
        # The documents are read separately, because rows stay locked until the response has been sent.
        statement = f"""
            UPDATE taskd_outbox SET attempted_at = coalesce(attempted_at - {{ms}}, {{now}}) WHERE id IN (
                SELECT taskd_outbox.id {_JOIN_GIVEN} AND state || '' IN {PENDING} {{skip_locked}}
            ) RETURNING id, CAST(attempted_at AS text) AS claim, {_ms_since("attempted_at")} AS doubt_ms"""
        claimed = {row["id"]: row for row in self._run(statement, rows=_keys(ids))}
        statement = f"""
            SELECT taskd_outbox.id, kind, {_ms_since("due_at")} AS late_ms,
                CASE WHEN {{bytes}}(document) <= :bytes THEN document END AS document {_JOIN_GIVEN}"""
        found = {row["id"]: row for row in self._run(statement, rows=_keys(claimed), bytes=bytes_max)}
        return [claimed[id] | found[id] for id in ids if id in found]

    def unclaim(self, claims: Mapping[str, str]) -> None:
        """Records that the cluster has not stored the rows, unless they have been claimed again."""
        statement = f"""
            UPDATE taskd_outbox SET attempted_at = NULL,
                state = CASE state WHEN 'cancelling' THEN 'cancelled' ELSE state END
            {_GIVEN} AND task_id IS NULL AND CAST(attempted_at AS text) = given.value"""
        self._update(statement, claims)

    def mark_sent(self, tasks: Mapping[str, str]) -> None:
        """Records the task of each row. A cancellation in the meantime remains to be forwarded."""
        statement = f"""
            UPDATE taskd_outbox SET task_id = given.value, done_at = {{now}}, error = NULL,
                state = CASE
                    WHEN state IN ('cancelling', 'cancelled') OR {_IS_UNCANCELLED} THEN 'cancelling'
                    ELSE 'sent' END
            {_GIVEN} AND task_id IS NULL"""
        self._update(statement, tasks)

    def with_fields(self, ids: list[str], fields: Iterable[str]) -> list[str]:
        """Returns the rows whose documents have one of the fields."""
        # Within a JSON string, the quotation marks would be escaped.
        has_field = " OR ".join(f"""replace(document, '"{field}":', '') <> document""" for field in fields)
        statement = f"SELECT taskd_outbox.id {_JOIN_GIVEN} AND ({has_field})"
        return [row["id"] for row in self._run(statement, rows=_keys(ids))] if ids else []

    def mark_invalid(self, errors: Mapping[str, str], is_cancelling: bool) -> None:
        state = "= 'cancelling' AND task_id IS NULL" if is_cancelling else f"IN {PENDING}"
        statement = f"""
            UPDATE taskd_outbox SET state = 'invalid', error = given.value, done_at = {{now}}
            {_GIVEN} AND state || '' {state}"""
        self._update(statement, errors)

    def cancel(self, id: str) -> None:
        self._update(f"{_CANCEL} {_GIVEN} AND state || '' IN {PENDING}", {id: None})

    def cancelling(self) -> list[Row]:
        """Returns cancelled rows that the cluster may have received."""
        return self._run(f"""
            SELECT id, kind, task_id, COALESCE({_ms_since("done_at")}, 0) AS age_ms,
                COALESCE({_ms_since("attempted_at")}, 0) AS doubt_ms
            FROM taskd_outbox WHERE state = 'cancelling' ORDER BY {_TIME} LIMIT {CHUNK_ROWS}""")

    def mark_cancelled(self, tasks: Mapping[str, str | None]) -> None:
        """Completes cancellations. The value is the row's task, if the cluster knows one."""
        statement = f"""
            UPDATE taskd_outbox SET task_id = given.value,
                state = CASE WHEN given.value IS NULL THEN 'cancelled' ELSE 'sent' END
            {_GIVEN} AND state || '' = 'cancelling' AND (task_id IS NULL OR given.value IS NOT NULL)"""
        self._update(statement, tasks)

    def invalid(self, count: int) -> list[Row]:
        """Returns the latest invalid rows."""
        statement = f"""
            SELECT id, kind, error FROM taskd_outbox WHERE state = 'invalid'
            ORDER BY {_TIME} DESC LIMIT :count"""
        return self._run(statement, count=count)

    def count_invalid(self) -> int:
        """Returns the number of invalid rows, up to 100,000."""
        rows = f"SELECT 1 FROM taskd_outbox WHERE state = 'invalid' ORDER BY {_TIME} LIMIT 100000"
        return int(self._run(f"SELECT count(*) AS count FROM ({rows}) AS invalid")[0]["count"])

    def counts(self) -> list[Row]:
        """Counts the rows of each kind and state, by reading the whole table."""
        statement = "SELECT kind, state, count(*) AS count FROM taskd_outbox GROUP BY 1, 2 ORDER BY 1, 2"
        return self._run(statement, _SCAN_SECONDS)

    def cancel_all(self, kind: str | None, invalid: bool) -> int:
        """Cancels the pending or the invalid rows, and returns their number."""
        if invalid:
            return sum(self._sweep_invalid("UPDATE taskd_outbox SET state = 'cancelled'", kind))
        return sum(self._sweep(_CANCEL, f"IN {PENDING}", kind))

    def resend(self, kind: str | None, since_ms: int | None) -> int:
        """Makes the invalid rows, or those sent within `since_ms`, pending again. Returns their number."""
        if since_ms is None:
            return sum(self._sweep_invalid(_RESEND, kind))
        end = self._now_ms()
        sent = "= 'sent' AND done_at BETWEEN {epoch} + :start * {ms} AND {epoch} + :end * {ms}"
        return sum(self._sweep(_RESEND, sent, kind, start=end - since_ms, end=end))

    def _now_ms(self) -> float:
        """Returns a fixed end for a sweep, which must not update a row twice."""
        return float(self._run(f"SELECT {_ms_since('{epoch}')} AS ms")[0]["ms"]) + 1

    def _sweep_invalid(self, update: str, kind: str | None) -> Iterator[int]:
        """Updates the invalid rows in short transactions, without reading other rows."""
        statement = f"""{update} WHERE state || '' = 'invalid' AND id IN (
            SELECT id FROM taskd_outbox WHERE state = 'invalid' AND {_TIME} <= {{epoch}} + :end * {{ms}}
            AND kind || '' = coalesce(:kind, kind) ORDER BY {_TIME} LIMIT {_SWEEP_ROWS}) RETURNING 1"""
        end = self._now_ms()
        while count := len(self._run(statement, end=end, kind=kind)):
            yield count

    def _sweep(self, update: str, state: str, kind: str | None, **values: Any) -> Iterator[int]:
        """Updates the matching rows in short transactions."""
        ids = f"SELECT id FROM taskd_outbox WHERE id > :after ORDER BY id LIMIT {_SWEEP_ROWS}"
        statement = f"""{update} WHERE id > :after AND id <= :last
            AND kind || '' = coalesce(:kind, kind) AND state || '' {state} RETURNING 1"""
        after = ""
        while last := self._run(f"SELECT max(id) AS id FROM ({ids}) AS ids", after=after)[0]["id"]:
            yield len(self._run(statement, after=after, last=last, kind=kind, **values))
            after = last

    def _update(self, statement: str, rows: Mapping[str, object]) -> None:
        # In these statements, `state || ''` leaves the primary key as the only usable index.
        if rows:
            self._run(statement, rows=_json.dumps(rows))


def _keys(ids: Iterable[str]) -> str:
    return _json.dumps(dict.fromkeys(ids))
