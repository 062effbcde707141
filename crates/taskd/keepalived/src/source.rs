//! Expands a file to lines of tokens: removes comments, and applies conditions, variables and includes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use crate::report::{Place, Report};
use crate::syntax::{self, Token};
use crate::{Error, FILE_BYTES_MAX, File, Includes, names};

/// The maximum number of lines that one node's configuration expands to, counting each level of expansion.
const LINES_MAX: usize = 20_000;

/// The maximum number of bytes that one node's configuration expands to, counting each level of expansion.
const EXPANDED_BYTES_MAX: usize = 8 * FILE_BYTES_MAX;

/// The maximum nesting of includes and variables, which terminates a cycle.
const DEPTH_MAX: usize = 32;

/// The directory of the configuration on a node.
const DIRECTORY: &str = "/etc/keepalived";

struct Expander<'a> {
    file: &'a File,
    includes: &'a dyn Includes,
    report: &'a mut Report,
    /// The name that `@NAME` conditions are compared with.
    id: String,
    variables: BTreeMap<String, String>,
    lines: Vec<(Place, Vec<Token>)>,
    line_count: usize,
    byte_count: usize,
}

pub(crate) fn expand(
    file: &File,
    includes: &dyn Includes,
    report: &mut Report,
) -> Result<Vec<(Place, Vec<Token>)>, Error> {
    let id = file.node.as_ref().map(ToString::to_string).unwrap_or_default();
    let variables = BTreeMap::new();
    let mut expander =
        Expander { file, includes, report, id, variables, lines: Vec::new(), line_count: 0, byte_count: 0 };
    expander.read(&file.path, &file.text, 0)?;
    Ok(expander.lines)
}

impl Expander<'_> {
    fn read(&mut self, path: &Path, text: &str, depth: usize) -> Result<(), Error> {
        let file: Rc<str> = path.display().to_string().into();
        let text = text.replace("\r\n", "\n");
        self.spend(&Place { file: Rc::clone(&file), line: 1 }, text.len(), depth)?;
        let mut lines = text.split(['\n', '\r']).map(|line| without_comment(line).trim()).zip(1..);
        while let Some((line, number)) = lines.next() {
            let mut line = line.to_owned();
            if line.split_whitespace().take(2).any(|word| definition(word).is_some()) {
                while line.ends_with('\\') {
                    line.pop();
                    line.push('\n');
                    line.push_str(lines.next().map_or("", |(next, _)| next));
                }
            }
            if !line.is_empty() {
                self.line(&Place { file: Rc::clone(&file), line: number }, path, &line, depth)?;
            }
        }
        Ok(())
    }

    fn spend(&mut self, at: &Place, bytes: usize, depth: usize) -> Result<(), Error> {
        self.line_count += 1;
        self.byte_count += bytes;
        let limit = if depth > DEPTH_MAX {
            format!("includes and variables are nested more than {DEPTH_MAX} levels deep; check for a cycle")
        } else if self.line_count > LINES_MAX || self.byte_count > EXPANDED_BYTES_MAX {
            format!(
                "the expanded configuration exceeds the limit of {LINES_MAX} lines or {EXPANDED_BYTES_MAX} bytes"
            )
        } else {
            return Ok(());
        };
        Err(Error::Limit { place: at.to_string(), limit })
    }

    fn line(&mut self, at: &Place, path: &Path, line: &str, depth: usize) -> Result<(), Error> {
        self.spend(at, line.len(), depth)?;
        let line = line.trim();
        if let Some(conditional) = line.strip_prefix('@') {
            let (condition, rest) = conditional.split_once(char::is_whitespace).unwrap_or((conditional, ""));
            let (is_negated, id) = condition.strip_prefix('^').map_or((false, condition), |id| (true, id));
            self.require_id(at);
            let applies = (names::label(id) == self.id) != is_negated;
            if !is_negated {
                self.report.condition(at, names::label(id), applies);
            }
            return if applies { self.line(at, path, rest, depth + 1) } else { Ok(()) };
        }
        if let Some((name, value)) = definition(line) {
            self.variables.insert(name.to_owned(), value.trim().to_owned());
            return Ok(());
        }
        if let Some(substituted) = self.substitute(at, line)? {
            return substituted.split('\n').try_for_each(|line| self.line(at, path, line, depth + 1));
        }
        if line.starts_with("~SEQ") || line.starts_with("~LST") {
            self.report.reject(at, "~SEQ and ~LST are not expanded; write out the lines");
            return Ok(());
        }
        if line.ends_with('\\') && !line.contains("auth_pass") {
            self.report
                .reject(at, "only the definition of a variable continues after a backslash; join the lines");
            return Ok(());
        }
        let Some(mut tokens) = syntax::tokens(line) else {
            self.report.reject(at, "the line has an unterminated quotation");
            return Ok(());
        };
        for token in &mut tokens {
            if let Token::Word(word) = token {
                *word = word.replace("${_HASH}", "#").replace("${_BANG}", "!");
            }
        }
        match tokens.as_slice() {
            [Token::Word(keyword), Token::Word(pattern)]
                if matches!(keyword.strip_prefix("include"), Some("" | "r" | "m" | "w" | "b" | "a")) =>
            {
                self.include(at, path, Path::new(pattern), depth)
            }
            _ => {
                self.lines.push((at.clone(), tokens));
                Ok(())
            }
        }
    }

    fn require_id(&mut self, at: &Place) {
        if self.file.node.is_none() {
            self.report.reject(
                at,
                "the line depends on the node's name; specify the file as NODE=FILE for each node",
            );
        }
    }

    /// Replaces each defined variable once. Returns `None` if the line has none.
    fn substitute(&mut self, at: &Place, line: &str) -> Result<Option<String>, Error> {
        let mut parts = line.split('$');
        let (mut result, mut is_changed) = (parts.next().unwrap_or_default().to_owned(), false);
        for part in parts {
            let (name, rest) = match part.strip_prefix('{').and_then(|braced| braced.split_once('}')) {
                Some(braced) => braced,
                None => part.split_at(part.find(char::is_whitespace).unwrap_or(part.len())),
            };
            let value = match name {
                "_INSTANCE" => {
                    self.require_id(at);
                    Some(self.id.clone())
                }
                "_PWD" => {
                    self.report.warn(at, format!("${{_PWD}} is assumed to be {DIRECTORY}"));
                    Some(DIRECTORY.to_owned())
                }
                _ => self.variables.get(name).cloned(),
            };
            match value {
                Some(value) => {
                    self.spend(at, value.len(), 0)?;
                    is_changed = true;
                    result.extend([&value, rest]);
                }
                None => result.extend(["$", part]),
            }
        }
        Ok(is_changed.then_some(result))
    }

    fn include(&mut self, at: &Place, from: &Path, pattern: &Path, depth: usize) -> Result<(), Error> {
        let directory = |path: &Path| path.parent().map_or_else(PathBuf::new, Path::to_owned);
        // The main file is usually a copy from another machine, next to copies of the files that it includes.
        let pattern = match pattern.strip_prefix(DIRECTORY) {
            Ok(relative) if !self.file.path.starts_with(DIRECTORY) => {
                directory(&self.file.path).join(relative)
            }
            _ => directory(from).join(pattern),
        };
        let failed = |error| Error::Include {
            place: at.to_string(),
            reason: format!("{}: {error}", pattern.display()),
        };
        let files = self.includes.read(&pattern).map_err(failed)?;
        if files.is_empty() {
            self.report.warn(at, format!("no file matches {}", pattern.display()));
        }
        files.iter().try_for_each(|(path, text)| self.read(path, text, depth + 1))
    }
}

/// Splits `$NAME=VALUE`.
fn definition(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.strip_prefix('$')?.split_once('=')?;
    (!name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')).then_some((name, value))
}

/// Removes a comment, which starts with `#` or `!` anywhere outside quotes.
fn without_comment(line: &str) -> &str {
    let (mut quote, mut is_escaped) = (None, false);
    for (index, c) in line.char_indices() {
        match (c, quote) {
            _ if is_escaped => is_escaped = false,
            ('\\', Some(_)) => is_escaped = true,
            ('#' | '!', None) => return &line[..index],
            ('"' | '\'', None) => quote = Some(c),
            (_, Some(open)) if c == open => quote = None,
            _ => {}
        }
    }
    line
}
