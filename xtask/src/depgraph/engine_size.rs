//! Limits the number of functions that can reach all fields of the task engine.
//!
//! The check reads the source text of the engine's crate, without its test modules and fixtures. Besides the
//! methods of `Engine`, it counts the functions that take the engine as a parameter, and the methods of types
//! that contain it. `Control` is such a type, and has a limit of its own.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use super::interface::ENGINE;
use super::tokens::tokens;
use crate::workspace::Package;

/// The present numbers. Lower them when functions move into a part; ADR 27 explains why they must not rise.
const LIMITS: Counts = Counts { engine: 278, control: 33 };

/// The names of the files and directories that contain only tests and fixtures.
const TEST_MODULES: [&str; 2] = ["tests", "testing"];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    /// The methods of `Engine`, and the other functions with access to it that do not belong to `Control`.
    engine: usize,
    control: usize,
}

/// Describes the limits that are exceeded.
pub(super) fn violations(packages: &[Package]) -> Result<Vec<String>> {
    let engine =
        packages.iter().find(|package| package.name == ENGINE).context("the task engine is missing")?;
    let mut source = String::new();
    read_sources(&engine.folder.join("src"), &mut source)?;
    Ok(compare(count(&tokens(&source)), LIMITS))
}

/// Appends the Rust files below `directory` to `source`.
fn read_sources(directory: &Path, source: &mut String) -> Result<()> {
    let failed = |path: &Path| format!("failed to read {}", path.display());
    for entry in fs::read_dir(directory).with_context(|| failed(directory))? {
        let path = entry.with_context(|| failed(directory))?.path();
        if path.file_stem().is_some_and(|stem| TEST_MODULES.iter().any(|name| stem == *name)) {
            continue;
        }
        if path.is_dir() {
            read_sources(&path, source)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            source.push_str(&fs::read_to_string(&path).with_context(|| failed(&path))?);
        }
    }
    Ok(())
}

fn compare(found: Counts, limits: Counts) -> Vec<String> {
    let rows = [("Engine", found.engine, limits.engine), ("Control", found.control, limits.control)];
    let exceeded = rows.into_iter().filter(|(_, count, limit)| count > limit);
    let describe = |(name, count, limit)| {
        format!(
            "{ENGINE}: `{name}` has {count} methods, but its limit in xtask/src/depgraph/engine_size.rs is \
             {limit}. Move the logic into a type with private state, such as `LogSpace` or `Workers`, and \
             pass it only the data that it reads (ADR 27). Functions and wrappers that take the engine count \
             as methods"
        )
    };
    exceeded.map(describe).collect()
}

fn count(tokens: &[&str]) -> Counts {
    let mut counts = Counts::default();
    count_items(tokens, &[], &engine_types(tokens), &mut counts);
    counts
}

/// Returns `Engine`, its aliases, and the types that contain one of these.
fn engine_types<'t>(tokens: &[&'t str]) -> BTreeSet<&'t str> {
    let mut types = BTreeSet::from(["Engine"]);
    loop {
        let known = types.len();
        for start in 0..tokens.len() {
            let (name, definition) = match &tokens[start..] {
                ["struct" | "enum" | "type", name, rest @ ..] => (name, Item::at(rest).all),
                [_, "as", name, ..] => (name, &tokens[start..=start]),
                _ => continue,
            };
            // The `Target` of a `Deref` only names the engine.
            if *name != "Target" && definition.iter().any(|token| types.contains(token)) {
                types.insert(*name);
            }
        }
        if types.len() == known {
            return types;
        }
    }
}

/// Counts the functions in `tokens`. `owner` is the header of the `impl` block around them, if there is one.
fn count_items(mut tokens: &[&str], owner: &[&str], types: &BTreeSet<&str>, counts: &mut Counts) {
    while let [keyword, rest @ ..] = tokens {
        tokens = rest;
        let is_function = *keyword == "fn" && rest.first() != Some(&"(");
        if !is_function && *keyword != "impl" {
            continue;
        }
        let Item { header, all } = Item::at(rest);
        tokens = &rest[all.len()..];
        if !is_function {
            count_items(&all[header.len()..], header, types, counts);
        } else if owner.contains(&"Control") {
            counts.control += 1;
        } else if owner.iter().chain(header).any(|token| types.contains(token)) {
            counts.engine += 1;
        }
    }
}

/// The tokens of an item, which ends with a semicolon or a block.
struct Item<'a, 't> {
    /// The tokens before the block or the semicolon.
    header: &'a [&'t str],
    all: &'a [&'t str],
}

impl<'a, 't> Item<'a, 't> {
    /// Returns the item at the start of `tokens`.
    fn at(tokens: &'a [&'t str]) -> Self {
        let mut depth = 0_usize;
        let mut block = None;
        for (at, token) in tokens.iter().enumerate() {
            match (*token, depth) {
                (";", 0) | ("}", 1) => {
                    return Self { header: &tokens[..block.unwrap_or(at)], all: &tokens[..=at] };
                }
                ("{", 0) => {
                    block = Some(at);
                    depth = 1;
                }
                ("{" | "(" | "[", _) => depth += 1,
                ("}" | ")" | "]", _) => depth = depth.saturating_sub(1),
                _ => {}
            }
        }
        Self { header: tokens, all: tokens }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_function_with_access_to_the_engine_counts() {
        let rows = [
            ("impl Engine { fn a(&self) {} pub const fn b() -> impl Sized { f(|| {}) } }", 2, 0),
            ("impl super::Engine { fn a(&self) {} } impl Trait for Engine { fn b(&self) {} }", 2, 0),
            ("fn a(sizes: [u8; 2], engine: &mut crate::Engine) {}", 1, 0),
            ("fn a<E>(engine: E) where E: AsMut<Engine> {}", 1, 0),
            ("impl Part { fn a(&self, engine: &Engine) {} fn b(&self) {} }", 1, 0),
            ("struct Outer(Inner); struct Inner { engine: Engine } impl Outer { fn a(&self) {} }", 1, 0),
            ("use super::Engine as Core; type State = Core; fn a(state: &State) {}", 1, 0),
            ("struct Control(Engine); impl Control { fn a(&self) {} } fn b(control: Control) {}", 1, 1),
            ("struct Part(fn(u8)); impl Part { fn a(db: &Database) {} } // fn b(engine: Engine) {}", 0, 0),
        ];
        for (code, engine, control) in rows {
            assert_eq!(count(&tokens(code)), Counts { engine, control }, "{code}");
        }
    }

    #[test]
    fn only_a_count_above_its_limit_is_reported() {
        let limits = Counts { engine: 2, control: 1 };
        assert_eq!(compare(limits, limits), [""; 0]);
        for (found, expected) in [
            (Counts { engine: 3, control: 0 }, "`Engine` has 3 methods"),
            (Counts { engine: 0, control: 2 }, "`Control` has 2 methods"),
        ] {
            let messages = compare(found, limits);
            assert!(matches!(&messages[..], [message] if message.contains(expected)), "{messages:?}");
        }
    }
}
