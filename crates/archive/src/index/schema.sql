-- Increase SCHEMA_VERSION in database.rs after any change to this file, to the terms or to the tallies.

-- The archive and the cluster that the index belongs to.
CREATE TABLE identity (name TEXT NOT NULL);

-- The totals of each cluster's files.
CREATE TABLE clusters (
    id INTEGER PRIMARY KEY,
    name TEXT NOT NULL,
    records INTEGER NOT NULL,
    bytes INTEGER NOT NULL,
    bulk_bytes INTEGER NOT NULL
);

CREATE TABLE files (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    cluster INTEGER NOT NULL,
    is_bulk INTEGER NOT NULL,
    at_ms INTEGER NOT NULL,
    stream TEXT NOT NULL,
    -- The epoch of a leader or the name of a node. The column has no type, so a numeric name remains text.
    writer NOT NULL,
    size INTEGER NOT NULL,
    is_corrupt INTEGER NOT NULL,
    records INTEGER NOT NULL,
    oldest_ms INTEGER,
    -- The file's share of the rollups, which is subtracted when the file is removed.
    tallies BLOB NOT NULL
);
CREATE INDEX files_by_time ON files (at_ms);
CREATE UNIQUE INDEX files_by_name ON files (cluster, is_bulk, at_ms, stream, writer);
CREATE INDEX files_by_oldest ON files (oldest_ms) WHERE oldest_ms IS NOT NULL;
CREATE INDEX corrupt_files ON files (at_ms) WHERE is_corrupt;

-- The records of one block that lie within one minute. The upper bits of the ID are the time of the last record.
CREATE TABLE spans (
    id INTEGER PRIMARY KEY,
    file INTEGER NOT NULL REFERENCES files ON DELETE CASCADE,
    start INTEGER NOT NULL,
    stop INTEGER NOT NULL,
    first_ms INTEGER NOT NULL,
    submitted_min_ms INTEGER NOT NULL,
    submitted_max_ms INTEGER NOT NULL
);
CREATE INDEX spans_by_file ON spans (file);

-- One document for each span, with the same ID.
CREATE VIRTUAL TABLE terms USING fts5 (body, content = '', contentless_delete = 1, detail = none, tokenize = 'ascii');

-- The pieces of outputs that were uploaded in several parts. Outputs that consist of one piece are found through their terms.
CREATE TABLE pieces (
    task BLOB NOT NULL,
    attempt INTEGER NOT NULL,
    node TEXT NOT NULL,
    started_ms INTEGER NOT NULL,
    start INTEGER NOT NULL,
    stop INTEGER NOT NULL,
    is_last INTEGER NOT NULL,
    span INTEGER NOT NULL REFERENCES spans ON DELETE CASCADE
);
CREATE INDEX pieces_by_attempt ON pieces (task, attempt, start);
CREATE INDEX pieces_by_span ON pieces (span);

-- The task records that may replace another record.
CREATE TABLE revisions (
    submitted_ms INTEGER NOT NULL,
    task BLOB NOT NULL,
    finished_ms INTEGER NOT NULL,
    revision INTEGER NOT NULL,
    file INTEGER NOT NULL REFERENCES files ON DELETE CASCADE
);
CREATE INDEX revisions_by_task ON revisions (submitted_ms, task);
CREATE INDEX revisions_by_file ON revisions (file);

-- The tasks that the rollups may count more than once. Each change to a task's records gives it a new ticket.
CREATE TABLE unresolved (ticket INTEGER PRIMARY KEY AUTOINCREMENT, task BLOB NOT NULL UNIQUE);

-- The task records that have been subtracted from the rollups, because the file `winner` has a newer one.
CREATE TABLE replaced (
    task BLOB NOT NULL,
    finished_ms INTEGER NOT NULL,
    revision INTEGER NOT NULL,
    file INTEGER NOT NULL,
    winner INTEGER NOT NULL,
    tallies BLOB NOT NULL
);
CREATE INDEX replaced_by_task ON replaced (task);
CREATE INDEX replaced_by_file ON replaced (file);
CREATE INDEX replaced_by_winner ON replaced (winner);

-- The tallies of each hour, and of each recent minute. Times are in minutes since 1970.
CREATE TABLE rollups (
    width INTEGER NOT NULL,
    grouping INTEGER NOT NULL,
    name TEXT NOT NULL,
    start INTEGER NOT NULL,
    tally BLOB NOT NULL,
    PRIMARY KEY (width, grouping, name, start)
) WITHOUT ROWID;

-- The time from which on the rollups of minutes are complete. There are no earlier ones.
CREATE TABLE horizon (minute INTEGER NOT NULL);
INSERT INTO horizon VALUES (0);

CREATE TABLE gaps (
    file INTEGER NOT NULL REFERENCES files ON DELETE CASCADE,
    from_ms INTEGER NOT NULL,
    until_ms INTEGER NOT NULL,
    tasks INTEGER NOT NULL,
    outputs INTEGER NOT NULL,
    audit_entries INTEGER NOT NULL
);
CREATE INDEX gaps_by_time ON gaps (until_ms);
CREATE INDEX gaps_by_file ON gaps (file);

-- A repeated batch can store its gap both in a part and in the whole file, whose names have the same time.
CREATE VIEW distinct_gaps AS
    SELECT DISTINCT at_ms, from_ms, until_ms, tasks, outputs, audit_entries FROM gaps JOIN files ON files.id = gaps.file;
