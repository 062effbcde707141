//! Documents that name tests: each of them exists. A page that proves something by a test which was renamed proves
//! nothing, and nobody would notice.

mod guarantees;
mod history;
mod links;
mod packages;

use std::path::Path;

/// The documents that name tests as `FILE::FUNCTION` and files and folders by their paths from the workspace's root, and how many
/// references each has at least: fewer, and it is their form that has changed.
const DOCUMENTS: [(&str, usize); 4] = [
    ("docs/internals/verification.md", 80),
    ("docs/internals/code-index.md", 40),
    ("ARCHITECTURE.md", 4),
    ("CONTRIBUTING.md", 20),
];

/// Returns the words between backticks, outside of code blocks.
fn quoted(text: &str) -> impl Iterator<Item = &str> {
    let prose = text.split("\n```").step_by(2);
    prose.flat_map(|part| part.split('`').skip(1).step_by(2))
}

/// Returns the fault of `reference`, if it is one and has one.
fn problem(root: &Path, reference: &str) -> Option<String> {
    let Some((path, function)) = reference.split_once("::") else {
        return (!root.join(reference).exists()).then(|| format!("there is no {reference}"));
    };
    let Ok(text) = std::fs::read_to_string(root.join(path)) else {
        return Some(format!("there is no file {path}"));
    };
    if text.contains(&format!("\ndef {function}(")) {
        return None;
    }
    let mut is_test = false;
    for line in text.lines().map(str::trim_start) {
        if line.contains(&format!("fn {function}(")) {
            return (!is_test).then(|| format!("{function} in {path} is no test"));
        }
        // Attributes and comments may stand between.
        let attached = line.starts_with("#[") || line.starts_with("//");
        is_test = line.starts_with("#[test]") || line.starts_with("#[tokio::test") || is_test && attached;
    }
    Some(format!("there is no {function} in {path}"))
}

/// Returns whether the word names a file or a test of this workspace.
fn is_reference(quoted: &str) -> bool {
    let ours = ["crates/", "tests/", "xtask/", "docs/"].iter().any(|root| quoted.starts_with(root));
    ours && !quoted.ends_with('/') && !quoted.contains([' ', '*'])
}

#[test]
fn what_documents_name_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut problems = Vec::new();
    for (document, references_min) in DOCUMENTS {
        let text = std::fs::read_to_string(root.join(document)).unwrap();
        let references: Vec<_> = quoted(&text).filter(|quoted| is_reference(quoted)).collect();
        assert!(references.len() >= references_min, "{document} names {} files and tests", references.len());
        problems.extend(references.iter().filter_map(|it| problem(&root, it)));
    }
    assert!(problems.is_empty(), "{problems:#?}");
}

#[test]
fn what_does_not_exist_is_found() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let rows = [
        ("xtask/src/docs.rs::what_does_not_exist_is_found", None),
        ("xtask/src/docs.rs", None),
        ("xtask/src", None),
        ("xtask/src/nowhere.rs", Some("there is no xtask")),
        ("xtask/src/docs.rs::nothing", Some("there is no nothing")),
        ("xtask/src/nowhere.rs::nothing", Some("no file")),
        ("xtask/src/depgraph.rs::main", Some("there is no main")),
        ("xtask/src/main.rs::main", Some("no test")),
    ];
    for (reference, says) in rows {
        let problem = problem(&root, reference);
        let right = match says {
            None => problem.is_none(),
            Some(says) => problem.as_ref().is_some_and(|problem| problem.contains(says)),
        };
        assert!(right, "{reference}: {problem:?}");
    }
    let text = "`crates/a` b `xtask/c`\n```\n`crates/d`\n```\n`docs/e.md`, `f`";
    let found: Vec<_> = quoted(text).filter(|quoted| is_reference(quoted)).collect();
    assert_eq!(found, ["crates/a", "xtask/c", "docs/e.md"]);
}

/// Crates without examples set `doctest = false`, which saves a run of rustdoc each. An example in such a crate would never run.
#[test]
fn crates_with_examples_run_their_doctests() {
    for package in crate::workspace::Workspace::load().unwrap().packages {
        let manifest = std::fs::read_to_string(package.folder.join("Cargo.toml")).unwrap();
        let mut paths =
            Vec::from_iter(manifest.contains("doctest = false").then(|| package.folder.join("src")));
        while let Some(path) = paths.pop() {
            paths.extend(std::fs::read_dir(&path).into_iter().flatten().map(|entry| entry.unwrap().path()));
            let source = std::fs::read_to_string(&path).unwrap_or_default();
            let docs = source
                .lines()
                .filter_map(|line| ["///", "//!"].iter().find_map(|mark| line.trim().strip_prefix(mark)));
            let mut languages = docs.filter_map(|line| line.trim().strip_prefix("```")).step_by(2);
            let has_example =
                languages.any(|name| !["text", "console", "toml", "json", "sh"].contains(&name));
            assert!(!has_example, "{} has an example: remove `doctest = false`", path.display());
        }
    }
}
