//! Checks that the manual describes the current release, and leaves earlier ones to the upgrade guide.

use super::links::{pages, prose, read, root};

/// The paths below `docs/` that may mention earlier releases and feature levels.
const EXEMPT: [&str; 2] = ["guides/upgrade.md", "internals"];

/// The pages that may say which feature level a request needs, but may not mention earlier releases.
const PROTOCOLS: [&str; 3] =
    ["reference/http.md", "reference/task-protocol.md", "reference/worker-protocol.md"];

/// Returns the phrases outside code blocks that refer to an earlier release or a feature level.
fn mentions(page: &str) -> Vec<String> {
    let text = prose(page).collect::<Vec<_>>().join(" ").to_lowercase();
    let words = text.split(|c: char| !c.is_alphanumeric() && c != '.').map(|word| word.trim_matches('.'));
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).chain([""]).collect();
    let phrases = words.windows(3).filter(|phrase| match (phrase[0], phrase[1]) {
        ("feature", "level" | "levels") | ("earlier" | "older" | "previous", "release" | "releases") => true,
        ("release" | "releases" | "taskd" | "sdk" | "before" | "than", number) => {
            let is_duration = matches!(phrase[2], "ms" | "s" | "seconds");
            number.starts_with("0.") && !is_duration && !env!("CARGO_PKG_VERSION").starts_with(number)
        }
        _ => false,
    });
    phrases.map(|phrase| phrase[..2].join(" ")).collect()
}

#[test]
fn pages_describe_only_the_current_release() {
    let book = root().join("docs");
    let mut found = Vec::new();
    for page in pages(&book, true).into_iter().chain([root().join("README.md")]) {
        if !EXEMPT.iter().any(|exempt| page.starts_with(book.join(exempt))) {
            let mut phrases = mentions(&read(&page));
            if PROTOCOLS.iter().any(|protocol| page == book.join(protocol)) {
                phrases.retain(|phrase| !phrase.starts_with("feature level"));
            }
            found.extend(phrases.iter().map(|phrase| format!("{}: {phrase}", page.display())));
        }
    }
    assert!(found.is_empty(), "move these to docs/guides/upgrade.md: {found:#?}");
}

#[test]
fn mentions_are_found() {
    let page = "Older releases lack [feature\nlevel 4](a.md). Edition 0.5 takes less than 0.5 s before 0.3.";
    assert_eq!(mentions(page), ["older releases", "feature level", "before 0.3"]);
}
