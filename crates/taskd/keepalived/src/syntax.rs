//! Splits lines into words, and groups them into nested statements.

use std::ops::RangeInclusive;

use crate::Error;
use crate::report::{Place, Report};

/// The maximum nesting of blocks. keepalived's own syntax has five levels.
const DEPTH_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Token {
    Word(String),
    Open,
    Close,
}

/// A keyword with its arguments and its block.
#[derive(Debug)]
pub(crate) struct Statement {
    pub(crate) at: Place,
    pub(crate) keyword: String,
    pub(crate) arguments: Vec<String>,
    pub(crate) block: Vec<Statement>,
}

impl Statement {
    /// Returns the first argument, and reports if it is missing.
    pub(crate) fn value(&self, report: &mut Report) -> Option<&str> {
        if self.arguments.is_empty() {
            report.reject(&self.at, format!("{} has no value", self.keyword));
        }
        self.arguments.first().map(String::as_str)
    }

    /// Returns the first argument as an integer, and reports if it is not in the range.
    pub(crate) fn integer(&self, range: RangeInclusive<i32>, report: &mut Report) -> Option<i32> {
        let number = self.value(report)?.parse().ok().filter(|number| range.contains(number));
        if number.is_none() {
            let (from, to) = range.into_inner();
            report.reject(&self.at, format!("{} must be an integer from {from} to {to}", self.keyword));
        }
        number
    }

    /// Returns the first argument, a decimal number of seconds, in milliseconds.
    pub(crate) fn milliseconds(&self, report: &mut Report) -> Option<u64> {
        let seconds = self.value(report)?.parse().ok();
        let duration = seconds.and_then(|seconds| std::time::Duration::try_from_secs_f64(seconds).ok());
        let ms = duration.and_then(|duration| u32::try_from((duration.as_micros() + 500) / 1000).ok());
        if ms.is_none() {
            report.reject(&self.at, format!("{} must be a number of seconds", self.keyword));
        }
        ms.map(u64::from)
    }

    /// Returns whether the statement turns its setting off.
    pub(crate) fn is_off(&self) -> bool {
        matches!(self.arguments.as_slice(), [value] if ["off", "false", "no"].contains(&value.as_str()))
    }

    pub(crate) fn tokens(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&self.keyword).chain(&self.arguments).map(String::as_str)
    }
}

/// Splits a line into words and braces, and discards a password. Returns `None` if a quotation is not terminated.
pub(crate) fn tokens(mut line: &str) -> Option<Vec<Token>> {
    let mut tokens = Vec::new();
    loop {
        line = line.trim_start();
        let raw = line.split(char::is_whitespace).next().unwrap_or_default();
        if raw.is_empty() {
            return Some(tokens);
        }
        if raw == "auth_pass" {
            tokens.push(Token::Word(raw.to_owned()));
            tokens.extend(line.split_whitespace().skip(2).filter(|word| *word == "}").map(|_| Token::Close));
            return Some(tokens);
        }
        // Braces are often attached to a word, but those of an undefined variable belong to it.
        let brace = raw.find(['{', '}']).filter(|_| !raw.contains(['"', '\'', '$']));
        let (token, rest) = match brace {
            Some(0) => (if raw.starts_with('{') { Token::Open } else { Token::Close }, &line[1..]),
            Some(index) => (Token::Word(raw[..index].to_owned()), &line[index..]),
            None => word(line).map(|(word, rest)| (Token::Word(word), rest))?,
        };
        tokens.push(token);
        line = rest;
    }
}

/// Splits a command into its arguments. Returns `None` if a quotation is not terminated.
pub(crate) fn tokenize(mut text: &str) -> Option<Vec<String>> {
    let mut tokens = Vec::new();
    while !text.trim_start().is_empty() {
        let (next, rest) = word(text.trim_start())?;
        tokens.push(next);
        text = rest;
    }
    Some(tokens)
}

/// Returns the first word without its quotes and escapes, and the remaining text.
fn word(text: &str) -> Option<(String, &str)> {
    let (mut word, mut quote) = (String::new(), None);
    let mut chars = text.char_indices();
    while let Some((index, c)) = chars.next() {
        match (c, quote) {
            ('\\', _) => word.push(match chars.next().map_or(c, |(_, escaped)| escaped) {
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                other => other,
            }),
            ('"' | '\'', None) => quote = Some(c),
            (_, Some(open)) if c == open => quote = None,
            (_, None) if c.is_whitespace() => return Some((word, &text[index..])),
            _ => word.push(c),
        }
    }
    quote.is_none().then_some((word, ""))
}

/// Groups lines into statements. An opening brace belongs to the preceding statement, even on an earlier line.
pub(crate) fn statements(
    lines: Vec<(Place, Vec<Token>)>,
    report: &mut Report,
) -> Result<Vec<Statement>, Error> {
    let mut current: Vec<Statement> = Vec::new();
    // The enclosing blocks. The last statement of each owns the next block.
    let mut outer: Vec<Vec<Statement>> = Vec::new();
    let close = |current: &mut Vec<Statement>, parent| {
        let block = std::mem::replace(current, parent);
        if let Some(owner) = current.last_mut() {
            owner.block.extend(block);
        }
    };
    for (at, tokens) in lines {
        let mut is_continued = false;
        for token in tokens {
            let is_word = matches!(token, Token::Word(_));
            match (token, current.last_mut()) {
                (Token::Word(word), Some(last)) if is_continued => last.arguments.push(word),
                (Token::Word(keyword), _) => {
                    current.push(Statement {
                        at: at.clone(),
                        keyword,
                        arguments: Vec::new(),
                        block: Vec::new(),
                    });
                }
                (Token::Open, Some(_)) if outer.len() == DEPTH_MAX => {
                    let limit = format!("blocks are nested more than {DEPTH_MAX} levels deep");
                    return Err(Error::Limit { place: at.to_string(), limit });
                }
                (Token::Open, Some(_)) => outer.push(std::mem::take(&mut current)),
                (Token::Open, None) => report.reject(&at, "{ follows no keyword"),
                (Token::Close, _) => match outer.pop() {
                    Some(parent) => close(&mut current, parent),
                    None => report.warn(&at, "} closes no block"),
                },
            }
            is_continued = is_word;
        }
    }
    while let Some(parent) = outer.pop() {
        close(&mut current, parent);
        if let Some(owner) = current.last() {
            report.reject(
                &owner.at,
                "the block has no closing }, so statements may have been read as part of the wrong block",
            );
        }
    }
    Ok(current)
}
