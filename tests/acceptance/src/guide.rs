//! Reads the commands of a procedure in `docs/guides/`.
//!
//! A procedure is the text from a heading to the next one. Each of its `sh` blocks is a [`Step`], and the sentence before the block
//! says how to run it:
//!
//! - "on each machine", "on n1" or "on n1 and n2" selects the machines. Without such a phrase, the previous selection applies.
//! - "until" marks a check that the reader repeats until it succeeds.
//! - "leave it running" marks a command that stays in the foreground during the following steps.
//! - "with three members" requires that the output reports that many.

use anyhow::{Context, Result, ensure};

/// A block of shell commands.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Step {
    /// Numbers of the machines that run the script, in order.
    pub(super) machines: Vec<u8>,
    pub(super) repeats: bool,
    pub(super) keeps_running: bool,
    /// Text that the output must contain, possibly empty.
    pub(super) expected: &'static str,
    pub(super) script: String,
}

/// Returns the steps below `heading`. `all` are the machines that "each machine" refers to. If there is only one, the text need
/// not name it.
pub(super) fn steps(page: &str, heading: &str, all: &[u8]) -> Result<Vec<Step>> {
    let mut lines = page.lines();
    lines
        .find(|line| line.starts_with('#') && line.trim_start_matches('#').trim() == heading)
        .with_context(|| format!("heading {heading:?} not found"))?;
    let mut machines = (all.len() == 1).then(|| all.to_vec());
    let (mut steps, mut prose) = (Vec::new(), String::new());
    while let Some(line) = lines.next().filter(|line| !line.starts_with('#')) {
        let Some(language) = line.strip_prefix("```") else {
            prose = format!("{prose} {}", line.replace("**", "").to_lowercase());
            continue;
        };
        let script = lines.by_ref().take_while(|line| *line != "```").collect::<Vec<_>>().join("\n");
        if language == "sh" {
            let sentence = prose.trim_end().rsplit(". ").next().unwrap_or_default();
            let words: Vec<_> =
                sentence.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).collect();
            machines = selected(&words, all).or(machines);
            let machines = machines.clone().with_context(|| format!("no machine is named for: {script}"))?;
            let expected = if sentence.contains("with three members") { ", 3 members" } else { "" };
            let keeps_running = sentence.contains("leave it running");
            let repeats = !keeps_running && words.contains(&"until");
            steps.push(Step { machines, repeats, keeps_running, expected, script });
        }
        prose.clear();
    }
    ensure!(!steps.is_empty(), "no commands below {heading:?}");
    Ok(steps)
}

/// Returns the machines that a sentence selects.
fn selected(words: &[&str], all: &[u8]) -> Option<Vec<u8>> {
    (0..words.len()).find_map(|at| match &words[at..] {
        ["on", "each", "machine", ..] => Some(all.to_vec()),
        ["on", rest @ ..] => {
            let names = rest.iter().filter(|word| **word != "and");
            let numbers: Vec<u8> = names.map_while(|name| name.strip_prefix('n')?.parse().ok()).collect();
            (!numbers.is_empty()).then_some(numbers)
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "# Title\n## Install\n**1. Prepare.** Not on n3. On each\nmachine, run:\n\n```sh\n# comment\na\n```\n\
        ```toml\nb\n```\n**2. Check.** On n1 and n2, repeat this until it works:\n```sh\nc\n```\nThen:\n```sh\nd\n```\n\
        ### Unplaced\nRun:\n```sh\ne\n```\n## Empty\n";

    #[test]
    fn the_sentence_before_a_block_selects_machines_and_repetition() {
        let step = |machines: &[u8], repeats, script: &str| Step {
            machines: machines.to_vec(),
            repeats,
            keeps_running: false,
            expected: "",
            script: script.to_owned(),
        };
        assert_eq!(
            steps(PAGE, "Install", &[1, 2, 3]).unwrap(),
            [step(&[1, 2, 3], false, "# comment\na"), step(&[1, 2], true, "c"), step(&[1, 2], false, "d")]
        );
        assert_eq!(steps(PAGE, "Unplaced", &[1]).unwrap(), [step(&[1], false, "e")]);
    }

    #[test]
    fn a_number_of_members_is_expected_in_the_output() {
        let page = "# Check\nRepeat this until it reports `HEALTHY` with three members:\n```sh\nc\n```\n";
        assert_eq!(steps(page, "Check", &[1]).unwrap()[0].expected, ", 3 members");
    }

    #[test]
    fn a_procedure_that_cannot_be_followed_is_an_error() {
        for heading in ["Unplaced", "Empty", "Missing"] {
            assert!(steps(PAGE, heading, &[1, 2]).is_err(), "{heading}");
        }
    }
}
