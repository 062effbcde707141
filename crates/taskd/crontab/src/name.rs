//! Names of schedules and notification targets: `NODE-FILE-PROGRAM-CHECKSUM`.
//!
//! A name does not depend on line numbers, times or other jobs, so a schedule keeps its history when an edited crontab is imported
//! again. Only jobs with the same file name, user and command are numbered in order.

use std::collections::BTreeMap;

use crate::command::{base_name, without_quotes};

/// The maximum length of the readable part. It leaves room for the checksum and a number within 63 characters.
const READABLE_BYTES_MAX: usize = 50;

/// Commands that prepare or guard the actual work.
const GUARDS: [&str; 14] = [
    "test", "[", "[[", "cd", "command", "which", "sleep", "umask", "export", ".", "source", "exit", "true",
    "fi",
];

/// Words that precede the actual program.
const PREFIXES: [&str; 18] = [
    "if", "then", "else", "!", "{", "exec", "env", "nice", "ionice", "nohup", "chronic", "timeout", "sh",
    "bash", "elif", "perl", "php", "python3",
];

/// The names that are in use.
#[derive(Debug, Default)]
pub(crate) struct Names(BTreeMap<String, usize>);

impl Names {
    /// Returns an unused name that consists of `tokens` and a checksum of `identity`.
    pub(crate) fn assign(&mut self, tokens: &[&str], identity: &[&str]) -> String {
        let lowercase = tokens.join("-").to_ascii_lowercase();
        let mut parts: Vec<&str> = Vec::new();
        for part in lowercase.split(|c: char| !c.is_ascii_alphanumeric()) {
            if !part.is_empty() && !parts.contains(&part) {
                parts.push(part);
            }
        }
        let mut readable = if parts.is_empty() { "cron".to_owned() } else { parts.join("-") };
        readable.truncate(READABLE_BYTES_MAX);
        let name =
            format!("{}-{:04x}", readable.trim_end_matches('-'), checksum(&[tokens, identity].concat()));
        let count = self.0.entry(name.clone()).or_default();
        *count += 1;
        // The letter distinguishes a number from a checksum.
        if *count == 1 { name } else { format!("{name}-n{count}") }
    }
}

/// Returns the name of the program that probably does the work of a shell command, without directory and extension. A change to
/// these rules renames imported schedules.
pub(crate) fn program(script: &str) -> String {
    let bare = without_quotes(script).replace(">&", ">").replace(['(', ')'], " ");
    let program = bare.split([';', '&', '|']).find_map(|command| {
        let is_argument = |word: &str| {
            word.starts_with(|c: char| c == '-' || c == '}' || c.is_ascii_digit())
                || word.contains(['=', '<', '>'])
        };
        let mut tokens = command.split_whitespace().filter(|word| !is_argument(word)).map(base_name);
        let program = tokens.find(|word| !PREFIXES.contains(word))?;
        // The first argument of flock is the lock file.
        if program == "flock" { tokens.nth(1) } else { Some(program).filter(|word| !GUARDS.contains(word)) }
    });
    let program = program.unwrap_or_default();
    program.rsplit_once('.').map_or(program, |(stem, _)| stem).to_owned()
}

/// Computes FNV-1a, folded to 16 bits. Changing this function would rename every imported schedule.
fn checksum(parts: &[&str]) -> u32 {
    let bytes = parts.iter().flat_map(|part| part.bytes().chain([0]));
    let hash = bytes.fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    (hash >> 16) ^ (hash & 0xffff)
}
