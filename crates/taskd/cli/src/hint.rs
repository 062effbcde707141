//! Suggests the command that was probably meant instead of an unknown one.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, Error, Parser};

use super::args::Cli;

/// Commands of other tools that users type by mistake. Each row has the taskd command group (empty at the top level), the
/// mistaken subcommand, and the equivalent taskd command.
const ELSEWHERE: [(&str, &str, &str); 43] = [
    ("", "run", "task submit"),
    ("", "exec", "task submit"),
    ("", "ps", "task list"),
    ("", "ls", "task list"),
    ("", "tasks", "task list"),
    ("", "jobs", "job list"),
    ("", "status", "cluster status"),
    ("", "logs", "task logs"),
    ("", "kill", "task cancel"),
    ("", "nodes", "node list"),
    ("", "members", "node list"),
    ("", "health", "cluster status"),
    ("", "leader", "cluster status"),
    ("", "start", "serve"),
    ("", "history", "task list --history"),
    ("", "search", "task list --search"),
    ("", "workflow", "task list --workflows"),
    ("", "workflows", "task list --workflows"),
    ("task", "run", "task submit"),
    ("task", "add", "task submit"),
    ("task", "create", "task submit"),
    ("task", "status", "task show"),
    ("task", "info", "task show"),
    ("task", "ls", "task list"),
    ("task", "search", "task list --search"),
    ("task", "history", "task list --history"),
    ("task", "kill", "task cancel"),
    ("task", "stop", "task cancel"),
    ("task", "rm", "task cancel"),
    ("task", "delete", "task cancel"),
    ("cluster", "leader", "cluster status"),
    ("cluster", "members", "node list"),
    ("cluster", "nodes", "node list"),
    ("node", "status", "node list"),
    ("vip", "status", "vip list"),
    ("config", "show", "config history"),
    ("job", "start", "job run"),
    ("job", "history", "job runs --history"),
    ("job", "cancel", "task cancel"),
    ("job", "retry", "task retry"),
    ("schedule", "create", "schedule add"),
    ("schedule", "delete", "schedule remove"),
    ("schedule", "run", "schedule trigger"),
];

/// Suggests the command line that the user probably meant, after clap has rejected it. Returns `None` if there is no likely
/// candidate. `typed` contains the arguments after the binary's name.
pub(super) fn instead(error: &Error, typed: &[String]) -> Option<String> {
    let text = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => Some(text.as_str()),
        _ => None,
    };
    match error.kind() {
        ErrorKind::InvalidSubcommand => {
            let word = text(ContextKind::InvalidSubcommand)?;
            let at = typed.iter().position(|arg| arg == word)?;
            let group = typed[..at].iter().find(|arg| Cli::command().find_subcommand(arg).is_some());
            let group = group.map_or("", String::as_str);
            let commands = commands(group, word);
            let (first, others) = commands.split_first()?;
            let before: Vec<_> = typed[..at].iter().filter(|arg| *arg != group).cloned().collect();
            // The suggestion for `workflow list` already contains the second word.
            let is_included =
                typed.get(at + 1).is_some_and(|next| next == "list" && word.starts_with("workflow"));
            let rest = &typed[at + 1 + usize::from(is_included)..];
            let mut line = command(&before, Some(first), rest);
            // The remaining arguments may also lack `--`.
            let whole =
                before.iter().cloned().chain(first.split(' ').map(str::to_owned)).chain(rest.to_vec());
            let whole: Vec<String> = whole.collect();
            if let Err(next) = Cli::try_parse_from(std::iter::once(&"taskd".to_owned()).chain(&whole))
                && let Some(dashes) = insert_separator(&next, &whole)
            {
                line = dashes;
            }
            Some(match others {
                [] => format!("use `{line}`"),
                _ => {
                    let others: Vec<_> = others.iter().map(|other| format!("`taskd {other}`")).collect();
                    format!("use `{line}`, or {}", others.join(", "))
                }
            })
        }
        ErrorKind::UnknownArgument => {
            let word = text(ContextKind::InvalidArg)?;
            if let Some(flag) = word.strip_prefix(['–', '—']) {
                return Some(format!("{word} starts with an en or em dash; use --{flag}"));
            }
            let expression = |arg: &String| arg.split_whitespace().count() == 5;
            let is_schedule = typed.starts_with(&["schedule".to_owned(), "add".to_owned()]);
            if is_schedule
                && (typed.iter().any(|arg| arg == "--cron") || expression(&word.to_owned()))
                && looks_like_time(word)
            {
                return Some("pass the expression to --cron in quotes: --cron '30 3 * * *'".to_owned());
            }
            insert_separator(error, typed).map(|line| format!("put the command after `--`: `{line}`"))
        }
        _ => None,
    }
}

/// Returns the first line of clap's error message, which states the problem.
pub(super) fn what(error: &Error) -> String {
    error.render().to_string().lines().next().unwrap_or_default().to_owned()
}

/// Inserts a missing `--` before a task's command, and returns the whole command line. Returns `None` if the rejected argument
/// does not start such a command.
fn insert_separator(error: &Error, typed: &[String]) -> Option<String> {
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidArg) else { return None };
    let takes_command = typed.starts_with(&["task".to_owned(), "submit".to_owned()])
        || typed.starts_with(&["schedule".to_owned(), "add".to_owned()]);
    let at = typed.iter().skip(2).position(|arg| arg == word)? + 2;
    let has_other_work = typed.iter().any(|arg| arg == "--" || arg == "--batch");
    let is_command = takes_command && !word.starts_with('-') && !has_other_work;
    is_command.then(|| command(&typed[..at], Some("--"), &typed[at..]))
}

/// Returns true if `word` is a cron expression or part of one.
fn looks_like_time(word: &str) -> bool {
    word.chars().all(|c| c.is_ascii_digit() || "*/,- ".contains(c))
}

/// Finds taskd commands for the unknown subcommand `word`: the equivalent of another tool's command, or else commands with this
/// name in any group. If `group` is not empty, only equivalents are considered.
fn commands(group: &str, word: &str) -> Vec<String> {
    if let Some((.., here)) = ELSEWHERE.iter().find(|(within, there, _)| (*within, *there) == (group, word)) {
        return vec![(*here).to_owned()];
    }
    if !group.is_empty() {
        return Vec::new();
    }
    let all = Cli::command();
    let groups = all.get_subcommands().filter(|group| group.find_subcommand(word).is_some());
    groups.map(|group| format!("{} {word}", group.get_name())).collect()
}

/// Builds a taskd command line from these arguments, with shell quoting.
pub(super) fn command(before: &[String], between: Option<&str>, behind: &[String]) -> String {
    let quoted = |arg: &String| {
        let plain = !arg.is_empty() && arg.chars().all(|c| c.is_alphanumeric() || "-_=./:,@+%".contains(c));
        if plain { arg.clone() } else { format!("'{}'", arg.replace('\'', "'\\''")) }
    };
    let before = before.iter().map(quoted);
    let tokens = before.chain(between.map(ToOwned::to_owned)).chain(behind.iter().map(quoted));
    std::iter::once("taskd".to_owned()).chain(tokens).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_that_was_meant() {
        let rows: [(&[&str], Option<&str>); 20] = [
            (
                &["submit", "--", "sh", "-c", "echo it's"],
                Some("use `taskd task submit -- sh -c 'echo it'\\''s'`"),
            ),
            (&["status"], Some("use `taskd cluster status`")),
            (&["logs", "-f", "3f2a"], Some("use `taskd task logs -f 3f2a`")),
            (
                &["list"],
                Some(
                    "use `taskd task list`, or `taskd schedule list`, `taskd job list`, `taskd node list`, `taskd worker list`, `taskd failure list`, `taskd quota list`, `taskd vip list`, `taskd notify list`, `taskd token list`",
                ),
            ),
            (&["drain", "n1"], Some("use `taskd node drain n1`, or `taskd vip drain`")),
            (&["ps"], Some("use `taskd task list`")),
            (
                &["task", "submit", "--wait", "echo", "a b"],
                Some("put the command after `--`: `taskd task submit --wait -- echo 'a b'`"),
            ),
            (
                &["schedule", "add", "nightly", "--cron", "30 3 * * *", "backup", "--all"],
                Some(
                    "put the command after `--`: `taskd schedule add nightly --cron '30 3 * * *' -- backup --all`",
                ),
            ),
            (&["submit", "true"], Some("use `taskd task submit -- true`")),
            (&["task", "status", "3f2a"], Some("use `taskd task show 3f2a`")),
            (&["cluster", "leader"], Some("use `taskd cluster status`")),
            (
                &["task", "submit", "–wait", "--", "true"],
                Some("–wait starts with an en or em dash; use --wait"),
            ),
            (&["task", "submit", "--batch", "a.jsonl", "b.jsonl"], None),
            (
                &["schedule", "add", "n", "30 3 * * *", "--", "backup"],
                Some("pass the expression to --cron in quotes: --cron '30 3 * * *'"),
            ),
            (
                &["schedule", "add", "n", "--cron", "30", "3", "*", "--", "backup"],
                Some("pass the expression to --cron in quotes: --cron '30 3 * * *'"),
            ),
            (&["task", "frobnicate"], None),
            (&["task", "show", "--wide"], None),
            (&["tsk", "list"], None),
            (&["task", "submit", "--wiat"], None),
            (&["task", "wait", "abcd", "--echo"], None),
        ];
        for (typed, expected) in rows {
            let error = Cli::try_parse_from(std::iter::once(&"taskd").chain(typed)).unwrap_err();
            let typed: Vec<String> = typed.iter().map(|arg| (*arg).to_owned()).collect();
            assert_eq!(instead(&error, &typed).as_deref(), expected, "{typed:?}");
        }
    }
}
