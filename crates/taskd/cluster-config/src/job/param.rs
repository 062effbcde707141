//! `params.NAME` of a job: a default value, or a table with the type and the constraints.

use std::ops::Range;

use proto::job::{Param, ParamType};
use sections::{Field, Problems};
use toml::de::DeValue;

use super::{Place, description};
use crate::keys::Keys;
use crate::task::parameter;

pub(crate) const TYPES: [(&str, ParamType); 4] = [
    ("string", ParamType::String),
    ("integer", ParamType::Integer),
    ("boolean", ParamType::Boolean),
    ("list", ParamType::List),
];

pub(super) fn read<'a, 'i>(
    name: &str,
    span: Range<usize>,
    field: &Field<'a, 'i>,
    problems: &mut Problems<'_>,
) -> (Param, Place<'a, 'i>) {
    let (name, before) = (name.to_owned(), problems.count());
    let section = field.value.get_ref().is_table().then(|| field.table(problems, "")).flatten();
    let Some(mut section) = section else {
        let (value_type, default) = (type_of(field.value.get_ref()), parameter(field, problems));
        let has_errors = problems.count() > before;
        let place = Place { key: field.key.clone(), span, fields: Vec::new(), has_errors };
        return (Param { name, value_type, default, ..Param::default() }, place);
    };
    section.span = span;
    let mut keys = Keys { section: &mut section, problems };
    let (given_type, default) = (keys.word("type", &TYPES), keys.take("default"));
    let choices = keys.take("choices").map(|field| choices(&field, keys.problems)).unwrap_or_default();
    let (min, max) = (keys.number("min", i64::MIN, i64::MAX), keys.number("max", i64::MIN, i64::MAX));
    let example = default.as_ref().or(choices.first());
    let implied_type = example.map(|field| type_of(field.value.get_ref()));
    let implied_type = implied_type.or(min.or(max).map(|_| ParamType::Integer));
    let pattern = keys.take("pattern").and_then(|field| field.text(keys.problems, "a regular expression"));
    let param = Param {
        name,
        description: description(&mut keys),
        value_type: given_type.or(implied_type).unwrap_or_default(),
        default: default.and_then(|field| parameter(&field, keys.problems)),
        from_date: keys.word("from", &[("date", true)]).unwrap_or(false),
        choices: choices.iter().filter_map(|field| parameter(field, keys.problems)).collect(),
        pattern: pattern.map(str::to_owned),
        min,
        max,
        allow_dash: keys.section.flag(keys.problems, "allow_dash", false),
    };
    section.end(problems);
    (param, Place::of(&section, problems.count() > before))
}

fn choices<'a, 'i>(field: &Field<'a, 'i>, problems: &mut Problems<'_>) -> Vec<Field<'a, 'i>> {
    if field.value.get_ref().as_array().is_some_and(|choices| choices.is_empty()) {
        field.reject(problems, "must not be empty: list the permitted values, or remove the key");
    }
    field.list(problems, usize::MAX, "an array of the permitted values")
}

/// Returns the type that a value implies for its parameter.
const fn type_of(value: &DeValue<'_>) -> ParamType {
    match value {
        DeValue::Integer(_) => ParamType::Integer,
        DeValue::Boolean(_) => ParamType::Boolean,
        DeValue::Array(_) => ParamType::List,
        _ => ParamType::String,
    }
}
