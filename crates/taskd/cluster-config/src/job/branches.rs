//! `when` and `allow_failure` of a step.

use proto::job::{AllowedFailures, Comparison, Operand, Test};
use proto::task::Rules;
use sections::{Field, Problems};
use serde_json::{Number, Value};

use crate::keys::Keys;
use crate::task;

/// The maximum number of comparisons of a step. Each can read a result.
const COMPARISONS_MAX: usize = 16;

/// The maximum number of values in one comparison.
const VALUES_MAX: usize = 256;

/// Reads one comparison, or an array of them.
pub(super) fn when(field: &Field<'_, '_>, problems: &mut Problems<'_>) -> Vec<Comparison> {
    let fields = one_or_more(field, COMPARISONS_MAX, problems);
    fields.iter().filter_map(|field| comparison(field, problems)).collect()
}

/// Reads a boolean, or an array of exit codes.
pub(super) fn allow_failure(field: &Field<'_, '_>, problems: &mut Problems<'_>) -> Option<AllowedFailures> {
    if let Some(is_allowed) = field.value.get_ref().as_bool() {
        return is_allowed.then(AllowedFailures::default);
    }
    let codes = field.list(problems, Rules::CODES_MAX, "true, or an array of exit codes such as [1]");
    let codes = codes.iter().filter_map(|code| i32::try_from(code.number(problems, 1..=255)?).ok());
    Some(AllowedFailures { exit_codes: codes.collect() }).filter(|it| !it.exit_codes.is_empty())
}

/// Returns the elements of an array, or else the field itself.
pub(super) fn one_or_more<'a, 'i>(
    field: &Field<'a, 'i>,
    max: usize,
    problems: &mut Problems<'_>,
) -> Vec<Field<'a, 'i>> {
    let Some(array) = field.value.get_ref().as_array() else { return vec![field.clone()] };
    if array.is_empty() {
        field.reject(problems, "the array is empty");
    }
    field.list(problems, max, "an array")
}

fn comparison(field: &Field<'_, '_>, problems: &mut Problems<'_>) -> Option<Comparison> {
    let mut section = field.table(problems, "a table such as { value = \"{mode}\", equals = \"full\" }")?;
    let before = problems.count();
    let mut keys = Keys { section: &mut section, problems };
    let mut text = |name, wanted| Some(keys.take(name)?.text(keys.problems, wanted)?.to_owned());
    let operands = [
        text("value", "a placeholder such as \"{mode}\"").map(Operand::Value),
        text("exit_code", "the name of a step").map(Operand::ExitCode),
    ];
    let tests = [
        keys.take("equals").map(|field| Test::Equals(texts(&field, keys.problems))),
        keys.take("not_equals").map(|field| Test::NotEquals(texts(&field, keys.problems))),
        keys.take("greater_than").and_then(|field| number(&field, keys.problems)).map(Test::GreaterThan),
        keys.take("less_than").and_then(|field| number(&field, keys.problems)).map(Test::LessThan),
    ];
    section.end(problems);
    if problems.count() > before {
        return None;
    }
    let found = only(operands).zip(only(tests)).map(|(operand, test)| Comparison { operand, test });
    if found.is_none() {
        let message = "a comparison needs either value or exit_code, and one of equals, not_equals, greater_than and \
                       less_than; for several comparisons, use an array";
        field.reject(problems, message);
    }
    found
}

/// Returns the value if there is exactly one.
fn only<T, const N: usize>(values: [Option<T>; N]) -> Option<T> {
    let mut values = values.into_iter().flatten();
    values.next().filter(|_| values.next().is_none())
}

fn texts(field: &Field<'_, '_>, problems: &mut Problems<'_>) -> Vec<String> {
    let fields = one_or_more(field, VALUES_MAX, problems);
    let texts = fields.iter().filter_map(|field| match task::json(field, problems)? {
        Value::String(text) => Some(text),
        value if value.is_boolean() || value.is_i64() => Some(value.to_string()),
        // Reject floats, which would lose their spelling: 1.10 would become 1.1.
        _ => {
            field.mistyped(problems, "a string, an integer or a boolean");
            None
        }
    });
    texts.collect()
}

fn number(field: &Field<'_, '_>, problems: &mut Problems<'_>) -> Option<Number> {
    let number = task::json(field, problems)?.as_number().cloned();
    if number.is_none() {
        field.mistyped(problems, "a number");
    }
    number
}
