//! `cargo xtask acceptance install`: three bare machines, and docs/guides/install.md typed on them word for word.
//!
//! The section "Three machines" consists of steps: a paragraph that begins `**1. On each machine**` or `**1. On one machine**`, and
//! what to type with what it prints. Every command has to succeed, and to print what the page says.

use std::fs;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tooling::workspace::{Profile, Workspace};

use super::machines::{Debian, Machines};
use crate::package;

const PAGE: &str = "docs/guides/install.md";
const SECTION: &str = "## Three machines";
const MACHINES: u8 = 3;
/// The page's promise, from the first command to the last.
const PROMISED: Duration = Duration::from_secs(600);
/// Longest that one command may take: installing Java and ZooKeeper took 90 s on two busy cores.
const TYPED_WITHIN: Duration = Duration::from_secs(400);
/// Words of a step whose result takes time, and how long a person looks again.
const LATER: &str = "after some seconds";
const SOME_SECONDS: Duration = Duration::from_secs(30);
/// Stands for any text, also of several lines if it is alone on its line.
const ANYTHING: &str = "…";

/// What the page has a person type, and what it says that this prints.
#[derive(Debug, PartialEq, Eq)]
struct Typed {
    command: String,
    printed: Vec<String>,
}

/// A step of the page.
#[derive(Debug, PartialEq, Eq)]
struct Step {
    title: String,
    everywhere: bool,
    typed: Vec<Typed>,
}

/// Follows the page with this tree's package.
pub(super) fn run(workspace: &Workspace, profile: Profile) -> Result<()> {
    let page = workspace.root.join(PAGE);
    let page = fs::read_to_string(&page).with_context(|| format!("failed to read {}", page.display()))?;
    let steps = steps(&page)?;
    let debian = Debian::make(workspace)?;
    let package = package::build(workspace, profile)?;
    let machines = Machines::boot(&debian, MACHINES)?;
    for number in 1..=MACHINES {
        let name = package.file_name().context("the package is no file")?;
        let there: PathBuf = machines.file(number, "root").join(name);
        fs::copy(&package, &there).with_context(|| format!("failed to copy {}", package.display()))?;
    }
    let start = Instant::now();
    for step in &steps {
        println!("== {}", step.title);
        for number in 1..=if step.everywhere { MACHINES } else { 1 } {
            for Typed { command, printed } in &step.typed {
                let began = Instant::now();
                // Where the page says "after some seconds", a person looks again.
                let patience = if step.title.contains(LATER) { SOME_SECONDS } else { Duration::ZERO };
                loop {
                    let output = machines.run(number, command, TYPED_WITHIN)?;
                    let all = format!("{}{}", output.stdout, output.stderr);
                    let is_as_said = resembles(printed, &output.stdout) || resembles(printed, &all);
                    if !(output.status.success() && is_as_said) && began.elapsed() < patience {
                        thread::sleep(Duration::from_secs(1));
                        continue;
                    }
                    println!("n{number} $ {command}\n{}({:.1} s)", all, began.elapsed().as_secs_f32());
                    ensure!(output.status.success(), "`{command}` failed on n{number} ({})", output.status);
                    ensure!(
                        is_as_said,
                        "`{command}` printed something else on n{number} than the page says:\n{}",
                        printed.join("\n")
                    );
                    break;
                }
            }
        }
    }
    let took = start.elapsed();
    ensure!(took < PROMISED, "that took {} s, and the page promises {}", took.as_secs(), PROMISED.as_secs());
    println!("from {MACHINES} bare machines to the end of the page in {} s", took.as_secs());
    Ok(())
}

/// Finds the steps of the section.
fn steps(page: &str) -> Result<Vec<Step>> {
    let (_, section) =
        page.split_once(SECTION).with_context(|| format!("{PAGE} has no section {SECTION:?}"))?;
    let section = section.split("\n## ").next().unwrap_or_default();
    let mut steps: Vec<Step> = Vec::new();
    let mut lines = section.lines();
    while let Some(line) = lines.next() {
        if let Some(title) =
            line.strip_prefix("**").filter(|title| title.starts_with(|c: char| c.is_ascii_digit()))
        {
            let title = title.replace("**", "");
            let everywhere = title.contains("On each machine");
            ensure!(everywhere || title.contains("On one machine"), "{PAGE}: where is this typed: {title}?");
            steps.push(Step { title, everywhere, typed: Vec::new() });
        }
        if line == "```console" {
            let step = steps
                .last_mut()
                .with_context(|| format!("{PAGE} has something to type before its first step"))?;
            step.typed.extend(typed(lines.by_ref().take_while(|line| *line != "```")));
        }
    }
    ensure!(steps.iter().any(|step| !step.typed.is_empty()), "{PAGE} has nothing to type below {SECTION:?}");
    Ok(steps)
}

/// Reads a console: lines after `$ ` are typed, as are those after `> ` that follow; all others are printed.
fn typed<'a>(lines: impl Iterator<Item = &'a str>) -> Vec<Typed> {
    let mut all: Vec<Typed> = Vec::new();
    for line in lines {
        match (
            line.strip_prefix("$ "),
            line.strip_prefix("> ").or((line == ">").then_some("")),
            all.last_mut(),
        ) {
            (Some(command), _, _) => all.push(Typed { command: command.to_owned(), printed: Vec::new() }),
            (None, Some(more), Some(Typed { command, printed })) if printed.is_empty() => {
                command.push('\n');
                command.push_str(more);
            }
            (None, _, Some(last)) => last.printed.push(line.to_owned()),
            (None, _, None) => {}
        }
    }
    all
}

/// Returns whether `printed` is what a page shows as `expected`. Numbers and the width of gaps may differ.
fn resembles(expected: &[String], printed: &str) -> bool {
    let printed: Vec<String> = printed.lines().map(shape).filter(|line| !line.is_empty()).collect();
    let expected: Vec<String> =
        expected.iter().map(|line| shape(line)).filter(|line| !line.is_empty()).collect();
    matches(&expected, &printed)
}

fn matches(expected: &[String], printed: &[String]) -> bool {
    match (expected.split_first(), printed.split_first()) {
        (None, _) => true,
        (Some((first, rest)), _) if first == ANYTHING => {
            rest.is_empty() || (0..printed.len()).any(|from| matches(rest, &printed[from..]))
        }
        (Some(_), None) => false,
        (Some((first, rest)), Some((line, more))) => line_matches(first, line) && matches(rest, more),
    }
}

/// Compares one line, in which `…` stands for any text.
fn line_matches(expected: &str, line: &str) -> bool {
    let mut parts = expected.split(ANYTHING);
    let Some(mut left) = parts.next().and_then(|first| line.strip_prefix(first)) else { return false };
    let parts: Vec<_> = parts.collect();
    let Some((last, middle)) = parts.split_last() else { return left.is_empty() };
    for part in middle {
        match left.split_once(part) {
            Some((_, rest)) => left = rest,
            None => return false,
        }
    }
    left.ends_with(last)
}

/// A line without what differs between two runs: each number as one 0, each gap as one space.
fn shape(line: &str) -> String {
    let mut shape = String::new();
    for word in line.split_whitespace() {
        if !shape.is_empty() {
            shape.push(' ');
        }
        for c in word.chars().map(|c| if c.is_ascii_digit() { '0' } else { c }) {
            if !(c == '0' && shape.ends_with('0')) {
                shape.push(c);
            }
        }
    }
    shape
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(text: &str) -> Vec<String> {
        text.lines().map(str::to_owned).collect()
    }

    #[test]
    fn a_page_is_read_as_a_person_reads_it() {
        let page = "# Install\n## Three machines\nText.\n**1. On each machine**, this:\n\n```console\n$ a x\nsaid\n$ tee f <<'END'\n\
            > [node]\n>\n> END\n```\n```toml\n$ no\n```\n**2. On one machine**\n```console\n$ b\n```\n## Next\n```console\n$ c\n```\n";
        let typed =
            |command: &str, printed: &str| Typed { command: command.to_owned(), printed: lines(printed) };
        assert_eq!(
            steps(page).unwrap(),
            [
                Step {
                    title: "1. On each machine, this:".to_owned(),
                    everywhere: true,
                    typed: vec![typed("a x", "said"), typed("tee f <<'END'\n[node]\n\nEND", "")]
                },
                Step {
                    title: "2. On one machine".to_owned(),
                    everywhere: false,
                    typed: vec![typed("b", "")]
                },
            ]
        );
        assert!(steps("## Three machines\n**1. Somewhere**\n```console\n$ a\n```\n").is_err());
        assert!(steps("## Three machines\nnothing\n").is_err());
    }

    #[test]
    fn numbers_may_differ_and_words_may_not() {
        let printed = "HEALTHY: n3 leads (epoch 12), 3 members\n\n#  NODE   ADDRESS\n1  n1  10.0.0.1:10601\n2  n2  x\nlast\n";
        for same in [
            "",
            "HEALTHY: n1 leads (epoch 1), 3 members",
            "HEALTHY: … members\n…\nlast",
            "…\n1 n1 10.0.0.2:10601\n…",
            "HEALTHY: n1 leads (epoch 1), 3 members\n…",
        ] {
            assert!(resembles(&lines(same), printed), "{same}");
        }
        for other in [
            "DEGRADED: n1 leads (epoch 1), 3 members",
            "HEALTHY: … nodes",
            "…\nnever",
            "HEALTHY",
            "…\nlast\nmore",
        ] {
            assert!(!resembles(&lines(other), printed), "{other}");
        }
    }
}
