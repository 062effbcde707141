//! Groups the commands in `taskd --help`. Clap lists all subcommands under one heading.

use clap::{Command, CommandFactory as _};

use crate::args::Cli;

/// The headings, each with its commands.
const GROUPS: [(&str, &[&str]); 6] = [
    ("Setup commands", &["serve", "config", "import", "keeper", "coordination", "cert", "token"]),
    ("Task commands", &["task", "job", "schedule", "worker", "failure", "kind", "quota"]),
    ("Cluster commands", &["cluster", "node", "maintenance", "vip", "doctor"]),
    ("Monitoring commands", &["events", "trends", "notify", "audit"]),
    ("Storage commands", &["snapshot", "archive", "db"]),
    ("Other commands", &["completions", "man", HELP]),
];

/// The command that clap adds.
const HELP: &str = "help";

/// Returns the grammar of the command line, with grouped commands in its help.
pub(super) fn command() -> Command {
    let root = Cli::command();
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let groups: String = GROUPS.iter().map(|(heading, names)| group(&root, heading, names, width)).collect();
    let style = *root.get_styles().get_header();
    root.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{groups}{style}Options:{style:#}\n{{options}}{{after-help}}"
    ))
}

/// Renders a group as the help of a command that has only these subcommands, so that clap styles and wraps it.
fn group(root: &Command, heading: &'static str, names: &[&str], width: usize) -> String {
    let entry = |name: &&str| {
        let about = match *name {
            HELP => "Print the help of a command".into(),
            name => root.find_subcommand(name)?.get_about()?.clone(),
        };
        Some(Command::new(format!("{name:width$}")).about(about))
    };
    let mut group = Command::new("group")
        .subcommands(names.iter().filter_map(entry))
        .subcommand_help_heading(heading)
        .disable_help_flag(true)
        .disable_help_subcommand(true)
        .help_template("{all-args}");
    format!("{}\n", group.render_help().ansi())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_is_listed_in_exactly_one_group() {
        let help = command().render_help().to_string();
        for command in Cli::command().get_subcommands().filter(|command| !command.is_hide_set()) {
            let name = command.get_name();
            let listed = help.lines().filter(|line| line.starts_with(&format!("  {name} "))).count();
            assert_eq!(listed, 1, "add {name} to one of GROUPS:\n{help}");
        }
    }
}
