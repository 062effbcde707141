//! Converts the cluster's settings to the keys of the configuration file.

use std::fmt::Write as _;
use std::time::Duration;

use humantime::format_duration;
use proto::job::{Comparison, Job, JobStep, Operand, Param, Test};
use proto::notify::{APPROVAL, Condition, Route};
use proto::operate::Quota;
use proto::schedule::{ScheduleName, ScheduleSpec};
use proto::task::TaskSpec;
use task_spec::{Document, EXEC, Form, Scope, Shape, released};
use toml::Value;

use crate::job::{CAPTURES, CONDITIONS, TYPES};
use crate::schedule::{MISFIRES, OVERLAPS};

/// The maximum length of a step's `for_each` list in a diff, in bytes.
const LIST_BYTES_SHOWN: usize = 1_000;

/// A key of the file with its value, in TOML.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) key: &'static str,
    /// Name within the key's inner table; empty if the key has none.
    pub(crate) name: String,
    pub(crate) value: String,
}

impl Entry {
    /// Returns true if the value may be confidential, and must not appear in CI logs. The names of secret files are not
    /// confidential.
    pub(crate) fn is_private(&self) -> bool {
        task_spec::option(self.key).is_some_and(|option| option.is_confidential)
    }
}

/// Collects entries, omitting those with default values.
#[derive(Default)]
struct Entries(Vec<Entry>);

impl Entries {
    fn add(&mut self, key: &'static str, value: impl Into<Value>) {
        self.0.push(Entry { key, name: String::new(), value: inline(&value.into()) });
    }

    fn some(&mut self, key: &'static str, value: Option<impl Into<Value>>) {
        if let Some(value) = value {
            self.add(key, value);
        }
    }

    fn text(&mut self, key: &'static str, text: &str) {
        self.some(key, Some(text).filter(|text| !text.is_empty()));
    }

    fn list(&mut self, key: &'static str, items: &[String]) {
        self.some(key, (!items.is_empty()).then(|| items.to_vec()));
    }

    fn number(&mut self, key: &'static str, value: Option<u64>) {
        self.some(key, value.map(|number| i64::try_from(number).unwrap_or(i64::MAX)));
    }

    /// Adds a size with the largest unit in which it is a whole number.
    fn size(&mut self, key: &'static str, bytes: Option<u64>) {
        const UNITS: [(&str, u32); 3] = [("GiB", 30), ("MiB", 20), ("KiB", 10)];
        let Some(bytes) = bytes else { return };
        match UNITS.iter().find(|(_, shift)| bytes > 0 && bytes.trailing_zeros() >= *shift) {
            Some((unit, shift)) => self.add(key, format!("{}{unit}", bytes >> shift)),
            None => self.number(key, Some(bytes)),
        }
    }

    fn ms(&mut self, key: &'static str, ms: Option<u64>) {
        self.some(key, ms.map(|ms| format_duration(Duration::from_millis(ms)).to_string()));
    }

    /// Adds the keyword for `value`, unless that is the default.
    fn word<T: PartialEq + Default>(&mut self, key: &'static str, keywords: &[(&str, T)], value: &T) {
        let word = keywords.iter().find(|(_, known)| known == value).map(|(word, _)| *word);
        self.some(key, word.filter(|_| *value != T::default()));
    }
}

/// Returns the keys of a schedule that differ from their defaults.
pub(crate) fn entries(spec: &ScheduleSpec) -> Vec<Entry> {
    let defaults = ScheduleSpec::new("", TaskSpec::new(EXEC, Vec::new()));
    let mut all = Entries::default();
    all.add("cron", &*spec.cron);
    all.some("tz", Some(&*spec.zone).filter(|zone| **zone != *defaults.zone));
    all.word("misfire", &MISFIRES, &spec.misfire);
    all.ms("misfire_grace", Some(spec.misfire_grace_ms).filter(|ms| *ms != defaults.misfire_grace_ms));
    all.word("overlap", &OVERLAPS, &spec.overlap);
    task(&mut all, &spec.task);
    all.0
}

/// Returns the keys of a job, without its parameters and steps.
pub(crate) fn job_entries(job: &Job) -> Vec<Entry> {
    let mut all = Entries::default();
    all.text("description", &job.description);
    all.ms("timeout", job.timeout_ms);
    all.ms("warn_after", job.warn_after_ms);
    all.number("concurrency", job.concurrency.map(u64::from));
    all.list("lock", &job.locks);
    all.size("workspace", job.workspace_bytes);
    all.some("node_by_node", job.node_by_node.then_some(true));
    all.number("parallel", job.parallel.map(u64::from));
    all.number("max_failures", job.max_failures.map(u64::from));
    let unavailable = crate::job::UNAVAILABLE.iter().find(|(_, it)| Some(*it) == job.unavailable_nodes);
    all.some("unavailable_nodes", unavailable.map(|(word, _)| *word));
    all.0
}

/// Returns the keys of a job's parameter.
pub(crate) fn param_entries(param: &Param) -> Vec<Entry> {
    let mut all = Entries::default();
    all.word("type", &TYPES, &param.value_type);
    all.text("description", &param.description);
    all.some("default", param.default.as_deref());
    all.some("from", param.from_date.then_some("date"));
    all.list("choices", &param.choices);
    all.some("pattern", param.pattern.as_deref());
    all.some("min", param.min);
    all.some("max", param.max);
    all.some("allow_dash", param.allow_dash.then_some(true));
    all.0
}

/// Returns the keys of a step, including those that it inherits from the job's defaults.
pub(crate) fn step_entries(step: &JobStep) -> Vec<Entry> {
    let mut all = Entries::default();
    match &step.gate {
        Some(gate) => {
            all.some("signal", gate.signal.as_deref());
            all.ms(if gate.signal.is_some() { "signal_timeout" } else { "sleep" }, gate.wait_ms);
            all.some("self_approval", gate.excludes_owner.then_some(false));
        }
        None => task(&mut all, &step.task),
    }
    let after = step.after.iter().map(|dependency| {
        let on = CONDITIONS
            .iter()
            .find(|(_, on)| *on == (dependency.on, dependency.or_skipped))
            .map_or("", |(word, _)| word);
        format!("{} = {}", key(&dependency.step), quoted(on))
    });
    let after = (!step.after.is_empty()).then(|| format!("{{ {} }}", after.collect::<Vec<_>>().join(", ")));
    let for_each = step.for_each.as_deref().map(|json| text::excerpt(json, LIST_BYTES_SHOWN));
    let when = step.when.iter().map(comparison).reduce(|all, next| format!("{all}, {next}"));
    for (key, value) in [("after", after), ("for_each", for_each), ("when", when.map(|it| format!("[{it}]")))]
    {
        all.0.extend(value.map(|value| Entry { key, name: String::new(), value }));
    }
    all.some("undoes", step.undoes.as_deref());
    all.some("on", step.is_rollback.then_some("failure"));
    all.some("survives_reboot", step.survives_reboot);
    all.ms("reboot", step.reboot_timeout_ms);
    all.some("once", step.once.then_some(true));
    let codes = step.allow_failure.as_ref().map(|it| it.exit_codes.clone());
    all.some(
        "allow_failure",
        codes.map(|codes| if codes.is_empty() { Value::from(true) } else { codes.into() }),
    );
    all.some("capture", CAPTURES.iter().find(|(_, it)| Some(*it) == step.capture).map(|(word, _)| *word));
    all.0
}

fn comparison(Comparison { operand, test }: &Comparison) -> String {
    let operand = match operand {
        Operand::Value(placeholder) => format!("value = {}", quoted(placeholder)),
        Operand::ExitCode(step) => format!("exit_code = {}", quoted(step)),
    };
    let test = match test {
        Test::Equals(texts) => format!("equals = {}", inline(&texts.clone().into())),
        Test::NotEquals(texts) => format!("not_equals = {}", inline(&texts.clone().into())),
        Test::GreaterThan(number) => format!("greater_than = {number}"),
        Test::LessThan(number) => format!("less_than = {number}"),
    };
    format!("{{ {operand}, {test} }}")
}

/// Returns the keys of a notification target that select its events.
pub(crate) fn route_entries(route: &Route) -> Vec<Entry> {
    let mut all = Entries::default();
    let events = route.events.iter().map(|event| event.as_str());
    all.add("events", events.chain(route.wants_approvals().then_some(APPROVAL)).collect::<Vec<_>>());
    all.list("schedules", &route.schedules);
    all.list("jobs", &route.jobs);
    all.list("kinds", &route.kinds);
    all.ms("late_after", Some(route.late_after_ms));
    for condition in Condition::ALL {
        all.ms(condition.key(), condition.after_ms(route));
    }
    all.some("output", route.output.then_some(true));
    all.0
}

fn task(all: &mut Entries, spec: &TaskSpec) {
    for (option, values) in Document::export(spec) {
        let key = released::plural(option.name);
        let values = values.into_iter().map(|(name, text)| (name, value(option.form, text)));
        match option.shape {
            _ if option.scope == Scope::Submission => {}
            Shape::List | Shape::Arguments => {
                all.add(key, values.map(|(_, value)| value).collect::<Vec<_>>())
            }
            _ => all.0.extend(values.map(|(name, value)| Entry { key, name, value: inline(&value) })),
        }
    }
}

/// Converts the text of an option's value to its type in TOML.
fn value(form: Form, text: String) -> Value {
    match text.parse::<i128>() {
        Ok(number) if form.accepts_number() => i64::try_from(number).unwrap_or(i64::MAX).into(),
        _ if form == Form::Boolean => (text == "true").into(),
        _ => text.into(),
    }
}

/// Returns the keys of a quota.
pub(crate) fn limits(quota: &Quota) -> Vec<Entry> {
    let mut all = Entries::default();
    all.number("running", quota.running.map(u64::from));
    all.number("per_node", quota.per_node.map(u64::from));
    all.number("queued", quota.queued);
    all.size("bytes", quota.bytes);
    all.0
}

/// Writes a schedule as a section of the file.
pub fn write_schedule(name: &ScheduleName, spec: &ScheduleSpec, paused: bool) -> String {
    let mut all = Entries(entries(spec));
    all.some("paused", paused.then_some(true));
    section(&format!("schedule.{name}"), &all.0)
}

/// Writes a quota as a section of the file.
pub fn write_quota(kind: &str, quota: &Quota) -> String {
    section(&format!("quota.{}", key(kind)), &limits(quota))
}

fn section(title: &str, entries: &[Entry]) -> String {
    let mut text = format!("[{title}]\n");
    for group in entries.chunk_by(|a, b| a.key == b.key) {
        let Some(Entry { key: first, name, value }) = group.first() else { continue };
        let value = if name.is_empty() {
            value.clone()
        } else {
            let pairs = group.iter().map(|entry| format!("{} = {}", key(&entry.name), entry.value));
            format!("{{ {} }}", pairs.collect::<Vec<_>>().join(", "))
        };
        let _ = writeln!(text, "{first} = {value}");
    }
    text
}

/// Writes a name as a key, in quotes if it needs them.
fn key(name: &str) -> String {
    let bare = |c: char| c.is_ascii_alphanumeric() || "_-".contains(c);
    if !name.is_empty() && name.chars().all(bare) { name.to_owned() } else { quoted(name) }
}

/// Writes a value on one line.
fn inline(value: &Value) -> String {
    match value {
        Value::String(text) => quoted(text),
        Value::Array(list) => format!("[{}]", list.iter().map(inline).collect::<Vec<_>>().join(", ")),
        other => other.to_string(),
    }
}

/// Writes a quoted string on one line, with control characters escaped.
fn quoted(text: &str) -> String {
    text::toml_string(text, &['\n', '\r', '\t'], char::is_control)
}
