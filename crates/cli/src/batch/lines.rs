//! Parser for the tasks of a batch file.

use std::collections::BTreeMap;
use std::fmt;
use std::io::Read;

use proto::placing::Term;
use proto::task::{
    Condition, ExecPayload, Limit, LostPolicy, PidNamespace, ResourceLimits, Retries, Rules, TaskLimits,
    TaskSpec, secret,
};
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::super::args::{parse_condition, parse_umask, placing};
use super::super::submit::{check, millis, since_1970, user};
use super::fields::{Command, Limits, Many, Span, Text, Whole, plain};
use super::graph::count_dependencies;
use super::pieces::{Piece, Pieces};

/// Upper bound on the tasks in one batch file.
const TASKS_MAX: usize = 100_000;

/// Upper bound on one task's JSON, in bytes. A multiple of the largest payload, because JSON escapes some characters.
const TASK_BYTES_MAX: usize = 4 * proto::PAYLOAD_BYTES_MAX;

/// JSON object that describes a task in a batch file. A field that is `null` counts as missing.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    #[serde(rename = "ref")]
    name_here: Option<Text>,
    kind: Option<Text>,
    command: Option<Command>,
    payload: Option<Box<RawValue>>,
    name: Option<Text>,
    priority: Option<Whole<i32>>,
    labels: Option<Texts>,
    retries: Option<Whole<u32>>,
    retry_backoff: Option<Span>,
    run_timeout: Option<Span>,
    queue_timeout: Option<Span>,
    progress_timeout: Option<Span>,
    delay: Option<Span>,
    at: Option<Text>,
    after: Option<After>,
    locks: Option<Many<Text>>,
    limits: Option<BTreeMap<String, Option<Whole<u32>>>>,
    no_retry_on: Option<Many<Whole<i32>>>,
    require: Option<Many<Term>>,
    prefer: Option<Many<Term>>,
    avoid: Option<Many<Term>>,
    spread: Option<Text>,
    slots: Option<Whole<u32>>,
    on_lost: Option<LostPolicy>,
    on_failure: Option<Text>,
    idempotency_key: Option<Text>,
    env: Option<Texts>,
    secrets: Option<Texts>,
    cwd: Option<Text>,
    stdin: Option<Text>,
    user: Option<Text>,
    umask: Option<Text>,
    resources: Option<Limits<ResourceLimits>>,
    task_limits: Option<Limits<TaskLimits>>,
    pid_namespace: Option<PidNamespace>,
}

/// Strings by name: a task's labels or environment variables. A `null` counts as missing.
type Texts = BTreeMap<String, Option<Text>>;

/// A task's dependencies: `{"copy": "success"}`, or `["copy", "verify-*"]`, which waits for the success of all these tasks.
#[derive(Debug, Default)]
struct After(Vec<(String, Condition)>);

impl<'de> Deserialize<'de> for After {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Names;
        impl<'de> Visitor<'de> for Names {
            type Value = After;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object like {\"copy\": \"success\"}, or an array of names")
            }

            // A map would silently drop the first of two equal names.
            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<After, A::Error> {
                let mut after = Vec::new();
                while let Some((name, on)) = map.next_entry::<String, Option<String>>()? {
                    let on = on.as_deref().map_or(Ok(Condition::Success), parse_condition);
                    after.push((name, on.map_err(serde::de::Error::custom)?));
                }
                Ok(After(after))
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut names: A) -> Result<After, A::Error> {
                let mut after = Vec::new();
                while let Some(Text(name)) = names.next_element()? {
                    after.push((name, Condition::Success));
                }
                Ok(After(after))
            }

            fn visit_str<E: serde::de::Error>(self, name: &str) -> Result<After, E> {
                Ok(After(vec![(name.to_owned(), Condition::Success)]))
            }
        }
        deserializer.deserialize_any(Names)
    }
}

/// A task as it was read from a batch file. Its dependencies are still names.
#[derive(Debug)]
pub(super) struct Entry {
    /// Line of the batch file where the task begins, counted from 1.
    pub(super) line: usize,
    /// Name that other tasks in the file use for this one, from the field `ref`.
    pub(super) name: Option<String>,
    /// Tasks that this one depends on, each with the result to wait for. A task is named by its `ref` or its id; `copy-*` names
    /// every task whose `ref` begins with `copy-`.
    pub(super) after: Vec<(String, Condition)>,
    /// The task's specification, without dependencies.
    pub(super) spec: TaskSpec,
}

/// Parses a whole batch file. An error names the line where it was found.
pub(super) fn parse(from: impl Read + 'static) -> Result<Vec<Entry>, String> {
    let mut pieces = Pieces::of(from, TASK_BYTES_MAX)?;
    let (mut items, mut dependencies) = (Vec::new(), 0);
    while let Some(piece) = pieces.next()? {
        if items.len() == TASKS_MAX {
            return Err(format!("more than {TASKS_MAX} tasks: submit them in several files"));
        }
        let said = serde_json::from_slice(&piece.json).map_err(|error| explain(&piece, &error))?;
        let in_line = |message| format!("line {}: {message}", piece.line);
        let entry = entry(piece.line, said).map_err(in_line)?;
        // Each name is at least one dependency.
        count_dependencies(&mut dependencies, entry.after.len()).map_err(in_line)?;
        items.push(entry);
    }
    if items.is_empty() { Err("it contains no task".to_owned()) } else { Ok(items) }
}

/// Describes an error in a task's JSON, with its position in the file.
fn explain(piece: &Piece, error: &serde_json::Error) -> String {
    let line = piece.line + error.line().saturating_sub(1);
    if let Err(error @ text::NotText::CodePage { .. }) = text::decode(piece.json.clone()) {
        let text::NotText::CodePage { line, byte } = error else { return error.to_string() };
        return text::NotText::CodePage { line: piece.line + line - 1, byte }.to_string();
    }
    if let Some((name, at, error)) = culprit(&piece.json) {
        let before = &piece.json[..at];
        let ends = |at: &usize| {
            before[*at] == b'\n' || before[*at] == b'\r' && piece.json.get(at + 1) != Some(&b'\n')
        };
        let line = piece.line + (0..before.len()).filter(ends).count();
        let (said, began) = (said(&error), began(piece, line));
        let named = if said.contains(&format!("`{name}`")) { String::new() } else { format!("`{name}`: ") };
        return format!("line {line}: {named}{said}{began}");
    }
    let rest =
        piece.json.split(|byte| *byte == b'\n').nth(error.line().saturating_sub(1)).unwrap_or_default();
    let rest = String::from_utf8_lossy(rest.get(error.column().saturating_sub(1)..).unwrap_or_default());
    let hint = match rest.chars().next() {
        Some(quote @ ('\'' | '“' | '”' | '„' | '‘' | '’' | '«' | '»')) => {
            format!(" ({quote} is no quote in JSON: use \")")
        }
        _ => String::new(),
    };
    let hint = match said(error).as_str() {
        "invalid escape" => " (a backslash is written \\\\)".to_owned(),
        _ => hint,
    };
    let column = error.column() + if error.line() <= 1 { piece.column - 1 } else { 0 };
    format!("line {line}, column {column}: {}{hint}{}", said(error), began(piece, line))
}

/// Returns a remark with the line where the task begins, for an error that was found in `line`. Empty if both lines are the same.
fn began(piece: &Piece, line: usize) -> String {
    if line == piece.line { String::new() } else { format!(" (in the task of line {})", piece.line) }
}

/// Finds the first invalid field in a task's JSON: its name, the offset of its value, and the error. Serde alone would report the
/// error at the end of the task.
fn culprit(json: &[u8]) -> Option<(String, usize, serde_json::Error)> {
    let fields: BTreeMap<String, &RawValue> = serde_json::from_slice(json).ok()?;
    let mut fields: Vec<_> = fields.into_iter().collect();
    fields.sort_by_key(|(_, value)| value.get().as_ptr().addr());
    let wrong = fields.into_iter().find_map(|(name, value)| {
        let alone = format!("{{{}:{}}}", serde_json::Value::from(name.as_str()), value.get());
        let error = serde_json::from_str::<Line>(&alone).err()?;
        // Both slices belong to the same text.
        let at = value.get().as_ptr().addr().checked_sub(json.as_ptr().addr())?;
        Some((name, at, error))
    });
    wrong.filter(|(_, at, _)| *at <= json.len())
}

fn said(error: &serde_json::Error) -> String {
    text::unknown_field(&plain(error), "`taskd task submit --help` names them all")
}

fn texts(given: Option<Texts>) -> BTreeMap<String, String> {
    given.unwrap_or_default().into_iter().filter_map(|(name, value)| Some((name, value?.0))).collect()
}

fn many<T>(given: Option<Many<T>>) -> Vec<T> {
    given.map(|Many(items)| items).unwrap_or_default()
}

fn entry(number: usize, line: Line) -> Result<Entry, String> {
    let text = |given: Option<Text>| given.map(|Text(text)| text);
    let span = |given: Option<Span>| given.map(|Span(span)| millis(span));
    let kind = text(line.kind).unwrap_or_else(|| "exec".to_owned());
    let payload = if kind == "exec" {
        let (Some(Command(argv)), None) = (line.command, line.payload) else {
            return Err("a task of kind exec has a \"command\", an array, and no \"payload\"".to_owned());
        };
        if argv.is_empty() {
            return Err("its \"command\" is empty: name a program".to_owned());
        }
        let exec = ExecPayload {
            argv,
            env: texts(line.env),
            secrets: texts(line.secrets),
            cwd: text(line.cwd),
            stdin: text(line.stdin),
            user: user(text(line.user))?,
            umask: text(line.umask).as_deref().map(parse_umask).transpose()?,
            resources: line.resources.unwrap_or_default().0,
            task_limits: line.task_limits.unwrap_or_default().0,
            pid_namespace: line.pid_namespace.unwrap_or_default(),
        };
        secret::check(&exec)?;
        serde_json::to_vec(&exec).map_err(|error| error.to_string())?
    } else if line.command.is_some() {
        return Err("a \"command\" is for kind exec: give a \"payload\"".to_owned());
    } else {
        payload(line.payload.as_deref())
    };
    let mut spec = TaskSpec::new(kind, payload);
    spec.name = text(line.name);
    spec.priority = line.priority.map_or(0, |Whole(priority)| priority);
    spec.labels = texts(line.labels);
    spec.retries = Retries { max: line.retries.map_or(0, |Whole(max)| max), ..Retries::default() };
    if let Some(backoff) = span(line.retry_backoff) {
        spec.retries.backoff_ms = backoff;
    }
    spec.run_timeout_ms = span(line.run_timeout);
    spec.on_lost = line.on_lost.unwrap_or_default();
    spec.idempotency_key = text(line.idempotency_key);
    let at = line
        .at
        .map(|Text(at)| text::parse_time(&at).map(since_1970).map_err(|error| format!("\"at\": {error}")));
    let locks = many(line.locks).into_iter().map(|Text(key)| Limit { key, max: 1 });
    let limits = line.limits.unwrap_or_default().into_iter();
    let limits = limits.filter_map(|(key, max)| max.map(|Whole(max)| Limit { key, max }));
    let (spread, slots) = (text(line.spread), line.slots.map(|Whole(slots)| slots));
    let rules = Rules {
        start_at_ms: at.transpose()?,
        delay_ms: span(line.delay),
        queue_timeout_ms: span(line.queue_timeout),
        after: Vec::new(),
        limits: locks.chain(limits).collect(),
        permanent_exit_codes: many(line.no_retry_on).into_iter().map(|Whole(code)| code).collect(),
        progress_timeout_ms: span(line.progress_timeout),
        placing: placing(many(line.require), many(line.prefer), many(line.avoid), spread, slots),
        on_failure: text(line.on_failure),
    };
    spec.rules = (rules != Rules::default()).then(|| Box::new(rules));
    check(&spec)?;
    Ok(Entry { line: number, name: text(line.name_here), after: line.after.unwrap_or_default().0, spec })
}

/// Converts the payload: a JSON string becomes its text, everything else is passed on as written, which keeps numbers of any
/// length.
fn payload(value: Option<&RawValue>) -> Vec<u8> {
    let Some(value) = value else { return Vec::new() };
    match serde_json::from_str::<String>(value.get()) {
        Ok(text) => text.into_bytes(),
        Err(_) => value.get().as_bytes().to_vec(),
    }
}
