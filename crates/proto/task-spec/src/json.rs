//! The document as a JSON object, in batch files and HTTP requests.

use std::fmt;

use serde_json::value::RawValue;

use crate::raw::{self, Fields};
use crate::{Document, Form, Invalid, Shape, TaskOption, months_warning, option, options, released};

/// Name of the field that names a task within a [graph](crate::graph).
pub const REF: &str = "ref";

/// Source of a JSON document.
#[derive(Clone, Copy, Debug)]
pub enum Dialect {
    /// A batch file, which may come from a script or a spreadsheet: `"5"` is a number, `5` is a string, and a single value is a
    /// list. The payload is retained byte for byte. The function prints a warning.
    Batch(fn(&str)),
    /// An HTTP request. White space is removed from a JSON payload, and an array is read as the payload's bytes.
    Http,
}

/// Error in a field of a document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    /// Name of the top-level field.
    pub field: String,
    /// Path of the value, such as `command[1]`; empty if the message names the field.
    pub path: String,
    /// Description of the error.
    pub message: String,
}

impl Error {
    pub(crate) fn in_value(field: &str, message: String) -> Self {
        Self { field: field.to_owned(), path: field.to_owned(), message }
    }

    pub(crate) fn in_name(field: &str, message: &impl ToString) -> Self {
        Self { field: field.to_owned(), path: String::new(), message: message.to_string() }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.path.is_empty() { "" } else { ": " };
        write!(f, "{}{separator}{}", self.path, self.message)
    }
}

/// Reads `fields` into `document`, and returns the task's [`REF`]. A field that is `null` counts as missing. `others` are the
/// field names that the caller has already removed, and are used for suggestions.
///
/// # Errors
/// A field is unknown, repeats an option, or has an invalid value.
pub fn read(
    document: &mut Document,
    fields: &Fields<'_>,
    dialect: Dialect,
    others: &[&str],
) -> Result<Option<String>, Error> {
    let (mut given, mut reference) = (Vec::new(), None);
    for (name, &json) in fields {
        match option(name) {
            None if name != REF => return Err(Error::in_name(name, &dialect.unknown(name, others))),
            _ if raw::is_null(json) => {}
            None => {
                reference = Some(dialect.text(Form::Text, json).map_err(|why| Error::in_value(name, why))?)
            }
            Some(option) => given.push((option, name, json)),
        }
    }
    given.sort_by_cached_key(|(given, ..)| options().position(|option| option.name == given.name));
    for (option, name, json) in given {
        document.give(option, name).map_err(|twice: Invalid| Error::in_name(name, &twice))?;
        let mut path = name.clone();
        let read = dialect.option(document, option, json, &mut path);
        read.map_err(|message| Error { field: name.clone(), path, message })?;
    }
    Ok(reference)
}

impl Dialect {
    const fn is_batch(self) -> bool {
        matches!(self, Self::Batch(_))
    }

    fn unknown(self, name: &str, others: &[&str]) -> String {
        let names = options().flat_map(|option| [option.name, released::plural(option.name)]);
        let hint = match text::nearest(
            name,
            names.chain([REF]).map(|name| name as &str).chain(others.iter().copied()),
        ) {
            Some(near) => format!("did you mean `{near}`?"),
            None if self.is_batch() => "see `taskd task submit --help` for the valid fields".to_owned(),
            None => "see /openapi.json for the valid fields".to_owned(),
        };
        format!("unknown field `{name}`: {hint}")
    }

    /// Reads the values of one option. After an error, `path` names the invalid item.
    fn option(
        self,
        document: &mut Document,
        option: &TaskOption,
        json: &RawValue,
        path: &mut String,
    ) -> Result<(), String> {
        let form = option.form;
        match (option.shape, json.get().as_bytes().first()) {
            (Shape::Payload, _) => document.set_payload(self.payload(json)?),
            (Shape::One, _) => set(document, option, "", &self.text(form, json)?)?,
            (Shape::List | Shape::Arguments | Shape::Dependencies, Some(b'[')) => {
                for (index, item) in
                    raw::items(json).map_err(|error| error.to_string())?.into_iter().enumerate()
                {
                    self.item(document, option, item).inspect_err(|_| *path += &format!("[{index}]"))?;
                }
            }
            (Shape::Table, Some(b'{')) => {
                for (key, value) in raw::fields(json).map_err(|error| error.to_string())? {
                    if !(self.is_batch() && raw::is_null(value)) {
                        let stored =
                            self.text(form, value).and_then(|text| set(document, option, &key, &text));
                        stored.inspect_err(|_| *path += &format!(".{key}"))?;
                    }
                }
            }
            // Preserves the order and any duplicate names.
            (Shape::Dependencies, Some(b'{')) => {
                for (task, on) in raw::entries(json).map_err(|error| error.to_string())? {
                    let on = if raw::is_null(on) { SUCCESS.to_owned() } else { self.text(form, on)? };
                    set(document, option, &task, &on)?;
                }
            }
            (Shape::List | Shape::Dependencies, _) if self.is_batch() => self.item(document, option, json)?,
            (Shape::Arguments, _) => {
                return Err(format!("expected an array, such as [\"sh\", \"-c\", {}]", json.get()));
            }
            (Shape::List, _) => return Err(invalid_type(json, "an array")),
            (Shape::Table, _) => return Err(invalid_type(json, "an object")),
            (Shape::Dependencies, _) => {
                return Err(invalid_type(
                    json,
                    "an object such as {\"copy\": \"success\"}, or an array of names",
                ));
            }
        }
        Ok(())
    }

    fn item(self, document: &mut Document, option: &TaskOption, json: &RawValue) -> Result<(), String> {
        match option.shape {
            Shape::Dependencies => set(document, option, &self.text(Form::Text, json)?, SUCCESS),
            _ => set(document, option, "", &self.text(option.form, json)?),
        }
    }

    /// Returns a single value as the text that the option's syntax parses.
    pub(crate) fn text(self, form: Form, json: &RawValue) -> Result<String, String> {
        raw::check_scalar(json).map_err(|error| error.to_string())?;
        let text = match json.get().as_bytes().first() {
            Some(b'-' | b'0'..=b'9' | b't' | b'f') if form == Form::Parameter => json.get().to_owned(),
            Some(b'[') if form == Form::Parameter => self.list_parameter(json)?,
            Some(b'"') if self.is_batch() || !(form.is_number() || form == Form::Boolean) => {
                raw::string(json).map_err(|error| error.to_string())?
            }
            Some(b'-' | b'0'..=b'9') if self.is_batch() || form.accepts_number() => json.get().to_owned(),
            Some(b't' | b'f') if self.is_batch() || form == Form::Boolean => json.get().to_owned(),
            _ => return Err(invalid_type(json, &form.expected())),
        };
        if form == Form::Duration
            && let Some(warning) = months_warning(&text)
        {
            let Self::Batch(warn) = self else { return Err(warning) };
            warn(&warning);
        }
        let number = form.accepts_number().then(|| whole(text.trim())).flatten();
        Ok(number.map_or(text, |number| number.to_string()))
    }

    /// Joins the items of a list parameter with commas.
    fn list_parameter(self, json: &RawValue) -> Result<String, String> {
        let invalid = || format!("invalid list: expected {}", Form::Parameter.expected());
        let items = raw::items(json).map_err(|error| error.to_string())?.into_iter().map(|item| {
            let text = (!item.get().starts_with('[')).then(|| self.text(Form::Parameter, item).ok());
            text.flatten().filter(|text| !text.contains(',')).ok_or_else(invalid)
        });
        Ok(items.collect::<Result<Vec<_>, _>>()?.join(","))
    }

    /// Converts a payload. A string becomes its text. Other JSON is never parsed into values, so numbers and the order of keys are
    /// retained.
    fn payload(self, json: &RawValue) -> Result<Vec<u8>, String> {
        match (self, json.get().as_bytes().first()) {
            (Self::Batch(_), _) => {
                Ok(raw::string(json).map_or_else(|_| json.get().into(), String::into_bytes))
            }
            (Self::Http, Some(b'{')) => raw::compact(json).map_err(|error| error.to_string()),
            (Self::Http, Some(b'[')) => {
                // Checked first, because the parser's error would quote a string of any length.
                let bytes =
                    (!json.get().contains('"')).then(|| serde_json::from_str(json.get()).ok()).flatten();
                bytes.ok_or_else(|| {
                    "an array must contain only bytes (0 to 255): to pass any other array, wrap it in an \
                     object"
                        .into()
                })
            }
            (Self::Http, _) => self.text(Form::Content, json).map(String::into_bytes),
        }
    }
}

/// Stores one value, and returns a failure as the message of an [`Error`].
fn set(document: &mut Document, option: &TaskOption, key: &str, text: &str) -> Result<(), String> {
    document.set(option, key, text).map_err(|error| error.to_string())
}

/// The default condition of a dependency.
const SUCCESS: &str = "success";

/// Parses an integer in any of JSON's notations.
pub(crate) fn whole(text: &str) -> Option<i64> {
    text.parse().ok().or_else(|| {
        let number: f64 = text.parse().ok()?;
        // Within this range, an `f64` represents every integer exactly.
        (number.fract() == 0.0 && number.abs() < 9e15).then_some(number as i64)
    })
}

fn invalid_type(json: &RawValue, expected: &str) -> String {
    let found = match json.get().as_bytes().first() {
        Some(b'"') => "string",
        Some(b'[') => "array",
        Some(b'{') => "object",
        Some(b't' | b'f') => "boolean",
        Some(b'n') => "null",
        _ => "number",
    };
    format!("invalid type: {found}, expected {expected}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const BATCH: Dialect = Dialect::Batch(|_| ());

    /// Returns the values of a document's only option, separated by spaces, or the error.
    fn values(dialect: Dialect, field: &str, value: &str) -> String {
        let (json, mut document) = (format!("{{\"{field}\": {value}}}"), Document::default());
        match read(&mut document, &raw::parse(json.as_bytes()).unwrap().into_iter().collect(), dialect, &[]) {
            Ok(_) => {
                (option(field).unwrap().get)(&document).iter().map(|(_, value)| format!("{value} ")).collect()
            }
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn batch_files_convert_between_numbers_strings_and_lists() {
        for (field, value, expected) in [
            ("priority", "5", "5"),
            ("priority", "5.0", "5"),
            ("priority", "5e0", "5"),
            ("priority", "\"5\"", "5"),
            ("priority", "-3", "-3"),
            ("retries", "1e3", "1000"),
            ("retries", "-1", "retries: -1 is out of range: expected a number from 0 to 1000"),
            ("retries", "1.5", "retries: \"1.5\" is not an integer"),
            ("name", "\"a\\nb\"", "a\nb"),
            ("name", "1.10", "1.10"),
            ("name", "true", "true"),
            ("name", "12345678901234567890123", "12345678901234567890123"),
            ("name", "{}", "name: invalid type: object, expected a string"),
            ("lock", "\"a\"", "a"),
            ("no_retry_on", "[7, 8.0]", "7 8"),
            ("umask", "27", "027"),
            ("delay", "\"1m 30s\"", "1m 30s"),
            ("delay", "\"1M\"", "1month"),
            ("delay", "30", "delay: missing unit in duration 30: add one, such as 30s"),
            ("delay", "\"soon\"", "delay: expected number at 0: use a duration such as 90s, 5m or 2h"),
            ("command", "[\"sleep\", 5]", "sleep 5"),
            ("command", "\"echo hi\"", "command: expected an array, such as [\"sh\", \"-c\", \"echo hi\"]"),
            ("payload", "[1.10, 1e400]", "[1.10, 1e400]"),
        ] {
            assert_eq!(values(BATCH, field, value).trim_end(), expected, "{field}: {value}");
        }
    }

    #[test]
    fn a_job_and_its_parameters_become_the_kind_and_the_payload() {
        let task = |json: &str| {
            let (fields, mut document) = (raw::parse(json.as_bytes()).unwrap(), Document::default());
            read(&mut document, &fields.into_iter().collect(), Dialect::Http, &[])
                .map_err(|e| e.to_string())?;
            document.validate().map_err(|error| error.to_string())
        };
        let run = task(r#"{"job": "j", "param": {"s": "007", "n": -5, "b": true, "l": ["a", 1]}}"#).unwrap();
        assert_eq!(
            (&*run.kind, &*run.payload),
            ("job", &br#"{"b":"true","l":"a,1","n":"-5","s":"007"}"#[..])
        );
        let exported: Vec<_> = Document::export(&run).iter().map(|(option, _)| option.name).collect();
        assert_eq!(exported, ["job", "param"]);
        let defaults = task(r#"{"kind": "noop", "all_nodes": false, "stop_on_failure": false}"#);
        assert_eq!(defaults.unwrap().rules, None);
        let many: Vec<_> = (0..65).map(|n| format!("\"p{n}\": 1")).collect();
        for (json, expected) in [
            (r#"{"param": {"a": "b"}}"#, "parameters require a job"),
            (r#"{"job": "j", "command": ["true"]}"#, "cannot use `command`"),
            (r#"{"job": "j", "kind": "noop"}"#, "cannot use `kind`"),
            (r#"{"job": "j", "payload": "{}"}"#, "cannot use `payload`"),
            (r#"{"job": "j", "retries": 1}"#, "cannot use retry options"),
            (r#"{"job": "J"}"#, "invalid job name"),
            (r#"{"job": "j", "param": {"l": ["a,b"]}}"#, "param.l: invalid list"),
            (r#"{"job": "j", "param": {"l": [["a"]]}}"#, "param.l: invalid list"),
            (&format!(r#"{{"job": "j", "param": {{{}}}}}"#, many.join(",")), "too many parameters"),
            (r#"{"kind": "noop", "parallel": 2}"#, "require all_nodes"),
        ] {
            let error = task(json).unwrap_err();
            assert!(error.contains(expected), "{json}: {error}");
        }
    }

    #[test]
    fn requests_follow_the_schema() {
        for (field, value, expected) in [
            ("priority", "5.0", "5"),
            ("memory", "1024", "1KiB"),
            ("priority", "\"5\"", "priority: invalid type: string, expected a number from -100 to 100"),
            ("command", "[\"sleep\", 5]", "command[1]: invalid type: number, expected a string"),
            ("env", "{\"A\": null}", "env.A: invalid type: null, expected a string"),
            ("lock", "\"a\"", "lock: invalid type: string, expected an array"),
            ("open_files", "2", "open_files: 2 is out of range: expected a number of at least 3"),
            ("delay", "\"1M\"", "delay: 1M means months: use \"1m\" for minutes, or \"1months\""),
            ("lock", "[], \"locks\": []", "`lock` and `locks` set the same option: remove one of them"),
            ("comand", "null", "unknown field `comand`: did you mean `command`?"),
        ] {
            assert_eq!(values(Dialect::Http, field, value).trim_end(), expected, "{field}: {value}");
        }
    }
}
