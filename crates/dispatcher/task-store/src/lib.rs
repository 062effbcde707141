//! The task database and its stored records, without I/O. It consumes records from the task log and produces changes for it.
//!
//! ```text
//!  task log ──replay, apply──▶ Database ──take_changes──▶ task log
//!                               ▲    │
//!     insert, change, expire ───┘    └──▶ queries; read_events, take_tally
//! ```
//!
//! The leader's dispatcher modifies a [`Database`] and appends its changes to the log. A standby follows the log with
//! [`Database::apply`], and `taskd db` decodes single records with [`inspect()`]. The crate reads no clock, and uses only the
//! data types of `coord::log`. Placement, retries and all other scheduling decisions belong to the caller.
//!
//! # Invariants
//!
//! - A record is the absolute state of one task, schedule or setting. Applying the log incrementally gives the same database as
//!   replaying it in full.
//! - Stored tasks and schedules are modified only through the database, which updates its indices and marks the record to be
//!   written. The revision of a key increases with every change, even across its deletion and across terms of leadership.
//! - The state of a task changes only in [`Task::transition`].
//! - Any prefix of [`Database::take_changes`] is safe to recover from: a task precedes the record that marks its cause as
//!   handled, and the final state and idempotency key of a purged task precede its tombstone. The summary of a
//!   purged run follows all task records, and precedes the run's tombstone.
//! - Retention never purges a task with an attempt that may still run, a cancelled dependent before its prerequisites, or the
//!   task of a step before its run.
//! - With an archive, a finished task is purged only after it is archived, or else counted in a gap that precedes its tombstone.
//! - The index of large values has every reference in a record or an entry, including changes that are not
//!   yet written.
//! - Every record of an earlier release is read without loss, and derived keys never change. A record of an unknown format or
//!   kind is rejected as [`Unreadable`].
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | `record` | the stored types, their keys and their encoding |
//! | `database` | indices, queries, purging, replay, and the order of writes |
//! | `retention` | the limits that purging applies |
//! | `shares` | the division of shared limits among kinds |
//! | `volume` | the number and size of large values |
//! | `moved`, `tally` | summaries of changes, for the change feed and the metrics |
//! | `inspect` | single records in readable form |

mod record;
pub use record::{
    Account, BackfillRecord, DECISION_ENTRY, Declaration, EndCause, Fingerprint, INHERITED_ENTRY, Meta,
    NodeRecord, Owner, PAYLOAD_ENTRIES, Polling, REGISTERED_ENTRIES, Restarted, Returned, Revocation,
    RunRecord, Schedule, ScheduleProgress, Spared, Suspicion, Task, Transition, Unreadable, backfill_task,
    boot_task, has_own_hook, hook_key, hook_of, hook_task, node_key, output_sizes, quota_bytes, quota_key,
    record_bytes, references_in, rules_bytes, schedule_key, tick_task, unique_key,
};

mod database;
pub use database::{
    Aliased, Backlog, Balance, Cursor, Database, Envelope, EventCursor, FRESH, INPUT_BYTES, INPUTS_MAX,
    MissedTicks, PurgeTargets, READER, Selection, Settings, Slice, TaskEvent, Used, WAITER,
};

mod retention;
pub use retention::Retention;

mod archive_grace;
pub use archive_grace::ArchiveGrace;

mod shares;
pub use shares::Shares;

mod volume;
pub use volume::Volume;

mod moved;
pub use moved::Moved;

mod tally;
pub use tally::{Tally, TickTally};

mod inspect;
pub use inspect::{Inspected, inspect};
