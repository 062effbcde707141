//! The JSON Schema of the document. A test writes it and the table of options to `docs/`.

use serde_json::{Map, Value, json};

use crate::json::REF;
use crate::{Form, Scope, Shape, TaskOption, options, released};

/// Returns the JSON Schema of a task in a batch file or an HTTP request.
pub fn schema() -> Value {
    let mut properties = Map::new();
    for option in options() {
        properties.insert(option.name.to_owned(), property(option));
        let plural = released::plural(option.name);
        if plural != option.name {
            let mut alias = property(option);
            alias["description"] = format!("Alias of `{}`.", option.name).into();
            properties.insert(plural.to_owned(), alias);
        }
    }
    let reference = "Name that other tasks in the same file or request use to refer to this task in `after`. \
                     Also the default for `name`.";
    properties.insert(REF.to_owned(), json!({ "type": "string", "description": reference }));
    json!({
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "taskd task",
        "description": "A task: a `command`, a `kind` with its `payload`, or a `job` with its `param`.",
        "type": "object",
        "properties": properties,
        "additionalProperties": false,
        "anyOf": [{ "required": ["command"] }, { "required": ["kind"] }, { "required": ["job"] }],
    })
}

fn property(option: &TaskOption) -> Value {
    let value = value(option.form);
    let mut schema = match option.shape {
        Shape::One => value,
        Shape::List => json!({ "type": "array", "items": value }),
        Shape::Table => json!({ "type": "object", "additionalProperties": value }),
        Shape::Arguments => json!({ "type": "array", "items": value, "minItems": 1 }),
        Shape::Payload => json!({ "type": ["string", "object"] }),
        Shape::Dependencies => {
            json!({ "type": ["array", "object"], "items": { "type": "string" }, "additionalProperties": value })
        }
    };
    schema["description"] = description(option).into();
    if let Some(default) = option.default_value() {
        // Numbers and booleans are valid JSON, and keywords are not.
        schema["default"] = default.parse::<Value>().unwrap_or_else(|_| default.into());
    }
    schema
}

fn description(option: &TaskOption) -> String {
    let scope = match option.scope {
        Scope::Task => "",
        Scope::Command => " Applies only to kind `exec`.",
        Scope::Submission => " Not available in schedules.",
    };
    format!("{}.{scope}", option.description)
}

fn value(form: Form) -> Value {
    match form {
        Form::Text | Form::Script | Form::Content | Form::Term | Form::Time => json!({ "type": "string" }),
        Form::Parameter => {
            let scalar = json!({ "type": ["string", "number", "boolean"] });
            json!({ "type": ["string", "number", "boolean", "array"], "items": scalar })
        }
        Form::Range(min, max) => json!({ "type": "integer", "minimum": min, "maximum": max }),
        Form::AtLeast(min) => json!({ "type": "integer", "minimum": min }),
        Form::Duration => json!({ "type": "string", "pattern": "^ *([0-9.]+ *[A-Za-zµ]+ *)+$|^0$" }),
        Form::Size => {
            json!({ "type": ["integer", "string"], "minimum": 1, "pattern": "^[0-9.]+ *([Bb]|[KMGTkmgt]([Ii][Bb])?)?$" })
        }
        Form::Percent => json!({ "type": ["integer", "string"], "minimum": 1, "pattern": "^[0-9]+%?$" }),
        Form::Mode => json!({ "type": "string", "pattern": "^0*[0-7]{1,3}$" }),
        Form::Rate => json!({ "type": "string", "pattern": "^ *[0-9]+ */.+$" }),
        Form::Boolean => json!({ "type": "boolean" }),
        Form::Word(keywords) => json!({ "type": "string", "enum": keywords }),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// Environment variable that makes the tests write the documents instead of comparing them.
    const WRITE: &str = "TASKD_WRITE_DOCS";

    const HEADER: &str = "| Option | Type | Default | Description |\n|---|---|---|---|\n";

    /// Compares a file in `docs/` with the text that `update` derives from it.
    fn check(name: &str, update: impl FnOnce(&str) -> String) {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs").join(name);
        let committed = std::fs::read_to_string(&path).unwrap_or_default();
        let written = update(&committed);
        if std::env::var_os(WRITE).is_some() {
            return std::fs::write(&path, written).unwrap();
        }
        assert!(
            written == committed,
            "docs/{name} is out of date: run {WRITE}=1 cargo test -p taskd-task-spec committed"
        );
    }

    fn row(option: &TaskOption) -> String {
        let value = match option.form {
            Form::Text | Form::Script | Form::Content | Form::Parameter => "string",
            Form::Range(..) | Form::AtLeast(_) => "integer",
            Form::Duration => "duration",
            Form::Time => "time",
            Form::Size => "size",
            Form::Percent => "percentage",
            Form::Mode => "octal string",
            Form::Term => "condition",
            Form::Rate => "rate",
            Form::Boolean => "boolean",
            Form::Word(_) => "keyword",
        };
        let value = match option.shape {
            Shape::One => value.to_owned(),
            Shape::List | Shape::Arguments => format!("list of {value}s"),
            Shape::Table => format!("map of {value}s"),
            Shape::Payload => "string or object".to_owned(),
            Shape::Dependencies => "list or map".to_owned(),
        };
        let default = option.default_value().map(|default| format!("`{default}` ")).unwrap_or_default();
        format!("| `{}` | {value} | {default}| {} |\n", option.name, description(option).replace('|', "\\|"))
    }

    #[test]
    fn the_committed_schema_is_that_of_the_declaration() {
        check("task.schema.json", |_| format!("{:#}\n", schema()));
    }

    #[test]
    fn the_committed_table_of_options_is_that_of_the_declaration() {
        check("reference/task-schema.md", |page| {
            let (before, table) = page.split_once(HEADER).unwrap();
            let after: String =
                table.split_inclusive('\n').skip_while(|line| line.starts_with('|')).collect();
            format!("{before}{HEADER}{}{after}", options().map(row).collect::<String>())
        });
    }
}
