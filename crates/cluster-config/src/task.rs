//! Keys of a schedule that describe its tasks: the options of the task document.

use std::collections::BTreeMap;

use proto::task::TaskSpec;
use sections::{Field, Problems};
use task_spec::{Document, Form, Invalid, Scope, Shape, TaskOption, months_warning, options, released};
use toml::de::DeValue;

use crate::keys::Keys;

/// Upper bound on the entries of a list. The cluster's own limits are lower, except that of arguments.
const ENTRIES_MAX: usize = 4_096;

const ARGV: &str = "a program and its arguments, such as [\"backup\", \"--all\"]";

/// Reads a schedule's task. Sets `has_new_spellings` if release 0.2.0 would reject a key or a spelling.
pub(crate) fn take(keys: &mut Keys<'_, '_, '_, '_>, has_new_spellings: &mut bool) -> TaskSpec {
    let (mut document, mut fields) = (Document::default(), BTreeMap::new());
    for option in options().filter(|option| option.scope != Scope::Submission) {
        let plural = Some(released::plural(option.name)).filter(|plural| *plural != option.name);
        for name in [option.name].into_iter().chain(plural) {
            let Some(field) = keys.take(name) else { continue };
            *has_new_spellings |= option.needs_third_level
                || plural.is_some_and(|plural| plural != name)
                || option.form == Form::Percent && field.value.get_ref().is_integer();
            match document.give(option, name) {
                Ok(()) => read(&mut document, option, &field, keys.problems),
                Err(twice) => field.refuse(keys.problems, twice.to_string()),
            }
            fields.insert(name, field);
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
            // Reported with the value.
            Invalid::EmptyCommand => continue,
            _ => ("", problem.to_string()),
        };
        match fields.get(name) {
            Some(field) => field.refuse(keys.problems, message),
            None => keys.refuse(message),
        }
    }
    document.into_spec()
}

/// Reads the values of one option.
fn read(document: &mut Document, option: &TaskOption, field: &Field<'_, '_>, problems: &mut Problems<'_>) {
    let unkeyed = |fields: Vec<_>| fields.into_iter().map(|field| ("", field)).collect();
    let values: Vec<_> = match option.shape {
        Shape::Payload => return document.set_payload(payload(field, problems)),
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
            entries.collect::<BTreeMap<_, _>>().into_iter().collect()
        }
    };
    for (key, field) in values {
        if let Some(text) = text(option, &field, problems)
            && let Err(error) = document.set(option, key, &text)
        {
            field.refuse(problems, error);
        }
    }
}

/// Returns a single value as the text that the option's syntax parses.
fn text(option: &TaskOption, field: &Field<'_, '_>, problems: &mut Problems<'_>) -> Option<String> {
    let wanted = option.form.expected();
    let range = match (option.form, option.shape) {
        (Form::Range(min, max), _) => min..=max,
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
        let words: Vec<_> = line.split_whitespace().map(|word| format!("{word:?}")).collect();
        let (words, line) = (words.join(", "), format!("{line:?}"));
        field.refuse(
            problems,
            format!(
                "expected an array, because commands are not run by a shell: use [{words}], or [\"sh\", \
                 \"-c\", {line}]"
            ),
        );
        return Vec::new();
    }
    let is_blank = |program: &str| program.trim().is_empty();
    if let Some(all) = field.value.get_ref().as_array()
        && all.first().is_none_or(|program| program.get_ref().as_str().is_some_and(is_blank))
    {
        field.refuse(problems, format!("missing program: expected {ARGV}"));
    }
    field.list(problems, ENTRIES_MAX, ARGV)
}

/// Reads a payload: a text as it is, and any other value as JSON.
fn payload(field: &Field<'_, '_>, problems: &mut Problems<'_>) -> Vec<u8> {
    if let DeValue::String(text) = field.value.get_ref() {
        return text.as_bytes().to_vec();
    }
    json(field, problems).map(|json| json.to_string().into_bytes()).unwrap_or_default()
}

/// Converts a value to JSON.
fn json(field: &Field<'_, '_>, problems: &mut Problems<'_>) -> Option<serde_json::Value> {
    const WANTED: &str = "a string or a value that JSON can represent";
    Some(match field.value.get_ref() {
        DeValue::String(text) => text.as_ref().into(),
        DeValue::Boolean(flag) => (*flag).into(),
        DeValue::Integer(_) => field.number(problems, i64::MIN..=i64::MAX)?.into(),
        DeValue::Float(number) => {
            match number.as_str().parse::<f64>().ok().filter(|number| number.is_finite()) {
                Some(number) => number.into(),
                None => {
                    field.refuse(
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
            serde_json::Value::Object(entries.into_iter().collect())
        }
    })
}
