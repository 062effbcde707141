//! Keys of a schedule or a step that describe its tasks: the options of the task document.

use std::collections::BTreeMap;

use ordered::CollectMap as _;
use proto::task::TaskSpec;
use sections::{Field, Problems};
use serde_json::Value;
use task_spec::{Document, Form, Invalid, Scope, Shape, TaskOption, months_warning, options, released};
use toml::de::DeValue;

use crate::keys::Keys;

/// Upper bound on the entries of a list. The cluster's own limits are lower, except for the limit on arguments.
const ENTRIES_MAX: usize = 4_096;

const ARGV: &str = "a program and its arguments, such as [\"backup\", \"--all\"]";

/// The name of an option in a section, and its valid values.
#[derive(Clone)]
pub(crate) struct Setting<'a, 'i> {
    pub(crate) option: &'static TaskOption,
    /// The key under which the option is written.
    spelling: &'static str,
    pub(crate) field: Field<'a, 'i>,
    /// The values as text, each with its key if the option has keys.
    pub(crate) values: Vec<(&'a str, String)>,
}

impl Setting<'_, '_> {
    /// Returns true if release 0.2.0 would reject the key or the spelling of its value.
    pub(crate) fn is_new(&self) -> bool {
        self.option.needs_third_level
            || self.spelling != released::plural(self.option.name)
            || self.option.form == Form::Percent && self.field.value.get_ref().is_integer()
    }
}

/// Reads the task options in a section, except those that only a direct submission can have.
pub(crate) fn settings<'a, 'i>(
    keys: &mut Keys<'_, 'a, 'i, '_>,
    is_wanted: impl Fn(&TaskOption) -> bool,
) -> Vec<Setting<'a, 'i>> {
    let (mut document, mut settings) = (Document::default(), Vec::new());
    for option in options().filter(|option| option.scope != Scope::Submission && is_wanted(option)) {
        let plural = Some(released::plural(option.name)).filter(|plural| *plural != option.name);
        for spelling in [option.name].into_iter().chain(plural) {
            let Some(field) = keys.take(spelling) else { continue };
            match document.give(option, spelling) {
                Ok(()) => {
                    let values = read(&mut document, option, &field, keys.problems);
                    settings.push(Setting { option, spelling, field, values });
                }
                Err(twice) => field.reject(keys.problems, twice.to_string()),
            }
        }
    }
    settings
}

/// Builds the task from its settings, and reports invalid combinations.
pub(crate) fn build(keys: &mut Keys<'_, '_, '_, '_>, settings: &[Setting<'_, '_>]) -> TaskSpec {
    let mut document = Document::default();
    for option in options() {
        let Some(setting) = settings.iter().find(|setting| setting.option.name == option.name) else {
            continue;
        };
        // Neither call can fail: each option is given once, and `read` has validated its values.
        let _ = document.give(option, setting.spelling);
        for (key, text) in &setting.values {
            let _ = document.set(option, key, text);
        }
    }
    for problem in document.problems() {
        let (name, message) = match &problem {
            Invalid::NoCommand => (
                "",
                "missing command: set command = [\"backup\", \"--all\"], or a kind other than exec".into(),
            ),
            Invalid::PayloadForExec => ("payload", "not valid for kind exec: use command instead".into()),
            Invalid::NeedsExec { spelling, kind } => {
                (spelling.as_str(), format!("applies only to kind exec: use a payload for kind {kind:?}"))
            }
            Invalid::NotForJob(spelling) => (spelling.as_str(), problem.to_string()),
            Invalid::NoJob => ("param", problem.to_string()),
            // Reported with the value.
            Invalid::EmptyCommand => continue,
            _ => ("", problem.to_string()),
        };
        match settings.iter().find(|setting| setting.spelling == name) {
            Some(setting) => setting.field.reject(keys.problems, message),
            None => keys.reject(message),
        }
    }
    document.into_spec()
}

/// Returns the valid values of one option. `document` validates them.
fn read<'a>(
    document: &mut Document,
    option: &TaskOption,
    field: &Field<'a, '_>,
    problems: &mut Problems<'_>,
) -> Vec<(&'a str, String)> {
    let unkeyed = |fields: Vec<_>| fields.into_iter().map(|field| ("", field)).collect();
    let fields: Vec<_> = match option.shape {
        Shape::Payload => return vec![("", payload(field, problems))],
        Shape::One => vec![("", field.clone())],
        Shape::Arguments => unkeyed(arguments(field, problems)),
        Shape::List => {
            let wanted = format!("an array in which each item is {}", option.form.expected());
            unkeyed(field.list(problems, ENTRIES_MAX, &wanted))
        }
        Shape::Table | Shape::Dependencies => {
            let table = field.table(
                problems,
                &format!("a table such as {{ {} }}", option.placeholder.replace('=', " = ")),
            );
            let entries = table.iter().flat_map(|table| table.entries()).map(|(key, _, field)| (key, field));
            entries.collect_map().into_iter().collect()
        }
    };
    let mut values = Vec::new();
    for (key, field) in fields {
        let Some(text) = text(option, &field, problems) else { continue };
        match document.set(option, key, &text) {
            Ok(()) => values.push((key, text)),
            Err(error) => field.reject(problems, error.to_string()),
        }
    }
    values
}

/// Returns the value of a job's parameter as text. The items of an array are joined with commas.
pub(crate) fn parameter(field: &Field<'_, '_>, problems: &mut Problems<'_>) -> Option<String> {
    let scalar = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    };
    let text = match (json(field, problems)?, field.value.get_ref()) {
        // Retains the digits of a version such as 1.10.
        (_, DeValue::Float(number)) => Some(number.as_str().to_owned()),
        (Value::Array(items), _) => {
            let items = items.iter().map(|item| scalar(item).filter(|text| !text.contains(',')));
            items.collect::<Option<Vec<_>>>().map(|items| items.join(","))
        }
        (value, _) => scalar(&value),
    };
    if text.is_none() {
        field.reject(problems, format!("invalid value: expected {}", Form::Parameter.expected()));
    }
    text
}

/// Returns a single value as the text that the option's syntax parses.
fn text(option: &TaskOption, field: &Field<'_, '_>, problems: &mut Problems<'_>) -> Option<String> {
    let wanted = option.form.expected();
    let range = match (option.form, option.shape) {
        (Form::Range(min, max), _) => min..=max,
        (Form::Parameter, _) => return parameter(field, problems),
        (Form::Boolean, _) => {
            let value = field.value.get_ref().as_bool();
            if value.is_none() {
                field.mistyped(problems, &wanted);
            }
            return value.map(|value| value.to_string());
        }
        (Form::AtLeast(min), _) => min.into()..=i64::MAX,
        (form, _) if form.accepts_number() && field.value.get_ref().is_integer() => 1..=i64::MAX,
        (Form::Script | Form::Content, _) | (Form::Text, Shape::Table | Shape::Arguments) => {
            return field.any_text(problems, &wanted).map(str::to_owned);
        }
        (form, _) => {
            return field.parsed(problems, &wanted, |text| {
                months_warning(text)
                    .filter(|_| form == Form::Duration)
                    .map_or_else(|| Ok(text.to_owned()), Err)
            });
        }
    };
    field.number(problems, range).map(|number| number.to_string())
}

fn arguments<'a, 'i>(field: &Field<'a, 'i>, problems: &mut Problems<'_>) -> Vec<Field<'a, 'i>> {
    if let Some(line) = field.value.get_ref().as_str() {
        let tokens: Vec<_> = line.split_whitespace().map(|word| format!("{word:?}")).collect();
        let (tokens, line) = (tokens.join(", "), format!("{line:?}"));
        field.reject(
            problems,
            format!(
                "expected an array, because commands are not run by a shell: use [{tokens}], or [\"sh\", \
                 \"-c\", {line}]"
            ),
        );
        return Vec::new();
    }
    let is_blank = |program: &str| program.trim().is_empty();
    if let Some(all) = field.value.get_ref().as_array()
        && all.first().is_none_or(|program| program.get_ref().as_str().is_some_and(is_blank))
    {
        field.reject(problems, format!("missing program: expected {ARGV}"));
    }
    field.list(problems, ENTRIES_MAX, ARGV)
}

/// Reads a payload: a string verbatim, and any other value as JSON.
fn payload(field: &Field<'_, '_>, problems: &mut Problems<'_>) -> String {
    if let DeValue::String(text) = field.value.get_ref() {
        return text.as_ref().to_owned();
    }
    json(field, problems).map(|json| json.to_string()).unwrap_or_default()
}

/// Converts a value to JSON.
pub(crate) fn json(field: &Field<'_, '_>, problems: &mut Problems<'_>) -> Option<Value> {
    const WANTED: &str = "a string or a value that JSON can represent";
    Some(match field.value.get_ref() {
        DeValue::String(text) => text.as_ref().into(),
        DeValue::Boolean(flag) => (*flag).into(),
        DeValue::Integer(_) => field.number(problems, i64::MIN..=i64::MAX)?.into(),
        DeValue::Float(number) => {
            match number.as_str().parse::<f64>().ok().filter(|number| number.is_finite()) {
                Some(number) => number.into(),
                None => {
                    field.reject(
                        problems,
                        format!("{} is not a valid JSON number: expected {WANTED}", number.as_str()),
                    );
                    return None;
                }
            }
        }
        DeValue::Datetime(_) => {
            field.mistyped(problems, WANTED);
            return None;
        }
        DeValue::Array(_) => {
            let list = field.list(problems, usize::MAX, WANTED);
            list.iter().map(|field| json(field, problems)).collect::<Option<Vec<_>>>()?.into()
        }
        DeValue::Table(_) => {
            let entries = field.table(problems, WANTED)?.entries();
            let entries: BTreeMap<_, _> = entries
                .into_iter()
                .map(|(name, _, field)| Some((name.to_owned(), json(&field, problems)?)))
                .collect::<Option<_>>()?;
            Value::Object(entries.into_iter().collect())
        }
    })
}
