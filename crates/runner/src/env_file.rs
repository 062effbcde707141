//! Parses files of environment variables in dotenv syntax.
//!
//! Libraries for this syntax expand variables, which corrupts passwords, and quote the input in their errors.
//! Here, an error contains only a line number, because even an apparent name can be a part of a secret.

use std::collections::BTreeMap;

/// Upper bound on the variables in one file. The output is searched for each value.
const VARIABLES_MAX: usize = 512;

/// The characters that are ignored around names and unquoted values.
const BLANKS: [char; 2] = [' ', '\t'];

/// The reason why a file is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Invalid {
    #[error("the file is not UTF-8 text (it may be UTF-16 or Latin-1): save it as UTF-8")]
    Encoding,
    #[error("the file has more than {VARIABLES_MAX} variables")]
    TooMany,
    #[error("line {number}: {problem}")]
    Line { number: usize, problem: Problem },
}

/// The reason why an assignment is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Problem {
    #[error("expected NAME=VALUE; a value with several lines needs quotes")]
    NoAssignment,
    #[error("names that start with TASKD_ are reserved")]
    Reserved,
    #[error("PATH contains $PATH, but variables are not expanded: list all directories")]
    UnexpandedPath,
    #[error("the closing quote is missing")]
    UnclosedQuote,
    #[error("unexpected text after the closing quote")]
    TextAfterQuote,
}

/// Returns the variables of a file. The last assignment to a name counts.
pub(crate) fn parse(bytes: &[u8]) -> Result<BTreeMap<String, String>, Invalid> {
    let text = str::from_utf8(bytes).ok().filter(|text| !text.contains('\0')).ok_or(Invalid::Encoding)?;
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
    let mut variables = BTreeMap::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let (line, next) = split_line(rest);
        if is_ignored(line) {
            rest = next.trim_start();
            continue;
        }
        let (name, value, next) = assignment(rest).and_then(check_path).map_err(|problem| {
            let number = text[..text.len() - rest.len()].matches('\n').count() + 1;
            Invalid::Line { number, problem }
        })?;
        variables.insert(name.to_owned(), value);
        if variables.len() > VARIABLES_MAX {
            return Err(Invalid::TooMany);
        }
        rest = next.trim_start();
    }
    Ok(variables)
}

/// Returns true for a comment, also in systemd's syntax, and for `export NAME`, which assigns nothing.
fn is_ignored(line: &str) -> bool {
    line.starts_with(['#', ';']) || line.starts_with("export ") && !line.contains('=')
}

/// Rejects an assignment that tries to extend `PATH`, after which no command would be found.
fn check_path<'a>(assignment: (&'a str, String, &'a str)) -> Result<(&'a str, String, &'a str), Problem> {
    let (name, value, _) = &assignment;
    if *name == "PATH" && value.split(':').any(|dir| matches!(dir, "$PATH" | "${PATH}")) {
        return Err(Problem::UnexpandedPath);
    }
    Ok(assignment)
}

/// Parses the assignment at the start of `text`. Returns its name, its value and the remaining text.
fn assignment(text: &str) -> Result<(&str, String, &str), Problem> {
    let (name, raw) = text.split_once('=').ok_or(Problem::NoAssignment)?;
    let name = name.trim_end_matches(BLANKS);
    let exported = name.strip_prefix("export").filter(|rest| rest.starts_with(BLANKS));
    let name = exported.unwrap_or(name).trim_start_matches(BLANKS);
    let is_valid = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-'));
    if !is_valid {
        return Err(Problem::NoAssignment);
    }
    if name.starts_with("TASKD_") {
        return Err(Problem::Reserved);
    }
    let quoted = match raw.trim_start_matches(BLANKS).split_at_checked(1) {
        Some(("'", inside)) => inside.split_once('\'').map(|(value, rest)| (value.to_owned(), rest)),
        Some(("\"", inside)) => double_quoted(inside),
        _ => {
            let (line, rest) = split_line(raw);
            let comment = line.match_indices('#').find(|(at, _)| line[..*at].ends_with(BLANKS));
            let value = comment.map_or(line, |(at, _)| &line[..at]);
            return Ok((name, value.trim_matches(BLANKS).to_owned(), rest));
        }
    };
    let (value, rest) = quoted.ok_or(Problem::UnclosedQuote)?;
    let (trailer, rest) = split_line(rest.trim_start_matches(BLANKS));
    if !trailer.is_empty() && !trailer.starts_with('#') {
        return Err(Problem::TextAfterQuote);
    }
    Ok((name, value, rest))
}

/// Decodes the text up to the closing double quote, and returns it with the text after that quote.
fn double_quoted(text: &str) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut chars = text.chars();
    loop {
        match chars.next()? {
            '"' => return Some((value, chars.as_str())),
            '\\' => match chars.next()? {
                'n' => value.push('\n'),
                'r' => value.push('\r'),
                't' => value.push('\t'),
                escaped @ ('"' | '\\' | '$' | '`') => value.push(escaped),
                other => value.extend(['\\', other]),
            },
            other => value.push(other),
        }
    }
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_without_expansion() {
        for (text, expected) in [
            ("A=b", "b"),
            ("\u{feff}A=b\r\n", "b"),
            ("# it's = a comment\r\rA=b\rB=c", "b"),
            ("\n  export\tA = b c \n\n", "b c"),
            ("; A=a\nA=b\nexport A", "b"),
            ("A=\nB=c", ""),
            ("A= # none", ""),
            ("A=#b#c # comment", "#b#c"),
            ("A=x=y==", "x=y=="),
            ("A=$HOME ${B} $(id) it's \\n", "$HOME ${B} $(id) it's \\n"),
            ("A=ключ", "ключ"),
            ("A=' b # \\n \"' # comment", " b # \\n \""),
            (r#"A="a\"b\\c\n\$d\e $F""#, "a\"b\\c\n$d\\e $F"),
            ("A=\"one\r\n# two\r\nB=3\"\r\n", "one\n# two\nB=3"),
            ("A=first\nexport=1\nA=last", "last"),
        ] {
            assert_eq!(parse(text.as_bytes()).unwrap()["A"], expected, "{text:?}");
        }
        assert_eq!(parse(b"# only a comment"), Ok(BTreeMap::new()));
    }

    #[test]
    fn errors_name_the_line() {
        let line = |number, problem| Invalid::Line { number, problem };
        let many: String = (0..=VARIABLES_MAX).map(|n| format!("V{n}=\n")).collect();
        for (bytes, expected) in [
            (&b"A=1\r\n\r\nswordfish\r\nB=2"[..], line(3, Problem::NoAssignment)),
            (b"A: 1", line(1, Problem::NoAssignment)),
            (b"PATH=\"/opt/bin:$PATH\"", line(1, Problem::UnexpandedPath)),
            (b"=1", line(1, Problem::NoAssignment)),
            (b"set A=1", line(1, Problem::NoAssignment)),
            (b"A='1\n2'\nexport TASKD_DATE=x", line(3, Problem::Reserved)),
            (b"\nA=\"1\\\"\nB=2", line(2, Problem::UnclosedQuote)),
            (b"A='it's'", line(1, Problem::TextAfterQuote)),
            (b"\xff\xfeA\0=\0b\0", Invalid::Encoding),
            (b"A\0=\0b\0", Invalid::Encoding),
            (b"A=\xe4", Invalid::Encoding),
            (many.as_bytes(), Invalid::TooMany),
        ] {
            assert_eq!(parse(bytes), Err(expected), "{}", bytes.escape_ascii());
        }
    }
}
