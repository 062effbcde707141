//! The flags that define a task, derived from the options of the task document.

use std::path::PathBuf;

use clap::builder::{PossibleValuesParser, TypedValueParser as _, ValueParser};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, Error, FromArgMatches};
use task_spec::{Document, Form, Scope, Shape, TaskOption, options, released};

use super::parse_prefix;
use super::values::{duration, path};

/// Flags that define a task. `SCHEDULE` omits those that only a direct submission can have.
#[derive(Debug)]
pub(crate) struct WorkArgs<const SCHEDULE: bool> {
    /// Each value that differs from the default, in the order of [`options`].
    pub(crate) values: Vec<(&'static TaskOption, Value)>,
}

/// One value of a flag.
#[derive(Clone, Debug)]
pub(crate) enum Value {
    /// A key, which is empty unless the option has keys, and the value's text.
    Text(String, String),
    /// The file that contains the value, or `-` for stdin.
    File(PathBuf),
}

impl<const SCHEDULE: bool> WorkArgs<SCHEDULE> {
    fn options() -> impl Iterator<Item = &'static TaskOption> + Clone {
        options().filter(|option| !SCHEDULE || option.scope != Scope::Submission)
    }
}

impl<const SCHEDULE: bool> Args for WorkArgs<SCHEDULE> {
    fn augment_args(command: Command) -> Command {
        let (of_command, of_task): (Vec<_>, _) =
            Self::options().partition(|option| option.scope == Scope::Command);
        command.args(of_task.into_iter().chain(of_command).map(flag))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<const SCHEDULE: bool> FromArgMatches for WorkArgs<SCHEDULE> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let values = Self::options().flat_map(|option| {
            let default = option.default_value();
            let given = matches.get_many::<Value>(option.name).into_iter().flatten();
            given
                .filter(move |value| !matches!(value, Value::Text(_, text) if Some(text) == default.as_ref()))
                .map(move |value| (option, value.clone()))
        });
        Ok(Self { values: values.collect() })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        Self::from_arg_matches(matches).map(|parsed| *self = parsed)
    }
}

/// Returns the ids of the flags that `--batch` excludes. Releases have accepted and ignored `--secret` there.
pub(super) fn excluded_by_batch() -> impl Iterator<Item = &'static str> {
    options().map(|option| option.name).filter(|name| *name != "secret")
}

fn flag(option: &'static TaskOption) -> Arg {
    let (usage, action) = match (option.shape, option.form) {
        (Shape::Arguments, _) => ("", ArgAction::Append),
        (Shape::Payload, _) => ("; given inline, as @FILE, or as - for stdin", ArgAction::Set),
        (Shape::One, Form::Content) => ("; read from a local file, or - for stdin", ArgAction::Set),
        (Shape::One, Form::Boolean) => ("", ArgAction::SetTrue),
        (Shape::One, _) if option.name == "cwd" => {
            ("; ./DIR is relative to the current directory", ArgAction::Set)
        }
        (Shape::One, _) => ("", ArgAction::Set),
        (Shape::List, Form::Range(..)) => (" (comma-separated)", ArgAction::Append),
        (Shape::List | Shape::Table | Shape::Dependencies, _) => (" (repeatable)", ArgAction::Append),
    };
    let arg = Arg::new(option.name)
        .help(format!("{}{usage}", option.description))
        .value_names((option.form != Form::Boolean).then_some(option.placeholder))
        .value_parser(parser(option))
        .action(action);
    if option.shape == Shape::Arguments {
        return arg.num_args(1..).last(true);
    }
    arg.long(option.name.replace('_', "-"))
        .aliases(released::flag_alias(option.name))
        .default_values(option.default_value().filter(|_| option.form != Form::Boolean))
        .value_delimiter(matches!((option.shape, option.form), (Shape::List, Form::Range(..))).then_some(','))
        .allow_negative_numbers(matches!(option.form, Form::Range(..0, _)))
        .allow_hyphen_values(option.form == Form::Script)
}

fn parser(option: &'static TaskOption) -> ValueParser {
    let plain = |text: String| Value::Text(String::new(), text);
    match (option.shape, option.form) {
        (Shape::One, Form::Content) => path().map(Value::File).into(),
        (Shape::One, Form::Word(keywords)) => PossibleValuesParser::new(keywords).map(plain).into(),
        (Shape::One, Form::Range(min, max)) => {
            clap::value_parser!(i64).range(min..=max).map(move |number| plain(number.to_string())).into()
        }
        _ => ValueParser::new(move |text: &str| parse(option, text)),
    }
}

/// Splits a flag's argument into key and value, and checks the value.
fn parse(option: &TaskOption, argument: &str) -> Result<Value, String> {
    let (key, text) = match option.shape {
        Shape::Table => {
            // A numeric value cannot contain `=`, so the key may contain one.
            let pair =
                if option.form.is_number() { argument.rsplit_once('=') } else { argument.split_once('=') };
            let (key, text) = pair
                .filter(|(key, _)| !key.is_empty())
                .ok_or_else(|| format!("expected {}", option.placeholder))?;
            (key.to_owned(), text)
        }
        Shape::Dependencies => {
            let (id, on) = argument.split_once(':').unwrap_or((argument, "success"));
            (parse_prefix(id)?, on)
        }
        _ => (String::new(), argument),
    };
    if option.form == Form::Duration {
        // Prints the warning about months.
        duration(text)?;
    }
    Document::default().set(option, &key, text).map_err(|error| error.to_string())?;
    Ok(Value::Text(key, text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_are_split_into_key_and_value() {
        let pair = |name, argument| match parse(task_spec::option(name).unwrap(), argument) {
            Ok(Value::Text(key, text)) => format!("{key} {text}"),
            other => other.unwrap_err(),
        };
        assert_eq!(pair("secret", "DB_PASSWORD=vault-db"), "DB_PASSWORD vault-db");
        assert_eq!(["vault-db", "=f"].map(|bad| pair("secret", bad)), ["expected NAME=FILE"; 2]);
        assert_eq!([pair("env", "A=b=c"), pair("limit", "a=b=4")], ["A b=c", "a=b 4"]);
    }
}
