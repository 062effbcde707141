//! A configuration that consists of several files. The cluster stores them as one text, which every release can read.
//!
//! In TOML, a key belongs to the preceding section. The keys that a file has before its first section therefore move to the beginning
//! of the text, where no section of another file can capture them.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

use ordered::OrderByKey as _;
use text::Lines;
use toml::de::{DeTable, DeValue};

use crate::{ClusterConfig, Problem, TEXT_BYTES_MAX, parse};

/// The maximum number of errors that are reported.
const ERRORS_MAX: usize = 100;

/// A named part of a configuration that consists of several files.
#[derive(Clone, Debug)]
pub struct File {
    /// The name for messages and comments. It must not contain control characters.
    pub name: String,
    /// The contents.
    pub text: String,
}

/// The errors in a configuration that consists of several files.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct FileErrors(
    /// The error messages, each beginning with its file and line if it has them.
    pub Vec<String>,
);

/// The combined text of several files.
#[derive(Debug, Default)]
pub struct Combined {
    /// The text, with a comment that names the file before each part.
    pub text: String,
    /// For the first line of each part: its file, and the number of that line in the file.
    parts: BTreeMap<usize, (String, usize)>,
    /// The number of lines in `text`.
    lines: usize,
    /// The file and the line that define each entry, by a key such as `job.backup`.
    entries: BTreeMap<String, String>,
}

impl Combined {
    /// Combines the files in their order, and parses the result like [`parse`].
    ///
    /// # Errors
    /// A file is invalid, two files define the same entry, or the files are too large together.
    pub fn parse(files: &[File], now_ms: u64) -> Result<(Self, ClusterConfig), FileErrors> {
        let (mut combined, mut errors, mut splits) = (Self::default(), Vec::new(), Vec::new());
        for file in files {
            let table =
                text::check_toml_depth(&file.text).ok().and_then(|()| DeTable::parse(&file.text).ok());
            match table {
                Some(table) => {
                    errors.extend(combined.add_entries(file, table.get_ref()));
                    splits.push((file, root_keys_end(&file.text, table.get_ref())));
                }
                None => {
                    let problems = parse(&file.text, now_ms).err().into_iter().flat_map(|errors| errors.0);
                    errors.extend(problems.map(|problem| format!("{}, {problem}", file.name)));
                }
            }
        }
        if !errors.is_empty() {
            errors.truncate(ERRORS_MAX);
            return Err(FileErrors(errors));
        }
        splits.iter().for_each(|(file, end)| combined.append(file, 0..*end));
        splits.iter().for_each(|(file, end)| combined.append(file, *end..file.text.len()));
        let bytes = combined.text.len();
        if bytes > TEXT_BYTES_MAX {
            return Err(FileErrors(vec![format!(
                "the files have {bytes} bytes together; the limit is {TEXT_BYTES_MAX}"
            )]));
        }
        let is_toml = DeTable::parse(&combined.text).is_ok();
        match parse(&combined.text, now_ms) {
            Ok(config) => Ok((combined, config)),
            Err(errors) => {
                let messages = errors.0.into_iter().map(|problem| combined.describe(problem, is_toml));
                Err(FileErrors(messages.collect()))
            }
        }
    }

    /// Returns the file and the line of the entry that a message begins with, as in `job.backup.step.copy: …`.
    pub fn place_of(&self, message: &str) -> Option<&str> {
        let key = message.split(": ").next()?;
        let end = key.match_indices('.').nth(1).map_or(key.len(), |(at, _)| at);
        self.entries.get(&key[..end]).map(String::as_str)
    }

    /// Records the entries of a file. Returns an error for each one that another file has defined.
    fn add_entries(&mut self, file: &File, root: &DeTable<'_>) -> Vec<String> {
        let (lines, mut errors) = (Lines::of(&file.text), Vec::new());
        for (section, value) in root {
            for name in value.get_ref().as_table().into_iter().flat_map(DeTable::keys) {
                let place = format!("{}, line {}", file.name, lines.number(name.span().start));
                match self.entries.entry(format!("{}.{}", section.get_ref(), name.get_ref())) {
                    Entry::Vacant(entry) => _ = entry.insert(place),
                    Entry::Occupied(first) => errors.push(format!(
                        "{place}: {} is already defined in {}: remove or rename one definition",
                        text::excerpt(first.key(), 256),
                        first.get()
                    )),
                }
            }
        }
        errors
    }

    fn append(&mut self, file: &File, range: Range<usize>) {
        let first_line = 1 + file.text[..range.start].matches('\n').count();
        let part = &file.text[range];
        if part.is_empty() {
            return;
        }
        let gap = if self.text.is_empty() { "" } else { "\n" };
        let ending = if part.ends_with('\n') { "" } else { "\n" };
        let added = format!("{gap}# File: {}\n{part}{ending}", file.name);
        self.parts.insert(self.lines + gap.len() + 2, (file.name.clone(), first_line));
        self.lines += added.matches('\n').count();
        self.text.push_str(&added);
    }

    /// Describes a problem of the combined text. If that text is invalid TOML although each file is valid, two files define the
    /// same table.
    fn describe(&self, mut problem: Problem, is_toml: bool) -> String {
        if !is_toml {
            "another file also defines this table: give each entry its own section, such as [job.NAME]"
                .clone_into(&mut problem.what);
        }
        let Some((start, (name, first_line))) = self.parts.range(..=problem.line).next_back() else {
            return problem.what;
        };
        format!("{name}, {}", Problem { line: problem.line - start + first_line, ..problem })
    }
}

/// Returns the offset of a file's first section, or zero if no key precedes it.
fn root_keys_end(text: &str, root: &DeTable<'_>) -> usize {
    // A line of a multi-line value can also begin with a bracket.
    let (mut values, mut pending): (Vec<Range<usize>>, Vec<_>) = (Vec::new(), root.values().collect());
    while let Some(value) = pending.pop() {
        values.push(value.span());
        if let DeValue::Table(table) = value.get_ref() {
            pending.extend(table.values());
        }
    }
    values.order_by_key(|span| span.start);
    let (mut values, mut value_end, mut offset) = (values.into_iter().peekable(), 0, 0);
    for line in text.split_inclusive('\n') {
        while let Some(span) = values.next_if(|span| span.start < offset) {
            value_end = value_end.max(span.end);
        }
        if value_end <= offset && line.trim_start().starts_with('[') {
            break;
        }
        offset += line.len();
    }
    if value_end == 0 && values.peek().is_none_or(|span| span.start >= offset) { 0 } else { offset }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn combine(texts: &[&str]) -> Result<(Combined, ClusterConfig), FileErrors> {
        let file =
            |(name, text): (char, &&str)| File { name: format!("{name}.toml"), text: (*text).to_owned() };
        Combined::parse(&('a'..).zip(texts).map(file).collect::<Vec<_>>(), 0)
    }

    const FIRST: &str = "# a\r\n[job.a]\r\nstep.x.command = ['true']";

    #[test]
    fn each_file_means_what_it_means_alone() {
        let texts = [
            FIRST,
            "job.b.step.x.command = ['sh', '-c', '''\n[ -e x ]\n''']\njob.b.step.y = { kind = 'noop', for_each = [\n[1],\n] }\n  [job.c]\nstep.x.kind = 'noop'",
            "",
            "# only a comment",
            "job.d.step.x.kind = 'noop'",
        ];
        let (combined, config) = combine(&texts).unwrap();
        let alone = texts.iter().flat_map(|text| parse(text, 0).unwrap().workload.jobs);
        assert_eq!((config.workload.jobs.len(), &config.workload.jobs), (4, &alone.collect()));
        assert!(combined.text.contains(&format!("# File: a.toml\n{FIRST}\n")), "{}", combined.text);
        assert_eq!(combined.place_of("job.c.step.x.command: warning"), Some("b.toml, line 7"));
    }

    #[test]
    fn errors_name_their_file_and_line() {
        for (second, expected) in [
            ("\n[job.a.step.y]\nkind = 'noop'", "b.toml, line 2: job.a is already defined in a.toml, line 2"),
            ("\n\n[job.b", "b.toml, line 3: invalid TOML"),
            (
                "job.b.step.x.kind = 'noop'\n\n[schedule.s]\ncron = '@daily'\njob = 'z'",
                "b.toml, line 5: schedule.s.job",
            ),
            ("\nretries = 3", "b.toml, line 2: retries: unknown key"),
            (
                "job = { b = { step.x.kind = 'noop' } }",
                "a.toml, line 2: another file also defines this table",
            ),
        ] {
            let errors = combine(&[FIRST, second]).unwrap_err().0;
            assert!(errors[0].starts_with(expected), "{errors:?}");
        }
        combine(&["[schedule.s]\ncron = '@daily'\njob = 'a'", FIRST]).unwrap();
    }
}
