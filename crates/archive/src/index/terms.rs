//! The terms by which the full-text table finds records, and the expressions that search for them.
//!
//! A term is a hash, and a document covers many records, so a match only nominates a block. Readers check every record.

use std::collections::HashSet;
use std::fmt::Write as _;

use proto::api::ListFilter;
use proto::audit::{AuditAnswer, AuditEntry, AuditFilter};
use proto::task::TaskView;
use proto::{AttemptId, TaskId};

/// The number of leading digits of a task ID that its term contains. A hash of the whole ID follows them, because clients may
/// choose IDs that differ only in their last digits.
const ID_DIGITS: usize = 8;

/// The number of digits by which the audit log finds a task.
const AUDIT_DIGITS: usize = 4;

/// The number of terms in an expression. Omitting the others only nominates more blocks.
const EXPRESSION_TERMS_MAX: usize = 64;

/// The bytes that precede a name, so that its first trigrams identify its prefix.
const NAME_START: [u8; 2] = [0xff; 2];

#[derive(Clone, Copy)]
enum Field {
    Task,
    State,
    Kind,
    Named,
    Trigram,
    Node,
    Label,
    Schedule,
    Job,
    Run,
    NotStep,
    Unacknowledged,
    Output,
    Audit,
    Caller,
    Object,
    Denied,
}

/// The terms of a group of records.
#[derive(Debug, Default)]
pub(super) struct Document {
    text: String,
    hashes: HashSet<u64, foldhash::fast::RandomState>,
}

impl Document {
    pub(super) fn add_task(&mut self, task: &TaskView) {
        let (spec, rules) = (&task.spec, task.spec.rules());
        push_id(&mut self.text, task.id);
        self.add(Field::Task, &[]);
        self.add(Field::State, &[task.state.as_str().as_bytes()]);
        self.add(Field::Kind, &[spec.kind.as_bytes()]);
        if let Some(name) = &spec.name {
            self.add(Field::Named, &[]);
            for trigram in [&NAME_START, name.as_bytes()].concat().windows(3) {
                self.add(Field::Trigram, &[trigram]);
            }
        }
        for attempt in &task.attempts {
            self.add(Field::Node, &[attempt.node.as_str().as_bytes()]);
        }
        for (key, value) in &spec.labels {
            self.add(Field::Label, &[key.as_bytes(), value.as_bytes()]);
        }
        if let Some(origin) = &spec.origin {
            self.add(Field::Schedule, &[origin.schedule.as_str().as_bytes()]);
        }
        if let Some(job) = &rules.job {
            self.add(Field::Job, &[job.as_str().as_bytes()]);
        }
        match &rules.step {
            Some(step) => self.add(Field::Run, &[&step.run.as_u128().to_be_bytes()]),
            None => self.add(Field::NotStep, &[]),
        }
        if task.acknowledged.is_none() {
            self.add(Field::Unacknowledged, &[]);
        }
    }

    pub(super) fn add_output(&mut self, attempt: AttemptId) {
        push_hash(&mut self.text, attempt_hash(attempt));
    }

    pub(super) fn add_audit(&mut self, entry: &AuditEntry) {
        self.add(Field::Audit, &[]);
        self.add(Field::Caller, &[entry.who.as_bytes()]);
        if let Some((_, name)) = entry.who.split_once(':') {
            self.add(Field::Caller, &[name.as_bytes()]);
        }
        for object in &entry.on {
            self.add(Field::Object, &[audit_key(object)]);
        }
        if entry.answer == AuditAnswer::Refused {
            self.add(Field::Denied, &[]);
        }
    }

    pub(super) fn finish(self) -> String {
        self.text
    }

    fn add(&mut self, field: Field, parts: &[&[u8]]) {
        let hash = hash(field, parts);
        if self.hashes.insert(hash) {
            push_hash(&mut self.text, hash);
        }
    }
}

/// A full-text query. It consists of generated terms only, and never contains a client's text.
#[derive(Clone, Debug)]
pub(crate) struct Expression(String);

impl Expression {
    /// Matches the records of a task.
    pub(crate) fn task(id: TaskId) -> Self {
        let mut text = String::new();
        push_id(&mut text, id);
        Self(text)
    }

    /// Matches the tasks whose IDs begin with the first `digits` hexadecimal digits of `first`.
    pub(crate) fn task_prefix(first: TaskId, digits: usize) -> Self {
        Self(format!("t{}*", &first.to_string()[..digits.min(ID_DIGITS)]))
    }

    /// Matches the output of an attempt, if it consists of one piece.
    pub(crate) fn output(attempt: AttemptId) -> Self {
        Self::all(vec![attempt_hash(attempt)])
    }

    /// Matches the tasks that `filter` selects, regardless of their times.
    pub(crate) fn tasks(filter: &ListFilter) -> Self {
        let text = |field, text: &str| hash(field, &[text.as_bytes()]);
        let mut all = vec![hash(Field::Task, &[])];
        all.extend(filter.kind.as_deref().map(|kind| text(Field::Kind, kind)));
        all.extend(filter.node.as_ref().map(|node| text(Field::Node, node.as_str())));
        all.extend(filter.schedule.as_ref().map(|name| text(Field::Schedule, name.as_str())));
        all.extend(filter.job.as_ref().map(|name| text(Field::Job, name.as_str())));
        all.extend(filter.run.map(|run| hash(Field::Run, &[&run.as_u128().to_be_bytes()])));
        all.extend(filter.without_steps.then(|| hash(Field::NotStep, &[])));
        all.extend(filter.unacknowledged.then(|| hash(Field::Unacknowledged, &[])));
        for (start, part) in [(&[][..], &filter.name), (&NAME_START[..], &filter.name_prefix)] {
            if let Some(part) = part.as_deref().filter(|part| !part.is_empty()) {
                all.push(hash(Field::Named, &[]));
                let bytes = [start, part.as_bytes()].concat();
                all.extend(
                    bytes.windows(3).take(EXPRESSION_TERMS_MAX).map(|gram| hash(Field::Trigram, &[gram])),
                );
            }
        }
        let labels = filter.labels.iter().take(EXPRESSION_TERMS_MAX);
        all.extend(labels.map(|(key, value)| hash(Field::Label, &[key.as_bytes(), value.as_bytes()])));

        let Self(mut expression) = Self::all(all);
        let states: HashSet<u64> = filter
            .state
            .iter()
            .chain(&filter.states)
            .map(|state| text(Field::State, state.as_str()))
            .collect();
        if !states.is_empty() {
            let _ = write!(expression, "AND ({})", join(states, "OR "));
        }
        Self(expression)
    }

    /// Matches the audit entries that `filter` selects, regardless of their times.
    pub(crate) fn audit(filter: &AuditFilter) -> Self {
        let mut all = vec![hash(Field::Audit, &[])];
        all.extend(filter.who.as_ref().map(|who| hash(Field::Caller, &[who.as_bytes()])));
        all.extend(filter.on.as_ref().map(|on| hash(Field::Object, &[audit_key(on)])));
        all.extend(filter.refused.then(|| hash(Field::Denied, &[])));
        Self::all(all)
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    fn all(hashes: Vec<u64>) -> Self {
        Self(join(hashes.into_iter().take(EXPRESSION_TERMS_MAX).collect(), "AND "))
    }
}

fn join(hashes: HashSet<u64>, operator: &str) -> String {
    let mut text = String::new();
    for hash in hashes {
        if !text.is_empty() {
            text.push_str(operator);
        }
        push_hash(&mut text, hash);
    }
    text
}

fn push_id(text: &mut String, id: TaskId) {
    let bits = id.as_u128();
    let _ = write!(text, "t{:08x}{:06x} ", bits >> 96, hash(Field::Task, &[&bits.to_be_bytes()]) >> 40);
}

fn push_hash(text: &mut String, hash: u64) {
    let _ = write!(text, "h{:011x} ", hash >> 20);
}

fn attempt_hash(attempt: AttemptId) -> u64 {
    hash(Field::Output, &[&attempt.task.as_u128().to_be_bytes(), &attempt.number.to_be_bytes()])
}

/// Returns the part of an object's name that a task ID has in common with all of its prefixes.
fn audit_key(object: &str) -> &[u8] {
    let bytes = object.as_bytes();
    bytes.get(..AUDIT_DIGITS).filter(|_| bytes.iter().all(u8::is_ascii_hexdigit)).unwrap_or(bytes)
}

/// Computes FNV-1a, and mixes the result so that its upper bits depend on the last bytes. The standard library's hash function may
/// change between releases.
fn hash(field: Field, parts: &[&[u8]]) -> u64 {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    let mut hash = step(0xcbf2_9ce4_8422_2325, field as u8);
    for part in parts {
        hash = step(part.iter().copied().fold(hash, step), 0xfe);
    }
    (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}
