//! Finds the prose that a Rust file searches for or compares with. Prose is a string with a space and a lowercase word.

use std::collections::BTreeSet;

use crate::lexer::{is_literal, tokens};

/// The methods that search for an argument, or compare with it.
const SEARCHES: [&str; 24] = [
    "contains",
    "ends_with",
    "eq",
    "eq_ignore_ascii_case",
    "find",
    "match_indices",
    "matches",
    "ne",
    "replace",
    "replacen",
    "rfind",
    "rsplit",
    "rsplit_once",
    "rsplitn",
    "split",
    "split_inclusive",
    "split_once",
    "split_terminator",
    "splitn",
    "starts_with",
    "strip_prefix",
    "strip_suffix",
    "trim_end_matches",
    "trim_start_matches",
];

/// The tokens that mark test code if they occur in a `cfg` attribute.
const TEST_CONDITIONS: [&str; 3] = ["test", "\"testing\"", "\"fuzzing\""];

/// A file of a crate.
pub(super) struct Source {
    pub(super) package: String,
    pub(super) path: String,
    pub(super) text: String,
}

impl Source {
    /// Returns the names of the child modules that have their own files.
    pub(super) fn modules(&self) -> Vec<&str> {
        let tokens = self.product_tokens();
        tokens.windows(3).filter(|it| it[0] == "mod" && it[2] == ";").map(|it| it[1]).collect()
    }

    /// Returns the literals and constants that are matched, with their line numbers.
    pub(super) fn matched_prose(&self, constants: &Constants<'_>) -> BTreeSet<(usize, &str)> {
        let names = constants.prose_in(self);
        let is_prose = |token: &str| is_prose_literal(token) || names.contains(token);
        let tokens = self.product_tokens();
        let mut found = BTreeSet::new();
        for at in 0..tokens.len() {
            if let Some(&prose) = operands(&tokens[at..], &is_prose).iter().find(|token| is_prose(token)) {
                let offset = prose.as_ptr().addr() - self.text.as_ptr().addr();
                found.insert((self.text[..offset].matches('\n').count() + 1, prose));
            }
        }
        found
    }

    /// Returns the tokens without the items that only tests compile.
    fn product_tokens(&self) -> Vec<&str> {
        let all = tokens(&self.text);
        let mut product = Vec::new();
        let mut rest = all.as_slice();
        while let [first, after @ ..] = rest {
            rest = match rest {
                ["#", "[", "cfg", "(", condition @ ..]
                    if group(condition).iter().any(|token| TEST_CONDITIONS.contains(token)) =>
                {
                    &rest[item(rest).len()..]
                }
                _ => {
                    product.push(*first);
                    after
                }
            };
        }
        product
    }
}

/// The constants and statics of all files.
pub(super) struct Constants<'a>(Vec<Constant<'a>>);

struct Constant<'a> {
    source: &'a Source,
    name: &'a str,
    is_public: bool,
    /// The tokens of the value. Empty unless the type contains `str`.
    value: Vec<&'a str>,
}

impl<'a> Constants<'a> {
    pub(super) fn of(sources: &'a [Source]) -> Self {
        let mut constants = Vec::new();
        for source in sources {
            let tokens = source.product_tokens();
            for at in 0..tokens.len() {
                let ["const" | "static", name, ":", rest @ ..] = &tokens[at..] else { continue };
                let definition = item(rest);
                let equals = definition.iter().position(|token| *token == "=").unwrap_or(0);
                let (declared_type, value) = definition.split_at(equals);
                let is_text = declared_type.contains(&"str") && !declared_type.contains(&"{");
                let value = if is_text { value.to_vec() } else { Vec::new() };
                constants.push(Constant { source, name, is_public: tokens[..at].ends_with(&["pub"]), value });
            }
        }
        Self(constants)
    }

    /// Returns the names that denote prose in `source`. Imports are not resolved: a name refers to the file's own constant, or
    /// else to every constant of that name that the file could import.
    fn prose_in(&self, source: &Source) -> BTreeSet<&'a str> {
        let is_own = |constant: &Constant<'_>| constant.source.path == source.path;
        let own: BTreeSet<&str> = self.0.iter().filter(|it| is_own(it)).map(|it| it.name).collect();
        let visible = self.0.iter().filter(|it| {
            !it.value.is_empty()
                && (is_own(it)
                    || (!own.contains(it.name) && (it.is_public || it.source.package == source.package)))
        });
        let literal = visible.clone().filter(|it| it.value.iter().any(|token| is_prose_literal(token)));
        let literal: BTreeSet<&'a str> = literal.map(|it| it.name).collect();
        let aliases = visible.filter(|it| it.value.iter().any(|token| literal.contains(token)));
        aliases.map(|it| it.name).chain(literal.iter().copied()).collect()
    }
}

/// Returns the tokens that are searched for or compared, if `tokens` starts with a search, a comparison or a pattern.
fn operands<'a, 't>(tokens: &'a [&'t str], is_prose: &dyn Fn(&str) -> bool) -> &'a [&'t str] {
    match tokens {
        // The body of a closure is checked like any other code.
        [".", _, "(", "|" | "move", ..] => &[],
        [".", "replace" | "replacen", "(", rest @ ..] => {
            group(rest).split(|token| *token == ",").next().unwrap_or_default()
        }
        [".", method, "(", rest @ ..] if SEARCHES.contains(method) => group(rest),
        ["matches", "!", "(", rest @ ..] => group(rest),
        ["=" | "!", "=", rest @ ..] => {
            // Skips paths, references and wrappers such as `Some(` and `format!(`.
            let is_word = |token: &str| token.starts_with(char::is_alphabetic) && !is_prose(token);
            let mut rest = rest;
            while let [first, after @ ..] = rest
                && (["&", "*", "(", "!", "::"].contains(first) || is_word(first))
                && !rest.starts_with(&["&", "&"])
            {
                rest = after;
            }
            rest.get(..1).unwrap_or_default()
        }
        [first, rest @ ..] if is_prose(first) && ends_operand(rest) => &tokens[..1],
        _ => &[],
    }
}

/// Returns true if these tokens follow a pattern, the left side of a comparison, or a list that is searched.
fn ends_operand(mut rest: &[&str]) -> bool {
    if let [".", "contains", ..] | ["]", ".", "contains", ..] | [",", "]", ".", "contains", ..] = rest {
        return true;
    }
    while let [")", after @ ..] | [",", "_", ")", after @ ..] = rest {
        rest = after;
    }
    matches!(rest, ["=" | "if" | "|", ..] | ["!", "=", ..]) && !rest.starts_with(&["|", "|"])
}

fn is_prose_literal(token: &str) -> bool {
    token.contains(' ')
        && is_literal(token)
        && token.as_bytes().windows(2).any(|pair| pair.iter().all(u8::is_ascii_lowercase))
}

/// Returns the tokens before the bracket that closes the enclosing group.
fn group<'a, 't>(tokens: &'a [&'t str]) -> &'a [&'t str] {
    let end = depths(tokens).position(|depth| depth < 0);
    &tokens[..end.unwrap_or(tokens.len())]
}

/// Returns the first item, which ends with a semicolon or a block, or else with the enclosing group.
fn item<'a, 't>(tokens: &'a [&'t str]) -> &'a [&'t str] {
    for (at, depth) in depths(tokens).enumerate() {
        if depth < 0 {
            return &tokens[..at];
        } else if depth == 0 && matches!(tokens[at], ";" | "}") {
            return &tokens[..=at];
        }
    }
    tokens
}

/// Returns the number of brackets that are open after each token.
fn depths(tokens: &[&str]) -> impl Iterator<Item = isize> {
    tokens.iter().scan(0_isize, |depth, token| {
        match *token {
            "(" | "[" | "{" => *depth += 1,
            ")" | "]" | "}" => *depth -= 1,
            _ => {}
        }
        Some(*depth)
    })
}
