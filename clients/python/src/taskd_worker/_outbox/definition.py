"""The tables, statements and limits of the outbox in both SDKs.

The TypeScript SDK has a copy of `TEXT` in `src/outbox/definition.ts`. To update it, run
`python3 clients/python/copy_outbox_definition.py`.
"""

TEXT = """
-- An entry is "name: text", and continues on indented lines. "name.sqlite" replaces it for SQLite.
-- {name} inserts another entry, and {name argument} also replaces each @ in that entry. ":name" is a
-- parameter. The SDKs define {outbox} and {lease}, the qualified tables, and {schema}, which can be empty.

-- TIMES

statement_ms: 10000
-- For a statement that reads the whole table.
scan_ms: 600000
-- For the retries of a relay's request. It ends well before the lease does.
request_ms: 5000
lease_ms: 10000
renew_ms: 2000
-- The pauses after a round without and with rows.
idle_ms: 100
busy_ms: 20
-- The interval of reports to the cluster, and of retries after an error or a full log.
report_ms: 1000
-- The intervals at which a relay counts invalid rows, retries without a grant or without the archive, and
-- repeats a log message.
count_ms: 5000
denied_ms: 5000
archive_ms: 30000
log_ms: 60000
-- The longest pause of a relay whose table belongs to another cluster. Its session must not expire.
foreign_ms: 10000
-- Standby relays adapt their interval, so that together they check the lease about twice per second.
check_ms: 500
standby_min_ms: 1000
standby_max_ms: 30000
-- A longer stall of a kind is recorded for the next holder of the lease.
stall_ms: 5000
-- Rows are submitted this early, unless half of their kind's window is in use.
ahead_ms: 60000
-- A submission of a relay that has died can arrive for this long.
in_flight_ms: 15000
-- By default, the cluster retains an ID for a day, or until 500,000 later tasks have been purged. A busy
-- cluster can reach that number within this time.
doubt_ms: 300000
-- Covers the time from a claim to its submission, and the drift between the database and the leader.
doubt_margin_ms: 60000
-- The retention of sent and cancelled rows, and the time for which expired rows are collected.
keep_ms: 86400000
prune_ms: 60000
-- A handle tries the cluster for this long before it reads the table, and polls a row within these bounds.
quick_ms: 1000
poll_min_ms: 30
poll_max_ms: 2000
-- The delay before a relay process is restarted doubles between these bounds, unless it has run for longer.
restart_min_ms: 1000
restart_max_ms: 30000
-- The time that a relay has to finish its round and release its lease. Killing it loses nothing.
stop_ms: 2000
-- For reading a large document. A longer upload is reported, and failed ones are retried at least this often.
read_ms: 120000
upload_ms: 10000

-- SIZES

-- The rows that a statement inserts, promotes or deletes, and that a round submits in order.
chunk_rows: 1000
-- Another row is added to an insertion while it has fewer characters.
insert_characters: 1000000
-- The rows that a command updates in one transaction.
sweep_rows: 5000
-- A kind with more due rows is treated as beyond its window. The limit bounds the rows that a round sorts,
-- and the time for which a burst delays other kinds.
ordered_rows: 10000
-- The same limit for all kinds together, of which each kind with due rows has an equal share.
ordered_rows_total: 40000
-- The smallest share of a round for a kind that is beyond its window.
share_rows: 20
-- The limit of the worker protocol.
sync_kinds: 256
-- Half of the limit for the payloads of one request. Only the document of a large row can exceed it.
batch_max_bytes: 2097152
batch_min_bytes: 16384
-- A row is large if its payload has to be uploaded. Escapes can triple the 32 MiB of a payload.
large_max_bytes: 104857600
-- The large rows that a statement deletes.
prune_large_rows: 16

-- TABLES

outbox_table:
    CREATE TABLE {outbox} (
        id text COLLATE "C" PRIMARY KEY CHECK (id ~ '^[0-9a-f]+$' AND length(id) = 32),
        kind text COLLATE "C" NOT NULL CHECK (kind ~ '^[A-Za-z0-9._-]+$' AND length(kind) <= 64),
        priority integer NOT NULL,
        lane text COLLATE "C" NOT NULL,
        state text COLLATE "C" NOT NULL,
        due_at timestamptz NOT NULL,
        attempted_at timestamptz,
        done_at timestamptz,
        task_id text,
        error text,
        document text NOT NULL
    ) WITH (
        fillfactor = 90,
        autovacuum_vacuum_scale_factor = 0.01,
        autovacuum_vacuum_threshold = 10000,
        vacuum_index_cleanup = on
    )
-- Times are in milliseconds since 1970.
outbox_table.sqlite:
    CREATE TABLE {outbox} (
        id text PRIMARY KEY,
        kind text NOT NULL,
        priority integer NOT NULL,
        lane text NOT NULL,
        state text NOT NULL,
        due_at real NOT NULL,
        attempted_at real,
        done_at real,
        task_id text,
        error text,
        document text NOT NULL
    )
lease_table:
    CREATE TABLE {lease} (
        id integer PRIMARY KEY CHECK (id = 1),
        holder text NOT NULL,
        expires_at timestamptz NOT NULL,
        checks bigint NOT NULL,
        problem text
    )
-- Only ready rows are indexed by lane, so future rows add nothing to the cost of choosing the next ones.
ready_index: kind, priority, lane, due_at
scheduled_index: kind, priority, due_at
time: coalesce(done_at, due_at)
tables:
    {outbox_table};
    CREATE INDEX taskd_outbox_lanes ON {outbox} ({ready_index}) WHERE state = 'ready';
    CREATE INDEX taskd_outbox_states ON {outbox} (state, {time});
    CREATE INDEX taskd_outbox_due ON {outbox} ({scheduled_index}) WHERE state = 'scheduled';
    {lease_table};
tables.sqlite:
    {outbox_table};
    CREATE INDEX taskd_outbox_lanes ON {outbox} ({ready_index}) WHERE state = 'ready';
    CREATE INDEX taskd_outbox_states ON {outbox} (state, {time});
create_schema: CREATE SCHEMA IF NOT EXISTS "{schema}";
-- Concurrent calls take turns. IF NOT EXISTS would wait for the application's transactions in the case of an
-- index, and would need the privilege to create a schema even if it exists.
create:
    SELECT pg_advisory_xact_lock(hashtext('taskd_outbox'));
    DO $create$ BEGIN
        IF '{schema}' <> '' AND NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = '{schema}') THEN
            EXECUTE 'CREATE SCHEMA "{schema}"';
        END IF;
        IF to_regclass('{outbox}') IS NULL THEN {tables} END IF;
    END $create$
-- The SDK adds IF NOT EXISTS.
create.sqlite: BEGIN IMMEDIATE; {tables} COMMIT

-- SETTINGS

-- The server must also time out, or statements that wait for a lock would accumulate there.
settings: SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL statement_timeout = :timeout;
-- The statistics of a queue are always outdated, and a plan without the intended index reads the backlog.
use_indexes:
    SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; SET LOCAL enable_sort = off;
    SET LOCAL enable_hashjoin = off; SET LOCAL jit = off;

-- EXPRESSIONS

now: statement_timestamp()
now.sqlite: ((julianday('now') - 2440587.5) * 86400000)
epoch: timestamptz 'epoch'
epoch.sqlite: 0
ms: interval '1 millisecond'
ms.sqlite: 1
ms_since: CAST(1000 * extract(epoch FROM {now} - @) AS double precision)
ms_since.sqlite: ({now} - @)
now_ms: CAST(1000 * extract(epoch FROM {now}) AS double precision)
now_ms.sqlite: {now}
horizon: {now} + {ahead_ms} * {ms}
bytes: octet_length(document)
bytes.sqlite: length(document)
skip_locked: FOR UPDATE OF taskd_outbox SKIP LOCKED
skip_locked.sqlite:
pairs: json_each_text(@)
pairs.sqlite: json_each(@)
-- The number that a JSON object has for a kind.
of_kind: CAST(CAST(@ AS jsonb) ->> kind AS integer)
of_kind.sqlite: json_extract(@, '$."' || kind || '"')
-- Join the rows whose IDs are the keys of a JSON object.
given: FROM {pairs :rows} AS given WHERE taskd_outbox.id = given.key
join_given: FROM {pairs :rows} AS given CROSS JOIN {outbox} WHERE taskd_outbox.id = given.key
-- The concatenation leaves the primary key as the only usable index.
state: state || ''
is_pending: {state} IN ('scheduled', 'ready')
is_expired: {time} <= {now} - {keep_ms} * {ms}
is_selected: kind || '' = coalesce(:kind, kind)
-- These texts start the errors of rows whose tasks may run.
unknown: the outcome is unknown
uncancelled: the outcome of the cancellation is unknown
is_unknown: substr(error, 1, length('{unknown}')) = '{unknown}'
is_uncancelled: substr(error, 1, length('{uncancelled}')) = '{uncancelled}'
-- The lane of all rows with a debounce. With a lane for each fairness key, an older payload could go last.
debounced: debounce-
is_debounced: @ = '{debounced}'

-- HELD ROWS
--
-- A large row, and a small one that must not overtake it, is held: it stays scheduled, and its due_at is
-- hold_ms (4,380 years) late. Older relays, which would make a large row invalid, therefore never choose it,
-- while their handles and commands can still find, cancel and resend it. Its lane is one of these two names,
-- followed by hashes of the keys that order it, with a space before each.

hold_ms: 138240000000000
large_lane: held-large
small_lane: held-small
is_held: substr(lane, 1, 5) = 'held-'
is_large: substr(lane, 1, 10) = '{large_lane}'
hold: {hold_ms} * {ms}
due: (CASE WHEN {is_held} THEN due_at - {hold} ELSE due_at END)
late_ms: CAST(1000 * extract(epoch FROM {now} - {due}) AS double precision)
late_ms.sqlite: ({now} - {due})
-- A number that orders held and other rows.
turn: CAST(1000 * extract(epoch FROM {due}) AS double precision)
turn.sqlite: taskd_outbox.rowid
shown_state: CASE WHEN state = 'scheduled' AND {is_held} AND {due} <= {now} THEN 'ready' ELSE state END
due_held:
    FROM {outbox} WHERE state = 'scheduled' AND {time} BETWEEN {epoch} + {hold} AND {now} + {hold}
    AND {is_held} ORDER BY {time}
held_age: (SELECT {late_ms} {due_held} LIMIT 1)
-- SQLite would read a large document to measure it.
held:
    SELECT id, kind, lane, {turn} AS turn, {is_large} AS is_large,
        CASE WHEN {is_large} THEN 0 ELSE {bytes} END AS bytes
    {due_held} LIMIT {ordered_rows}
mark_held:
    UPDATE {outbox} SET state = 'scheduled', due_at = due_at + {hold}, lane = given.value
    {given} AND {is_pending} AND NOT {is_held}
large_document:
    SELECT kind, CASE WHEN {bytes} <= {large_max_bytes} THEN document END AS document
    FROM {outbox} WHERE id = :id
-- Returns a row if a ready one precedes a held one, other than in the given kinds.
preceding:
    SELECT 1 FROM (
        SELECT kind FROM {outbox} WHERE state = 'ready' AND {precedes}
        ORDER BY {time} DESC LIMIT {ordered_rows_total}
    ) AS earlier WHERE {of_kind :kinds} IS NULL LIMIT 1
precedes: {time} < (SELECT {due} FROM {outbox} WHERE id = :id)
precedes.sqlite: rowid < (SELECT rowid FROM {outbox} WHERE id = :id)

-- INSERTION

-- A delay counts from the database's time, so the clock of the application does not matter. Each row is due
-- a microsecond after the previous one, which is less than its insertion takes.
insert:
    INSERT INTO {outbox} (id, kind, priority, lane, state, due_at, document)
    SELECT id, kind, priority, lane, state, greatest(
        {now} + delay_ms * {ms} + ordinality * interval '1 microsecond', {epoch} + at_ms * {ms}
    ), document
    FROM ROWS FROM (json_to_recordset(CAST(CAST(:rows AS text) AS json)) AS (
        id text, kind text, priority integer, lane text, state text,
        delay_ms double precision, at_ms double precision, document text
    )) WITH ORDINALITY AS given
-- The rowid orders the rows of one millisecond.
insert.sqlite:
    INSERT INTO {outbox} (id, kind, priority, lane, state, due_at, document)
    SELECT {field id}, {field kind}, {field priority}, {field lane}, {field state},
        max({now} + {field delay_ms}, {field at_ms}), {field document}
    FROM json_each(:rows) ORDER BY key
field.sqlite: json_extract(value, '$.@')
insert_returning: {insert} RETURNING 1 AS inserted

-- OWNER
--
-- The owner row is not a task. It has the cluster in task_id, a random ID of the outbox in document, and
-- the times since which kinds have been stalled in error. Older relays ignore its state.

owner_id: '00000000000000000000000000000000'
insert_owner:
    INSERT INTO {outbox} (id, kind, priority, lane, state, due_at, task_id, document)
    VALUES ({owner_id}, 'taskd.owner', 0, '', 'owner', {now}, :cluster, :token)
own: {insert_owner} ON CONFLICT (id) DO NOTHING
adopt: {insert_owner} ON CONFLICT (id) DO UPDATE SET task_id = excluded.task_id, error = NULL
record_stalls: UPDATE {outbox} SET error = :stalls WHERE id = {owner_id}
owner: SELECT task_id AS cluster FROM {outbox} WHERE id = {owner_id}

age: (SELECT {ms_since coalesce(done_at, due_at)} FROM {outbox} WHERE state = '@' ORDER BY {time} LIMIT 1)
latest: (SELECT {ms_since done_at} FROM {outbox} WHERE state = '@' ORDER BY {time} DESC LIMIT 1)
survey:
    SELECT {now_ms} AS now_ms, {age scheduled} AS scheduled, {age ready} AS ready,
        {age cancelling} AS cancelling, {age sent} AS sent, {age cancelled} AS cancelled,
        {held_age} AS held, {latest sent} AS latest_sent, {latest invalid} AS latest_invalid,
        task_id AS cluster, document AS token, error AS stalls, {outbox_id} AS outbox_id,
        {was_served} AS was_served, {may_insert} AS may_insert
    FROM (SELECT 1) AS one LEFT JOIN {outbox} ON id = {owner_id}
-- The ID is TABLE.SERVER. A copy in another database or schema differs in the first part, and one on another
-- server in the second. Unlike the system identifier, the start time differs between storage snapshots.
outbox_id:
    left(encode(sha256(convert_to(document || '/' || current_database() || '/' || (
        SELECT CAST(CAST(relnamespace AS regnamespace) AS text) FROM pg_class
        WHERE oid = to_regclass('{outbox}')
    ), 'UTF8')), 'hex'), 32)
    || '.' || to_hex(CAST(1000000 * extract(epoch FROM pg_postmaster_start_time()) AS bigint))
-- The SDK combines it with the identity of the file.
outbox_id.sqlite: document
was_served: EXISTS (SELECT FROM {lease} WHERE id = 1)
was_served.sqlite: false
may_insert: has_table_privilege('{outbox}', 'INSERT')
may_insert.sqlite: true

-- LEASE

-- An expiry beyond the lease's duration means that the database's clock was set back.
-- A holder renames itself when the cluster has assigned it a name.
-- A holder without a problem writes an empty one. Older relays write NULL, and lose the lease for a held row.
is_free:
    (lease.holder IN (:holder, :previous) OR (lease.problem IS NULL AND {held_age} IS NOT NULL)
        OR lease.expires_at NOT BETWEEN {now} AND {now} + 2 * {lease_ms} * {ms})
taken: @ = CASE WHEN {is_free} THEN excluded.@ ELSE lease.@ END
take_lease:
    INSERT INTO {lease} AS lease VALUES (1, :holder, {now} + {lease_ms} * {ms}, 0, coalesce(:problem, ''))
    ON CONFLICT (id) DO UPDATE SET {taken holder}, {taken expires_at}, {taken problem},
        checks = lease.checks + CASE WHEN {is_free} THEN 0 ELSE 1 END
    RETURNING holder, CAST(checks AS double precision) AS checks
-- In SQLite, each write would disturb the application's transactions.
take_lease.sqlite: SELECT :holder AS holder, 0 AS checks
release_lease: UPDATE {lease} SET expires_at = {now} - {ms}, problem = :problem WHERE holder = :holder
release_lease.sqlite: SELECT 1
holder: SELECT holder, problem, {ms_since expires_at} AS expired_ms FROM {lease}
holder.sqlite: SELECT 1 WHERE false

-- CHOOSING ROWS

-- Reads one index entry for each kind and priority in a state.
queues_in:
    @_queues AS (
        (SELECT kind, priority, due_at FROM {outbox} WHERE state = '@' ORDER BY {@_index} LIMIT 1)
        UNION ALL SELECT next.* FROM @_queues AS previous, LATERAL (
            SELECT kind, priority, due_at FROM {outbox}
            WHERE state = '@' AND (kind, priority) > (previous.kind, previous.priority)
            ORDER BY {@_index} LIMIT 1
        ) AS next
    )
with_queues:
    WITH RECURSIVE {queues_in ready}, {queues_in scheduled}, queues AS (
        SELECT kind, priority, true AS is_due FROM ready_queues
        UNION ALL SELECT kind, priority, due_at <= {now} FROM scheduled_queues WHERE due_at <= {horizon}
    )
with_queues.sqlite:
    WITH pending AS (
        SELECT rowid AS position, id, kind, {bytes} AS bytes, priority, due_at,
            state = 'ready' OR due_at <= {now} AS is_due
        FROM {outbox} WHERE state = 'ready' OR (state = 'scheduled' AND {time} <= {horizon})
    ), queues AS (SELECT DISTINCT kind, priority, is_due FROM pending)
queues: {with_queues} SELECT * FROM queues

-- Each kind and priority gets an equal share, so that none waits for the backlog of another.
promote:
    WITH RECURSIVE {queues_in scheduled}, due AS (
        SELECT kind, priority, ({chunk_rows} - 1) / count(*) OVER () + 1 AS quota
        FROM scheduled_queues WHERE due_at <= {now}
    )
    UPDATE {outbox} SET state = 'ready' WHERE id = ANY (ARRAY(SELECT id FROM due, LATERAL (
        SELECT id FROM {outbox}
        WHERE state = 'scheduled' AND kind = due.kind AND priority = due.priority AND due_at <= {now}
        ORDER BY due_at LIMIT due.quota {skip_locked}
    ) AS oldest)) RETURNING 1
promote.sqlite: UPDATE {outbox} SET state = 'ready' WHERE state = 'scheduled' AND {time} <= {now} RETURNING 1

-- Returns one row of each kind whose due rows do not fit its room, and then the oldest rows of the other
-- kinds. All come from one snapshot, which has either all rows of a transaction or none. Future rows are
-- included while a kind has fewer rows than its spare. At most room + 1 rows of each queue are read.
oldest:
    {with_queues}, kinds AS (
        SELECT kind, coalesce({of_kind :rooms}, {ordered_rows}) AS room,
            coalesce({of_kind :spares}, 0) AS spare
        FROM queues GROUP BY kind
    ), numbered AS (
        SELECT id, kinds.kind, bytes, due_at, position, is_due, spare,
            row_number() OVER (PARTITION BY kinds.kind ORDER BY due_at, position) AS number,
            count(*) FILTER (WHERE is_due) OVER (PARTITION BY kinds.kind) <= room AS fits
        FROM {candidates}
    )
    SELECT id, kind, bytes, fits FROM numbered
    WHERE CASE WHEN fits THEN is_due OR number <= spare ELSE number = 1 END
    ORDER BY fits, due_at, position LIMIT {chunk_rows} + (SELECT count(*) FROM kinds)
-- If the ready rows alone exceed the room, a room of 0 has the same result and saves sorting them. OFFSET 0
-- makes PostgreSQL check this only once.
candidates:
    (
        SELECT kind, spare, coalesce((
            SELECT 0 FROM {outbox} WHERE state = 'ready' AND kind = kinds.kind
            ORDER BY {ready_index} OFFSET room LIMIT 1
        ), room) AS room FROM kinds WHERE room > 0 OFFSET 0
    ) AS kinds, LATERAL (
        (
            SELECT id, {bytes} AS bytes, due_at, 0 AS position, true AS is_due FROM {outbox}
            WHERE state = 'ready' AND kind = kinds.kind ORDER BY {ready_index} LIMIT room + 1
        ) UNION ALL SELECT next.* FROM scheduled_queues AS queue, LATERAL (
            SELECT id, {bytes}, due_at, 0, due_at <= {now} FROM {outbox}
            WHERE state = 'scheduled' AND kind = queue.kind AND priority = queue.priority
                AND due_at <= CASE WHEN spare > 0 THEN {horizon} ELSE {now} END
            ORDER BY due_at LIMIT room + 1
        ) AS next WHERE queue.kind = kinds.kind
    ) AS pending
candidates.sqlite: kinds JOIN pending ON pending.kind = kinds.kind AND room > 0

ready_of_kind: FROM {outbox} WHERE state = 'ready' AND kind = :kind
queue: {ready_of_kind} AND priority = :priority
next_lane:
    coalesce(
        (SELECT lane {queue} AND lane > @ ORDER BY lane LIMIT 1), (SELECT lane {queue} ORDER BY lane LIMIT 1)
    )
-- Returns the oldest ready rows of the lanes in turn. The recursion visits one index entry per lane, and
-- UNION ends it when the lanes repeat. A debounced lane includes its rows of all priorities, because an older
-- payload must not follow a newer one.
pick:
    WITH RECURSIVE priorities AS (
        (SELECT priority {ready_of_kind} ORDER BY {ready_index} LIMIT 1)
        UNION ALL SELECT next.priority FROM priorities AS previous, LATERAL (
            SELECT priority {ready_of_kind} AND priority > previous.priority ORDER BY {ready_index} LIMIT 1
        ) AS next
    ), cycle (lane) AS (
        SELECT {next_lane :after} UNION SELECT {next_lane cycle.lane} FROM cycle
    ), lanes AS (
        SELECT lane, row_number() OVER () AS place, (:count - 1) / count(*) OVER () + 1 AS quota
        FROM (SELECT lane FROM cycle LIMIT :count) AS visited
    )
    SELECT id, lane, bytes, turn = quota AS fills_quota FROM lanes, LATERAL (
        SELECT id, bytes, row_number() OVER (ORDER BY due_at) AS turn FROM priorities, LATERAL (
            SELECT id, due_at, {bytes} AS bytes FROM {outbox}
            WHERE state = 'ready' AND kind = :kind AND priority = priorities.priority AND lane = lanes.lane
            ORDER BY due_at LIMIT lanes.quota
        ) AS oldest WHERE priority = :priority OR {is_debounced lanes.lane}
    ) AS numbered WHERE turn <= quota ORDER BY turn, place LIMIT :count
pick.sqlite:
    SELECT id, lane, {bytes} AS bytes, false AS fills_quota FROM {outbox}
    WHERE state = 'ready' AND kind = :kind
        AND (priority = :priority OR ({is_debounced lane} AND lane IN (SELECT lane {queue})))
    ORDER BY row_number() OVER (PARTITION BY lane ORDER BY due_at, rowid), lane <= :after, lane LIMIT :count

-- DELIVERY

claim:
    UPDATE {outbox} SET attempted_at = coalesce(attempted_at - {ms}, {now})
    WHERE id IN (SELECT taskd_outbox.id {join_given} AND {is_pending} {skip_locked})
    RETURNING id, CAST(attempted_at AS text) AS claim, {ms_since attempted_at} AS doubt_ms
-- The documents are read separately, because rows stay locked until the response has been sent.
documents:
    SELECT taskd_outbox.id, kind, {late_ms} AS late_ms,
        CASE WHEN {held_age} IS NOT NULL THEN {turn} END AS turn,
        CASE WHEN {is_large} THEN NULL WHEN {bytes} <= {batch_max_bytes} THEN document END AS document
    {join_given} ORDER BY {inserted_at}
-- A row with a future start time has no record of its insertion, and counts as inserted at that time.
inserted_at:
    {due} - CASE WHEN {is_large} THEN 0
        ELSE coalesce(CAST(substring(document FROM '"delay":"([0-9]{1,12})ms"') AS bigint), 0) END * {ms}
inserted_at.sqlite: taskd_outbox.rowid
unclaim:
    UPDATE {outbox}
    SET attempted_at = NULL, state = CASE state WHEN 'cancelling' THEN 'cancelled' ELSE state END
    {given} AND task_id IS NULL AND CAST(attempted_at AS text) = given.value
mark_sent:
    UPDATE {outbox} SET task_id = given.value, done_at = {now}, error = NULL,
        state = CASE WHEN state IN ('cancelling', 'cancelled') OR {is_uncancelled} THEN 'cancelling'
            ELSE 'sent' END
    {given} AND task_id IS NULL
invalidate: UPDATE {outbox} SET state = 'invalid', error = given.value, done_at = {now} {given}
mark_invalid: {invalidate} AND {is_pending}
mark_uncancelled: {invalidate} AND {state} = 'cancelling' AND task_id IS NULL
-- Within a JSON string, the quotation marks would be escaped.
with_fields:
    SELECT taskd_outbox.id {join_given} AND EXISTS (
        SELECT 1 FROM {pairs :fields} AS field
        WHERE replace(document, '"' || field.key || '":', '') <> document
    )

-- HANDLES AND CANCELLATION

found: taskd_outbox.id, {shown_state} AS state, task_id, error, {late_ms} AS late_ms, {is_large} AS is_large
find: SELECT {found} {join_given} AND {state} <> 'owner'
find_document: SELECT {found}, document FROM {outbox} WHERE id = :id AND {state} <> 'owner'
set_cancelled:
    UPDATE {outbox}
    SET state = CASE WHEN attempted_at IS NULL THEN 'cancelled' ELSE 'cancelling' END, done_at = {now}
cancel: {set_cancelled} {given} AND {is_pending}
cancelling:
    SELECT id, kind, task_id, coalesce({ms_since done_at}, 0) AS age_ms,
        coalesce({ms_since attempted_at}, 0) AS doubt_ms
    FROM {outbox} WHERE state = 'cancelling' ORDER BY {time} LIMIT {chunk_rows}
mark_cancelled:
    UPDATE {outbox}
    SET task_id = given.value, state = CASE WHEN given.value IS NULL THEN 'cancelled' ELSE 'sent' END
    {given} AND {state} = 'cancelling' AND (task_id IS NULL OR given.value IS NOT NULL)

-- RETENTION

expired:
    SELECT id, task_id, {is_large} AS is_large FROM {outbox}
    WHERE state = :state AND {is_expired} ORDER BY {time} LIMIT {chunk_rows}
is_prunable: {state} IN ('sent', 'cancelled') AND {is_expired}
retain: UPDATE {outbox} SET done_at = {now} {given} AND {is_prunable}
prune: DELETE FROM {outbox} WHERE id IN (SELECT taskd_outbox.id {join_given} AND {is_prunable} {skip_locked})

-- STATUS AND COMMANDS

invalid: SELECT id, kind, error FROM {outbox} WHERE state = 'invalid' ORDER BY {time} DESC LIMIT 10
count_invalid:
    SELECT CAST(count(*) AS integer) AS count
    FROM (SELECT 1 FROM {outbox} WHERE state = 'invalid' ORDER BY {time} LIMIT 100000) AS invalid
counts:
    SELECT kind, {shown_state} AS state, CAST(count(*) AS integer) AS count FROM {outbox}
    WHERE {state} <> 'owner' GROUP BY 1, 2 ORDER BY 1, 2
-- A sweep has a fixed end, because it must not update a row twice.
sweep_end: SELECT {now_ms} + 1 AS ms
next_range:
    SELECT max(id) AS id
    FROM (SELECT id FROM {outbox} WHERE id > :after ORDER BY id LIMIT {sweep_rows}) AS ids
in_range: WHERE id > :after AND id <= :last AND {is_selected}
next_invalid:
    WHERE {state} = 'invalid' AND id IN (
        SELECT id FROM {outbox} WHERE state = 'invalid' AND {time} <= {epoch} + :end * {ms} AND {is_selected}
        ORDER BY {time} LIMIT {sweep_rows}
    )
-- A cancelled row is never submitted again, and a row that the cluster may have received keeps that time.
set_pending:
    UPDATE {outbox} SET task_id = NULL, error = NULL,
        state = CASE WHEN {is_uncancelled} THEN 'cancelling' ELSE 'scheduled' END,
        done_at = CASE WHEN {is_uncancelled} THEN {now} END,
        attempted_at = CASE WHEN state = 'sent' OR {is_unknown} OR {is_uncancelled} THEN attempted_at END
cancel_pending: {set_cancelled} {in_range} AND {is_pending} RETURNING 1
cancel_invalid: UPDATE {outbox} SET state = 'cancelled' {next_invalid} RETURNING 1
resend_sent:
    {set_pending} {in_range} AND {state} = 'sent'
    AND done_at BETWEEN {epoch} + :start * {ms} AND {epoch} + :end * {ms} RETURNING 1
resend_invalid: {set_pending} {next_invalid} RETURNING 1
"""
