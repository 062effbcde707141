//! Finds import cycles among the top-level modules of a crate.
//!
//! The check reads the source text, starting at `lib.rs`. Every `crate::` or `super::` path that leaves a top-level module is an
//! import; a name that `lib.rs` re-exports counts for the module that it comes from. Comments, literals, tests and fixtures are
//! ignored.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;

use anyhow::{Context, Result};

use super::tokens::tokens;
use crate::workspace::Package;

/// Crates whose top-level modules must not form a cycle.
const ACYCLIC: [&str; 9] = [
    "attempts",
    "audit",
    "diagnosis",
    "dispatcher",
    "node",
    "node-config",
    "placement",
    "task-engine",
    "task-store",
];

/// The beginnings of the attributes of tests and of fixtures, as tokens.
const CFG_TEST: [&[&str]; 2] =
    [&["#", "[", "cfg", "(", "test", ")"], &["#", "[", "cfg", "(", "any", "(", "test", ","]];

/// Returns the text of a file below a crate's `src/`, or `None` if there is no such file.
type Read<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The modules that each top-level module imports.
type Graph<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// Describes the cycles in those of `packages` that must have none.
pub(super) fn violations(packages: &[Package]) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for package in packages.iter().filter(|package| ACYCLIC.contains(&package.name.as_str())) {
        let cycles = cycles(&scan_package(package)?);
        found.extend(
            cycles.iter().map(|cycle| format!("{}: its modules form a cycle: {cycle}", package.name)),
        );
    }
    Ok(found)
}

/// Returns the tokens of a package's library, without tests, module declarations and paths within the crate.
pub(super) fn product_tokens(package: &Package) -> Result<Vec<String>> {
    Ok(scan_package(package)?.tokens)
}

fn scan_package(package: &Package) -> Result<Imports> {
    scan_crate(&|file| fs::read_to_string(package.folder.join("src").join(file)).ok())
        .with_context(|| format!("failed to read the modules of {}", package.name))
}

fn scan_crate(read: Read<'_>) -> Result<Imports> {
    let mut imports = Imports::default();
    imports.scan_file(read, &[])?;
    Ok(imports)
}

/// Returns the shortest cycle through each top-level module that is part of one, as `a -> b -> a`.
fn cycles(imports: &Imports) -> BTreeSet<String> {
    let graph = imports.graph();
    let cycles = graph.keys().filter_map(|module| shortest_cycle(&graph, module)).map(|mut cycle| {
        // Each module of a cycle finds it, so all rotations must look the same.
        let first = (0..cycle.len()).min_by_key(|at| cycle[*at]).unwrap_or(0);
        cycle.rotate_left(first);
        format!("{} -> {}", cycle.join(" -> "), cycle[0])
    });
    cycles.collect()
}

/// Searches breadth first for a path from `start` back to itself.
fn shortest_cycle<'a>(graph: &Graph<'a>, start: &'a str) -> Option<Vec<&'a str>> {
    let (mut paths, mut seen) = (VecDeque::from([vec![start]]), BTreeSet::new());
    while let Some(path) = paths.pop_front() {
        for &next in graph.get(path.last()?).into_iter().flatten() {
            if next == start {
                return Some(path);
            }
            if seen.insert(next) {
                paths.push_back([&path[..], &[next]].concat());
            }
        }
    }
    None
}

/// References between the top-level modules of one crate.
#[derive(Debug, Default)]
struct Imports {
    /// The names in the crate root that each top-level module refers to.
    used: BTreeMap<String, BTreeSet<String>>,
    /// The module from which the crate root imports each name.
    origins: BTreeMap<String, String>,
    /// The tokens that are neither tests, module declarations nor paths within the crate.
    tokens: Vec<String>,
}

impl Imports {
    fn graph(&self) -> Graph<'_> {
        let edges = self.used.iter().map(|(from, names)| {
            let to = names.iter().map(|name| self.origins.get(name).unwrap_or(name));
            (from.as_str(), to.filter(|to| *to != from).map(String::as_str).collect())
        });
        edges.collect()
    }

    /// Scans the file of `module`, which is empty for the crate root.
    fn scan_file(&mut self, read: Read<'_>, module: &[&str]) -> Result<()> {
        let path = if module.is_empty() { "lib".to_owned() } else { module.join("/") };
        let text = read(&format!("{path}.rs")).or_else(|| read(&format!("{path}/mod.rs")));
        let text = text.with_context(|| format!("neither {path}.rs nor {path}/mod.rs can be read"))?;
        self.scan(read, module, &tokens(&text))
    }

    /// Scans the contents of `module`, and the modules that it declares.
    fn scan(&mut self, read: Read<'_>, module: &[&str], mut rest: &[&str]) -> Result<()> {
        loop {
            rest = match rest {
                [] => return Ok(()),
                _ if CFG_TEST.iter().any(|attribute| rest.starts_with(attribute)) => split_item(rest).1,
                ["mod", name, ";", after @ ..] => {
                    self.scan_file(read, &[module, &[name]].concat())?;
                    after
                }
                ["mod", name, "{", ..] => {
                    let (body, after) = split_item(&rest[2..]);
                    self.scan(read, &[module, &[name]].concat(), body)?;
                    after
                }
                ["use", tree @ ..] if module.is_empty() => expand(tree, &[], &mut |path, name| {
                    if let ["self" | "crate", origin, ..] | [origin, ..] = path {
                        self.origins.insert(name.to_owned(), (*origin).to_owned());
                    }
                }),
                ["crate" | "super", "::", ..] => expand(rest, &[], &mut |path, _| self.add(module, path)),
                [token, after @ ..] => {
                    self.tokens.push((*token).to_owned());
                    after
                }
            };
        }
    }

    /// Records `path` if it leads from `module` through the crate root.
    fn add(&mut self, module: &[&str], path: &[&str]) {
        let supers = path.iter().take_while(|segment| **segment == "super").count();
        let name = match path {
            ["crate", name, ..] => Some(name),
            _ => path.get(supers).filter(|_| supers == module.len()),
        };
        if let (Some(from), Some(name)) = (module.first(), name) {
            self.used.entry((*from).to_owned()).or_default().insert((*name).to_owned());
        }
    }
}

/// Splits `tokens` after the first item, which ends with a semicolon or a block, or else with the block around it.
fn split_item<'a, 't>(tokens: &'a [&'t str]) -> (&'a [&'t str], &'a [&'t str]) {
    let mut depth = 0_usize;
    for (at, token) in tokens.iter().enumerate() {
        match (*token, depth) {
            (";", 0) | ("}", 1) => return tokens.split_at(at + 1),
            ("}" | ")" | "]", 0) => return tokens.split_at(at),
            ("{" | "(" | "[", _) => depth += 1,
            ("}" | ")" | "]", _) => depth -= 1,
            _ => {}
        }
    }
    (tokens, &[])
}

/// Calls `found` with each path in the use tree at the start of `tokens`, and with the name that the path binds. Returns the
/// tokens after the tree.
fn expand<'a, 't>(
    tokens: &'a [&'t str],
    prefix: &[&'t str],
    found: &mut dyn FnMut(&[&str], &str),
) -> &'a [&'t str] {
    match tokens {
        ["{", ..] => {
            let mut rest = tokens;
            while let ["{" | ",", tree @ ..] = rest {
                rest = if tree.starts_with(&["}"]) { tree } else { expand(tree, prefix, found) };
            }
            rest.get(1..).unwrap_or_default()
        }
        [segment, "::", after @ ..] => expand(after, &[prefix, &[segment]].concat(), found),
        [last, "as", name, after @ ..] | [last @ name, after @ ..] => {
            found(&[prefix, &[last]].concat(), name);
            after
        }
        [] => tokens,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the cycles of a crate in which `a` imports `b`, and `b/mod.rs` and `b/inner.rs` have the given texts.
    fn cycles_with(b: &str, inner: &str) -> Vec<String> {
        let b = format!("mod inner; {b}");
        let files = BTreeMap::from([
            ("lib.rs", "mod a; pub mod b; mod c; #[cfg(test)] mod absent; pub use self::a::{A, Old as New};"),
            ("a.rs", "use crate::b::B;"),
            ("b/mod.rs", &b),
            ("b/inner.rs", inner),
            ("c.rs", "fn f() { super::a::f() }"),
        ]);
        let imports = scan_crate(&|file| files.get(file).map(|text| (*text).to_owned())).unwrap();
        cycles(&imports).into_iter().collect()
    }

    #[test]
    fn every_form_of_import_closes_a_cycle() {
        for (b, inner) in [
            ("use crate::a::A;", ""),
            ("use super::a;", ""),
            ("use crate::{b::{self, B,}, a::A as _};", ""),
            ("fn f() { crate::a::f::<u8>() }", ""),
            ("use crate::A;", ""),
            ("use crate::New;", ""),
            ("", "use super::super::a::A;"),
            ("mod inline { use super::super::a::A; }", ""),
            ("#[cfg(test)] mod tests { fn f() {} } use crate::a::A;", ""),
            ("struct S { #[cfg(test)] field: u8 } use crate::a::A;", ""),
        ] {
            assert_eq!(cycles_with(b, inner), ["a -> b -> a"], "{b} {inner}");
        }
        assert_eq!(cycles_with("use crate::c;", ""), ["a -> b -> c -> a"]);
    }

    #[test]
    fn tests_comments_and_paths_inside_a_module_are_not_imports() {
        for (b, inner) in [
            ("/// See [`crate::a::A`].\nuse crate::b::inner;", ""),
            ("#[cfg(test)] use crate::{a::A, c};", ""),
            ("#[cfg(test)] #[derive(Debug)] struct S([u8; 2], crate::A);", ""),
            ("#[cfg(test)] mod tests { fn f() {} use crate::a::A; }", ""),
            ("mod inline { use super::a; }", "use super::a;"),
        ] {
            assert_eq!(cycles_with(b, inner), [""; 0], "{b} {inner}");
        }
    }

    #[test]
    fn a_missing_file_is_an_error() {
        let error = scan_crate(&|file| (file == "lib.rs").then(|| "mod a;".to_owned())).unwrap_err();
        assert_eq!(error.to_string(), "neither a.rs nor a/mod.rs can be read");
    }

    #[test]
    fn tests_and_fixtures_are_not_product_tokens() {
        let read = |file: &str| {
            let text = match file {
                "lib.rs" => {
                    r#"mod a; #[cfg(test)] mod tests; #[cfg(any(test, feature = "testing"))] pub mod testing;"#
                }
                _ => "// Comment\nfn f() {}\n#[cfg(test)]\nmod tests { fn g() {} }\n",
            };
            Some(text.to_owned())
        };
        assert_eq!(scan_crate(&read).unwrap().tokens.join(" "), "fn f ( ) { }");
    }
}
