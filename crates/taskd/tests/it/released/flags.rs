//! Every command and flag of a release, as its `--help` lists them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::release::Release;
use crate::support::node::TASKD;
use crate::support::run_release;

/// The properties of a flag: `VALUE` if it takes one, `-o`, `value=json`, `default=table`, `env=TASKD_ADDR`.
type Facts = BTreeSet<String>;

/// Recorded by mistake: fragments that line wrapping cut off a description such as `[default: X, or Y]`.
const NOT_DEFAULTS: [&str; 2] = ["default=or", "default=no"];

/// The one default that was corrected: certificates of 365 days split a cluster when they expired.
const CORRECTED: [&str; 3] = ["cert node", "--days", "default=365"];

/// Flags by their command, such as `task submit`.
pub(crate) type Commands = BTreeMap<String, BTreeMap<String, Facts>>;

/// Collects all commands and flags from a binary's help.
pub(crate) async fn walk(program: &Path) -> Commands {
    let mut commands = Commands::new();
    let mut open = vec![String::new()];
    while let Some(command) = open.pop() {
        let help = help(program, &command).await;
        // The top-level help has several groups, such as "Task commands:".
        let headings = help.lines().filter(|line| *line == "Commands:" || line.ends_with(" commands:"));
        for line in headings.flat_map(|heading| section(&help, heading)) {
            // Lines that are indented further continue a description.
            let name = line.strip_prefix("  ").filter(|name| !name.starts_with(' '));
            if let Some(name) = name.and_then(|name| name.split(' ').next()).filter(|name| *name != "help") {
                open.push(format!("{command} {name}").trim().to_owned());
            }
        }
        commands.insert(command, flags(section(&help, "Options:")));
    }
    commands
}

async fn help(program: &Path, command: &str) -> String {
    let args: Vec<_> = command.split_whitespace().chain(["--help"]).collect();
    let ran = run_release(program, &args).await;
    assert_eq!(ran.code, 0, "{ran:?}");
    ran.stdout
}

/// The lines below a heading, up to the next one.
fn section<'a>(help: &'a str, heading: &str) -> impl Iterator<Item = &'a str> {
    let lines = help.lines().skip_while(move |line| *line != heading).skip(1);
    lines.take_while(|line| line.is_empty() || line.starts_with(' '))
}

fn flags<'a>(lines: impl Iterator<Item = &'a str>) -> BTreeMap<String, Facts> {
    let mut flags = BTreeMap::new();
    let mut name = None;
    // Wrapping can separate a default from its label.
    let text = lines.map(str::trim).collect::<Vec<_>>().join("\n").replace("[default:\n", "[default: ");
    for line in text.lines() {
        if line.starts_with('-') && !line.starts_with("- ") {
            // "-o, --output <FORMAT>  Description"
            let head = line.split("  ").next().unwrap();
            let words: Vec<_> = head.split([' ', ',']).filter(|word| !word.is_empty()).collect();
            let long = words.iter().find(|word| word.starts_with("--")).unwrap();
            let mut facts: Facts = words
                .iter()
                .filter(|word| !word.starts_with("--") && word.starts_with('-'))
                .map(|word| (*word).to_owned())
                .collect();
            if head.contains('<') {
                facts.insert("VALUE".to_owned());
            }
            flags.insert((*long).to_owned(), facts);
            name = Some((*long).to_owned());
        }
        let Some(facts) = name.as_ref().and_then(|name| flags.get_mut(name)) else { continue };
        if let Some(value) = line.strip_prefix("- ").and_then(|line| line.split(':').next()) {
            facts.insert(format!("value={value}"));
        }
        for (before, fact) in [("[possible values: ", "value"), ("[default: ", "default"), ("[env: ", "env")]
        {
            let Some((_, after)) = line.split_once(before) else { continue };
            let values = after.split(']').next().unwrap();
            // A default that contains spaces is a description, not a value.
            let values = values.split(", ").filter(|value| !value.contains(' '));
            facts.extend(values.map(|value| format!("{fact}={}", value.trim_end_matches('='))));
        }
    }
    flags
}

pub(crate) fn render(commands: &Commands) -> String {
    let mut text = String::new();
    for (command, flags) in commands {
        text += &format!("taskd {command}\n");
        for (flag, facts) in flags {
            let facts: String = facts.iter().map(|fact| format!(" {fact}")).collect();
            text += &format!("  {flag}{facts}\n");
        }
    }
    text
}

fn parse(text: &str) -> Commands {
    let mut commands = Commands::new();
    let mut command = String::new();
    for line in text.lines() {
        if let Some(flag) = line.strip_prefix("  ") {
            let mut words = flag.split(' ').map(str::to_owned);
            let name = words.next().unwrap();
            let facts = words.filter(|fact| !NOT_DEFAULTS.contains(&fact.as_str()));
            commands.get_mut(&command).unwrap().insert(name, facts.collect());
        } else {
            command = line.strip_prefix("taskd").unwrap().trim().to_owned();
            commands.insert(command.clone(), BTreeMap::new());
        }
    }
    commands
}

/// Returns true if the binary still accepts, as an alias, an argument that its help no longer lists.
async fn takes(program: &Path, command: &str, more: &[&str]) -> bool {
    let args: Vec<_> = command.split_whitespace().chain(more.iter().copied()).chain(["--help"]).collect();
    let ran = run_release(program, &args).await;
    !ran.stderr.contains("unexpected argument") && !ran.stderr.contains("unrecognized subcommand")
}

/// Describes each incompatibility of `program`, which has the commands `now`, with the commands in `was`.
async fn missed(was: &Commands, now: &Commands, program: &Path) -> Vec<String> {
    let mut missed = Vec::new();
    for (command, flags) in was {
        let Some(known) = now.get(command) else {
            let outer = command.rsplit_once(' ').map_or("", |(outer, _)| outer);
            // If nested commands are removed together, report only the outermost.
            if now.contains_key(outer) && !takes(program, command, &[]).await {
                missed.push(format!("the command \"{command}\" is gone; keep it as an alias"));
            }
            continue;
        };
        for (flag, facts) in flags {
            let Some(now) = known.get(flag) else {
                if !takes(program, command, &[flag]).await {
                    missed.push(format!("the flag {flag} of \"{command}\" is gone; keep it as an alias"));
                }
                continue;
            };
            for fact in
                facts.difference(now).filter(|fact| [command, flag, fact].map(String::as_str) != CORRECTED)
            {
                missed.push(match fact.split_once('=') {
                    None if fact == "VALUE" => format!("the flag {flag} of \"{command}\" takes no value any more"),
                    None => format!("the flag {flag} of \"{command}\" has lost its short form {fact}"),
                    Some(("value", value)) => {
                        format!("the flag {flag} of \"{command}\" no longer takes the value {value}; keep it as an alias")
                    }
                    Some(("env", name)) => {
                        format!("the flag {flag} of \"{command}\" is no longer read from {name} in the environment")
                    }
                    Some((_, value)) => {
                        format!("the flag {flag} of \"{command}\" has another default than {value}")
                    }
                });
            }
            if now.contains("VALUE") && !facts.contains("VALUE") {
                missed.push(format!("the flag {flag} of \"{command}\" took no value and wants one"));
            }
        }
    }
    missed
}

#[tokio::test]
async fn no_flag_is_gone() {
    let program = Path::new(TASKD);
    let now = walk(program).await;
    for release in Release::all() {
        release.keeps_working(&missed(&parse(&release.read("flags.txt")), &now, program).await);
    }
}
