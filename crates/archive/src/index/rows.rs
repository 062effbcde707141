//! The data that the index keeps about one block of a file.

use proto::archive::{FinishedTask, Gap};
use proto::audit::AuditEntry;
use proto::task::TaskView;
use proto::{AttemptId, NodeId, TaskId};

use super::tally::Tallies;
use super::terms::Document;
use crate::format::{self, OutputRow};

/// The longest time between the first and the last record of a span. It bounds how far a search must look past its end.
pub(super) const SPAN_MS_MAX: u64 = 60_000;

/// The latest time that the index distinguishes, in the year 2109. The ID of a span has 42 bits for it.
pub(crate) const TIME_MS_MAX: u64 = (1 << 42) - 1;

/// The position of a record among those with the same task ID. The greatest one is the newest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version {
    pub(crate) submitted_ms: u64,
    pub(crate) finished_ms: u64,
    pub(crate) revision: u64,
}

impl Version {
    pub(crate) fn of(task: &TaskView) -> Self {
        let finished_ms = task.finished_ms.unwrap_or(task.submitted_ms).min(TIME_MS_MAX);
        Self { submitted_ms: task.submitted_ms, finished_ms, revision: task.revision }
    }
}

/// The records of a block that lie within [`SPAN_MS_MAX`].
#[derive(Debug, Default)]
pub(super) struct Span {
    pub(super) first_ms: u64,
    pub(super) last_ms: u64,
    pub(super) terms: String,
    /// The ID and submission time of each task.
    pub(super) tasks: Vec<(TaskId, u64)>,
    pub(super) pieces: Vec<Piece>,
}

/// The position of a piece in an output that has several.
#[derive(Debug)]
pub(super) struct Piece {
    pub(super) attempt: AttemptId,
    pub(super) node: NodeId,
    pub(super) started_ms: u64,
    pub(super) start: u64,
    pub(super) stop: u64,
    pub(super) is_last: bool,
}

/// The index data of one block.
#[derive(Debug, Default)]
pub(crate) struct Rows {
    pub(super) spans: Vec<Span>,
    pub(super) revisions: Vec<(TaskId, Version)>,
    pub(super) tallies: Tallies,
    pub(super) gaps: Vec<Gap>,
}

impl Rows {
    /// Describes a block that has been encoded.
    pub(crate) fn of(rows: &format::Rows) -> Self {
        match rows {
            format::Rows::Tasks(records) => {
                let mut tasks = TaskRows::default();
                records.iter().for_each(|record| tasks.add(record));
                tasks.finish()
            }
            format::Rows::Output(pieces) => Self::output(pieces),
            format::Rows::Audit(entries) => Self::audit(entries),
            format::Rows::Gaps(gaps) => Self::gaps(gaps),
        }
    }

    /// Describes a block of output.
    pub(super) fn output<'a>(pieces: impl IntoIterator<Item = &'a OutputRow>) -> Self {
        let (mut span, mut document) = (Span::default(), Document::default());
        for piece in pieces {
            span.last_ms = span.last_ms.max(piece.started_ms.min(TIME_MS_MAX));
            if piece.offset == 0 && piece.is_last {
                document.add_output(piece.attempt);
            } else {
                span.pieces.push(Piece {
                    attempt: piece.attempt,
                    node: piece.node.clone(),
                    started_ms: piece.started_ms,
                    start: piece.offset,
                    stop: piece.offset.saturating_add(piece.bytes.len() as u64),
                    is_last: piece.is_last,
                });
            }
        }
        Self {
            spans: vec![Span { first_ms: span.last_ms, terms: document.finish(), ..span }],
            ..Self::default()
        }
    }

    /// Describes a block of audit entries.
    pub(super) fn audit<'a>(entries: impl IntoIterator<Item = &'a AuditEntry>) -> Self {
        let mut entries: Vec<_> =
            entries.into_iter().map(|entry| (entry.at_ms.min(TIME_MS_MAX), entry)).collect();
        let spans = by_time(&mut entries).into_iter().map(|group| {
            let mut document = Document::default();
            group.iter().for_each(|(_, entry)| document.add_audit(entry));
            Span { terms: document.finish(), ..span_of(group) }
        });
        Self { spans: spans.collect(), ..Self::default() }
    }

    /// Describes a block of gaps.
    pub(super) fn gaps<'a>(gaps: impl IntoIterator<Item = &'a Gap>) -> Self {
        Self { gaps: gaps.into_iter().copied().collect(), ..Self::default() }
    }
}

/// Describes a block of tasks, one record at a time. Records that are not sorted by finish time may need more spans.
#[derive(Debug, Default)]
pub(super) struct TaskRows {
    rows: Rows,
    /// The span of the latest record, and its terms.
    open: Option<(Span, Document)>,
}

impl TaskRows {
    pub(super) fn add(&mut self, record: &FinishedTask) {
        let (task, version) = (&record.task, Version::of(&record.task));
        let ms = version.finished_ms;
        if self
            .open
            .as_ref()
            .is_some_and(|(span, _)| span.last_ms.max(ms) - span.first_ms.min(ms) > SPAN_MS_MAX)
        {
            self.close_span();
        }
        let (span, document) = self.open.get_or_insert_with(|| {
            (Span { first_ms: ms, last_ms: ms, ..Span::default() }, Document::default())
        });
        (span.first_ms, span.last_ms) = (span.first_ms.min(ms), span.last_ms.max(ms));
        span.tasks.push((task.id, task.submitted_ms));
        document.add_task(task);
        self.rows.tallies.count(task);
        if record.is_revised {
            self.rows.revisions.push((task.id, version));
        }
    }

    pub(super) fn finish(mut self) -> Rows {
        self.close_span();
        self.rows
    }

    fn close_span(&mut self) {
        self.rows
            .spans
            .extend(self.open.take().map(|(span, document)| Span { terms: document.finish(), ..span }));
    }
}

/// Sorts records by their times, and splits them into the groups that form spans.
fn by_time<T>(records: &mut [(u64, T)]) -> Vec<&[(u64, T)]> {
    records.sort_by_key(|(ms, _)| *ms);
    let (mut groups, mut rest) = (Vec::new(), &*records);
    while let Some((first_ms, _)) = rest.first() {
        let (group, later) = rest.split_at(rest.partition_point(|(ms, _)| ms - first_ms <= SPAN_MS_MAX));
        groups.push(group);
        rest = later;
    }
    groups
}

fn span_of<T>(group: &[(u64, T)]) -> Span {
    let time = |record: Option<&(u64, T)>| record.map_or(0, |(ms, _)| *ms);
    Span { first_ms: time(group.first()), last_ms: time(group.last()), ..Span::default() }
}
