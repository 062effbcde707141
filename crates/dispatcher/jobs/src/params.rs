//! Validation and normalization of the values of parameters.

use std::collections::BTreeMap;

use proto::job::{Job, PAYLOAD_BYTES_MAX, Param, ParamType};
use proto::schedule::NominalTime;
use regex_lite::{Regex, RegexBuilder};
use serde_json::Value;

/// The maximum length of a pattern, in bytes.
const PATTERN_BYTES_MAX: usize = 1_024;
/// The maximum size of a compiled pattern, in bytes. The time that the leader spends on a match is proportional to it.
const COMPILED_BYTES_MAX: usize = 128 * 1024;
/// The maximum length of a name or a list of choices in a message, in bytes.
const SHOWN_BYTES_MAX: usize = 256;
/// The date with which parameters are validated before their run exists. All dates have the same length.
const SAMPLE_DATE: &str = "2000-01-01";

/// The reason why the parameters of a run are rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    /// The job has no parameter with a given name. Contains a message with the name and a suggestion.
    #[error("{0}")]
    Unknown(String),
    /// These parameters have neither a value nor a default.
    #[error("{}", describe_missing(.0))]
    Missing(Vec<String>),
    /// A value does not fit the definition of its parameter.
    #[error("invalid value for parameter {name}: {reason}")]
    Invalid {
        /// The name of the parameter.
        name: String,
        /// The requirement that the value does not meet.
        reason: String,
    },
    /// The values together exceed [`PAYLOAD_BYTES_MAX`].
    #[error(
        "the parameters of a run must not exceed {PAYLOAD_BYTES_MAX} bytes (got {bytes}): put the data \
         on shared storage and pass its path"
    )]
    TooLarge {
        /// The size of the values.
        bytes: usize,
    },
    /// The values yield an invalid label, lock or limit. Contains the message.
    #[error("{0}")]
    Selector(String),
}

/// Validates the values given for a run, and returns the normalized values of all parameters, including defaults.
/// `nominal` is the run's nominal time, or `None` to validate the values for a future run.
///
/// # Errors
/// A name is unknown, a required value is missing, a value is invalid, or the values are too large. The message does not quote
/// values, which may be confidential.
pub fn resolve(
    job: &Job,
    given: &BTreeMap<String, String>,
    nominal: Option<&NominalTime>,
) -> Result<BTreeMap<String, String>, ResolveError> {
    if let Some(name) = given.keys().find(|name| job.params.iter().all(|param| param.name != **name)) {
        return Err(ResolveError::Unknown(unknown(job, name)));
    }
    check_size(given.values().map(String::len).sum())?;
    let (mut values, mut missing) = (BTreeMap::new(), Vec::new());
    for param in &job.params {
        let date = param.from_date.then(|| nominal.map_or(SAMPLE_DATE, NominalTime::date));
        let Some(text) = given.get(&param.name).or(param.default.as_ref()).map(String::as_str).or(date)
        else {
            missing.push(param.name.clone());
            continue;
        };
        let value = normalize(param, text)
            .map_err(|reason| ResolveError::Invalid { name: param.name.clone(), reason })?;
        values.insert(param.name.clone(), value);
    }
    if !missing.is_empty() {
        return Err(ResolveError::Missing(missing));
    }
    check_size(serde_json::to_vec(&values).map_or(usize::MAX, |json| json.len()))?;
    crate::selectors::check_values(job, &values).map_err(ResolveError::Selector)?;
    Ok(values)
}

/// Converts a value that [`resolve`] has returned to JSON of the parameter's type. A list becomes an array of strings.
pub fn typed(param: &Param, text: &str) -> Value {
    match param.value_type {
        ParamType::Integer => text.parse::<i64>().map_or_else(|_| text.into(), Value::from),
        ParamType::Boolean => text.parse::<bool>().map_or_else(|_| text.into(), Value::from),
        ParamType::List => items(text).collect(),
        ParamType::String => text.into(),
    }
}

/// Describes a name that is not one of the job's parameters.
pub(crate) fn unknown(job: &Job, name: &str) -> String {
    let names = || job.params.iter().map(|param| param.name.as_str());
    let hint = match text::nearest(name, names()) {
        Some(near) => format!("did you mean {near}?"),
        None if job.params.is_empty() => "the job has no parameters".to_owned(),
        None => format!("expected one of {}", names().collect::<Vec<_>>().join(", ")),
    };
    format!("unknown parameter {:?}: {hint}", text::excerpt(name, SHOWN_BYTES_MAX))
}

fn describe_missing(names: &[String]) -> String {
    let plural = if names.len() == 1 { "" } else { "s" };
    format!("missing required parameter{plural} {}", text::and(names))
}

/// Validates one value and returns its canonical form.
pub(crate) fn normalize(param: &Param, text: &str) -> Result<String, String> {
    let pattern = param.pattern.as_deref().map(compile).transpose()?;
    if param.value_type != ParamType::List {
        return scalar(param, pattern.as_ref(), text);
    }
    let items = items(text).map(|item| scalar(param, pattern.as_ref(), item));
    Ok(items.collect::<Result<Vec<_>, _>>()?.join(","))
}

/// Compiles a pattern so that it matches only whole values.
pub(crate) fn compile(pattern: &str) -> Result<Regex, String> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(format!("the pattern is longer than {PATTERN_BYTES_MAX} bytes"));
    }
    let build = |pattern: &str| RegexBuilder::new(pattern).size_limit(COMPILED_BYTES_MAX).build();
    // The pattern must be valid alone, because `a)|(b` would escape from the anchors.
    let anchored = build(pattern).and_then(|_| build(&format!(r"\A(?:{pattern})\z")));
    anchored.map_err(|error| format!("invalid pattern: {error}"))
}

/// Validates a value other than a list, or one item of a list, and returns its canonical form.
pub(crate) fn scalar(param: &Param, pattern: Option<&Regex>, text: &str) -> Result<String, String> {
    let value = match param.value_type {
        _ if param.from_date => cron::parse_date(text).ok_or("expected a date such as 2026-12-01")?,
        ParamType::Integer => integer(param, text)?.to_string(),
        ParamType::Boolean => {
            let flag = text.trim().to_ascii_lowercase().parse::<bool>();
            flag.map_err(|_| "expected true or false")?.to_string()
        }
        ParamType::List if text.is_empty() => return Err("the list has an empty item".to_owned()),
        ParamType::List | ParamType::String => text.to_owned(),
    };
    if value.contains('\0') {
        return Err("the value contains a NUL character".to_owned());
    }
    let is_choice = param.choices.contains(&value);
    if !is_choice && !param.choices.is_empty() {
        return Err(format!("expected one of {}", text::excerpt(&param.choices.join(", "), SHOWN_BYTES_MAX)));
    }
    if pattern.is_some_and(|pattern| !pattern.is_match(&value)) {
        return Err(format!(
            "expected a value that matches {}",
            param.pattern.as_deref().unwrap_or_default()
        ));
    }
    let may_be_negative = param.value_type == ParamType::Integer && param.min.is_some_and(|min| min < 0);
    if value.starts_with('-') && !(param.allow_dash || is_choice || may_be_negative) {
        return Err("a value cannot start with \"-\" unless the parameter has allow_dash = true".to_owned());
    }
    Ok(value)
}

fn integer(param: &Param, text: &str) -> Result<i64, String> {
    let range = param.min.unwrap_or(i64::MIN)..=param.max.unwrap_or(i64::MAX);
    let number = text.trim().parse::<i64>().ok().filter(|number| range.contains(number));
    number.ok_or_else(|| match (param.min, param.max) {
        (Some(min), Some(max)) => format!("expected an integer from {min} to {max}"),
        (Some(min), None) => format!("expected an integer of at least {min}"),
        (None, Some(max)) => format!("expected an integer of at most {max}"),
        (None, None) => "expected an integer".to_owned(),
    })
}

/// Returns the items of a list without surrounding white space. A blank text has none.
pub(crate) fn items(text: &str) -> impl Iterator<Item = &str> {
    let list = Some(text).filter(|text| !text.trim().is_empty());
    list.into_iter().flat_map(|text| text.split(',')).map(str::trim)
}

fn check_size(bytes: usize) -> Result<(), ResolveError> {
    if bytes > PAYLOAD_BYTES_MAX {
        return Err(ResolveError::TooLarge { bytes });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn param(name: &str, mut definition: Value) -> Param {
        definition["name"] = name.into();
        serde_json::from_value(definition).unwrap()
    }

    #[test]
    fn values_are_validated_and_typed() {
        let rows: Vec<(Value, &str, Result<Value, &str>)> = vec![
            (json!({}), " a; $(b) ", Ok(json!(" a; $(b) "))),
            (json!({}), "a\0", Err("NUL")),
            (json!({}), "-rf", Err("allow_dash")),
            (json!({ "allow_dash": true }), "-rf", Ok(json!("-rf"))),
            (json!({ "choices": ["-v", "q"] }), "-v", Ok(json!("-v"))),
            (json!({ "choices": ["-v", "q"] }), "x", Err("one of -v, q")),
            (json!({ "pattern": "a|ab" }), "ab", Ok(json!("ab"))),
            (json!({ "pattern": "a|b" }), "ax", Err("matches a|b")),
            (json!({ "pattern": "(?m)^a$" }), "a\nb", Err("matches")),
            (json!({ "pattern": "a)|(b" }), "ax", Err("invalid pattern")),
            (json!({ "pattern": "(a{999}){999}" }), "a", Err("invalid pattern")),
            (json!({ "pattern": "[a-z0-9._-]{1,255}" }), "a", Ok(json!("a"))),
            (json!({ "type": "integer" }), " +007", Ok(json!(7))),
            (json!({ "type": "integer" }), "1.5", Err("expected an integer")),
            (json!({ "type": "integer" }), "-1", Err("allow_dash")),
            (json!({ "type": "integer", "min": -1 }), "-1", Ok(json!(-1))),
            (json!({ "type": "integer", "min": 0, "max": 9 }), "10", Err("from 0 to 9")),
            (json!({ "type": "boolean" }), "True", Ok(json!(true))),
            (json!({ "type": "boolean" }), "1", Err("true or false")),
            (json!({ "type": "list" }), "a, b", Ok(json!(["a", "b"]))),
            (json!({ "type": "list" }), "", Ok(json!([]))),
            (json!({ "type": "list" }), "a,,b", Err("empty item")),
            (json!({ "type": "list" }), "a, -b", Err("allow_dash")),
            (json!({ "type": "list", "choices": ["a"] }), "a,b", Err("one of a")),
            (json!({ "from_date": true }), " 20260101\n", Ok(json!("2026-01-01"))),
            (json!({ "from_date": true }), "2026-02-30", Err("expected a date")),
            (json!({ "from_date": true }), "01/02/2026", Err("expected a date")),
            (json!({ "from_date": true }), "2026-01-01T00:30", Err("expected a date")),
            (json!({ "from_date": true }), "", Err("expected a date")),
        ];
        for (definition, text, expected) in rows {
            let param = param("p", definition);
            match (normalize(&param, text).map(|value| typed(&param, &value)), expected) {
                (Ok(value), Ok(expected)) => assert_eq!(value, expected, "{text:?}"),
                (Err(error), Err(expected)) => assert!(error.contains(expected), "{text:?}: {error}"),
                (result, _) => panic!("{param:?}, {text:?}: {result:?}"),
            }
        }
    }

    #[test]
    fn defaults_are_added_and_names_are_checked() {
        let params = vec![param("volume", json!({})), param("mode", json!({ "default": "fast" }))];
        let job = Job { params, ..Job::default() };
        let run =
            |name: &str, value: &str| resolve(&job, &[(name.to_owned(), value.to_owned())].into(), None);
        assert_eq!(json!(run("volume", "v1").unwrap()), json!({ "mode": "fast", "volume": "v1" }));
        assert_eq!(run("mode", "slow").unwrap_err().to_string(), "missing required parameter volume");
        assert_eq!(
            run("volme", "v1").unwrap_err().to_string(),
            "unknown parameter \"volme\": did you mean volume?"
        );
        // The limit applies to the encoded values.
        assert!(
            run("volume", &"\"".repeat(PAYLOAD_BYTES_MAX / 2))
                .unwrap_err()
                .to_string()
                .contains("must not exceed")
        );
    }
}
