//! Generates `docs/reference/cli.md` from the command-line definition.

use std::fs;

use clap::{Arg, ArgAction, Args, Command, CommandFactory};

use crate::args::{Cli, Common};
use crate::exit;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/cli.md");

const INTRODUCTION: &str = "\
# Command line

<!-- Generated from crates/taskd/cli/src/args by crates/taskd/cli/src/reference.rs. -->

Every command accepts `-h` for a summary and `--help` for details. `taskd --version` prints the version. See also the
[common options](#common-options) and the [exit codes](#exit-codes).";

const COMMON_INTRODUCTION: &str = "\
## Common options

Commands that connect to a node accept these options. For client certificates, see [TLS](../guides/tls.md).";

/// An option that is described in another section, and the anchor of that section.
type Shared<'a> = (&'a Arg, String);

fn page() -> String {
    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    let mut common = Common::augment_args(Command::new("common"));
    common.build();
    let shared: Vec<Shared<'_>> = arguments(&common).map(|arg| (arg, "common-options".to_owned())).collect();

    let mut parts = vec![INTRODUCTION.to_owned(), overview(&root)];
    parts.extend(notes(&root));
    parts.push(COMMON_INTRODUCTION.to_owned());
    parts.push(arguments(&common).map(item).collect::<Vec<_>>().join("\n"));
    for command in subcommands(&root) {
        describe(command, &shared, &mut parts);
    }
    parts.push(exit_codes());
    parts.join("\n\n") + "\n"
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set())
}

fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|arg| !arg.is_hide_set() && !matches!(arg.get_action(), ArgAction::Help))
}

/// Returns the full name of a command, such as `taskd task submit`.
fn name(command: &Command) -> &str {
    command.get_bin_name().unwrap()
}

fn anchor(command: &Command) -> String {
    name(command).replace(' ', "-")
}

/// Returns a table of the subcommands.
fn overview(command: &Command) -> String {
    let row = |command: &Command| {
        let about = prose(&command.get_about().expect("every command has a description").to_string());
        format!("| [`{}`](#{}) | {} |", name(command), anchor(command), about.replace('|', "\\|"))
    };
    let rows: Vec<_> = subcommands(command).map(row).collect();
    format!("| Command | Description |\n|---|---|\n{}", rows.join("\n"))
}

/// Appends the sections of a command and its subcommands to `parts`.
fn describe<'a>(command: &'a Command, shared: &[Shared<'a>], parts: &mut Vec<String>) {
    let level = "#".repeat(name(command).split(' ').count());
    parts.push(format!("{level} {}", name(command)));
    if let Some(about) = command.get_long_about().or(command.get_about()) {
        parts.extend(about.to_string().split("\n\n").map(sentence));
    }
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<_> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    parts.push(format!("```text\n{}\n```", usage.join("\n")));
    parts.extend(command.get_visible_aliases().map(|alias| format!("Alias: `{alias}`.")));
    if command.has_subcommands() {
        parts.push(overview(command));
    }

    let (mut positionals, mut options, mut links) = (Vec::new(), Vec::new(), Vec::new());
    let mut inherited = shared.to_vec();
    for arg in arguments(command) {
        let same = shared.iter().find(|(other, _)| item(other) == item(arg));
        if let Some((_, section)) = same {
            links.push(format!("[`--{}`](#{section})", arg.get_long().unwrap()));
        } else if arg.is_positional() {
            positionals.push(item(arg));
        } else {
            options.push(item(arg));
            if arg.is_global_set() {
                inherited.push((arg, anchor(command)));
            }
        }
    }
    for (title, items) in [("Arguments", positionals), ("Options", options)] {
        if !items.is_empty() {
            parts.push(format!("**{title}**\n\n{}", items.join("\n")));
        }
    }
    if !links.is_empty() {
        parts.push(format!("Common options: {}.", links.join(", ")));
    }
    parts.extend(notes(command));
    for subcommand in subcommands(command) {
        describe(subcommand, &inherited, parts);
    }
}

/// Returns the list item that describes an argument or option.
fn item(arg: &Arg) -> String {
    let short = arg.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
    let mut facts = vec![format!("- `{short}{arg}`:")];
    facts.extend(arg.get_long_help().or(arg.get_help()).map(|help| sentence(&help.to_string())));
    let mut list = |label: &str, values: Vec<String>| {
        if !values.is_empty() {
            facts.push(format!("{label}: {}.", values.join(", ")));
        }
    };
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values();
        let values = values.iter().filter(|value| !value.is_hide_set()).map(|value| {
            let help = value.get_help().map(|help| format!(" ({})", prose(&help.to_string())));
            format!("`{}`{}", value.get_name(), help.unwrap_or_default())
        });
        list("Values", values.collect());
        let defaults = arg.get_default_values().iter().map(|value| format!("`{}`", value.to_string_lossy()));
        list("Default", defaults.collect());
    }
    list(
        "Environment variable",
        arg.get_env().iter().map(|name| format!("`{}`", name.to_string_lossy())).collect(),
    );
    list("Alias", arg.get_visible_aliases().iter().flatten().map(|alias| format!("`--{alias}`")).collect());
    facts.join(" ")
}

/// Converts the text below a command's options. Indented lines are code, and the other lines are prose.
fn notes(command: &Command) -> Vec<String> {
    let help = command.get_after_long_help().or(command.get_after_help());
    let help = help.map(ToString::to_string).unwrap_or_default();
    let lines: Vec<&str> = help.trim_end_matches(exit::HELP).lines().collect();
    let mut parts = Vec::new();
    let mut rest = lines.as_slice();
    while let Some(first) = rest.first() {
        let is_code = first.starts_with(' ');
        let continues = |line: &str| if line.is_empty() { is_code } else { line.starts_with(' ') == is_code };
        let length =
            if first.is_empty() { 1 } else { rest.iter().take_while(|line| continues(line)).count() };
        let (block, after) = rest.split_at(length);
        if is_code {
            let code: Vec<&str> = block.iter().map(|&line| line.strip_prefix("  ").unwrap_or(line)).collect();
            parts.push(format!("```text\n{}\n```", code.join("\n").trim_end()));
        } else if !first.is_empty() {
            parts.push(prose(&block.join(" ")));
        }
        rest = after;
    }
    parts
}

fn exit_codes() -> String {
    /// Width of the column with the codes in [`exit::HELP`].
    const CODES: usize = 5;
    let mut rows: Vec<(&str, String)> = Vec::new();
    for line in exit::HELP.lines().skip(1) {
        let (code, meaning) = line.split_at(CODES);
        if code.trim().is_empty() {
            rows.last_mut().unwrap().1.push_str(meaning);
        } else {
            rows.push((code.trim(), meaning.to_owned()));
        }
    }
    let rows: Vec<_> =
        rows.iter().map(|(code, meaning)| format!("| {code} | {} |", prose(meaning))).collect();
    format!("## Exit codes\n\n| Code | Meaning |\n|---|---|\n{}", rows.join("\n"))
}

/// Like [`prose`], with the final period that help texts omit.
fn sentence(text: &str) -> String {
    format!("{}.", prose(text).trim_end_matches('.'))
}

/// Converts help text to one line of Markdown. Code spans are kept, flags become code spans, and other markup is escaped.
fn prose(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let convert = |(index, part): (usize, &str)| -> String {
        if index % 2 == 1 { format!("`{part}`") } else { part.split_inclusive(' ').map(word).collect() }
    };
    line.split('`').enumerate().map(convert).collect()
}

fn word(text: &str) -> String {
    let Some(start) = text.find("--") else { return escape(text) };
    let (before, rest) = text.split_at(start);
    let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '-').unwrap_or(rest.len());
    format!("{}`{}`{}", escape(before), &rest[..end], escape(&rest[end..]))
}

fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for c in text.chars() {
        if "\\*_<[]~".contains(c) {
            escaped.push('\\');
        }
        escaped.push(c);
    }
    escaped
}

#[test]
fn markup_is_escaped_outside_code_spans() {
    assert_eq!(prose("set A_<B> to * (--all),\n or `<c>|*`"), "set A\\_\\<B> to \\* (`--all`), or `<c>|*`");
}

#[test]
fn flags_in_the_configuration_reference_exist() {
    let root = Cli::command();
    let serve = root.find_subcommand("serve").unwrap();
    let example = include_str!("../../../../etc/taskd.toml");
    for flag in example.lines().filter_map(|line| line.strip_prefix("# Flag: --")) {
        assert!(serve.get_arguments().any(|arg| arg.get_long() == Some(flag)), "taskd serve has no --{flag}");
    }
}

#[test]
fn the_committed_cli_reference_is_up_to_date() {
    if std::env::var_os("TASKD_WRITE_DOCS").is_some() {
        return fs::write(PAGE, page()).unwrap();
    }
    assert!(
        fs::read_to_string(PAGE).unwrap_or_default() == page(),
        "docs/reference/cli.md is out of date: run TASKD_WRITE_DOCS=1 cargo test -p taskd-cli committed"
    );
}
