//! Checks that the links of all Markdown pages resolve, and that a table of contents lists every page.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Returns the lines of a page that are outside code blocks.
pub(super) fn prose(page: &str) -> impl Iterator<Item = &str> {
    let mut in_block = false;
    page.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        in_block ^= is_fence;
        !in_block && !is_fence
    })
}

/// Returns the targets of the inline links, except URLs.
fn links(page: &str) -> impl Iterator<Item = &str> {
    let outside_spans = prose(page).flat_map(|line| line.split('`').step_by(2));
    let targets = outside_spans.flat_map(|text| text.split("](").skip(1));
    targets.filter_map(|rest| Some(rest.split_once(')')?.0)).filter(|target| !target.contains("://"))
}

/// Returns the anchors that mdBook and GitHub derive from the headings.
fn anchors(page: &str) -> BTreeSet<String> {
    let headings = prose(page).filter(|line| line.starts_with('#'));
    let anchor = |heading: &str| {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
    };
    headings.map(anchor).collect()
}

pub(super) fn pages(directory: &Path, recursive: bool) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() && recursive {
            found.extend(pages(&path, true));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            found.push(path);
        }
    }
    found
}

pub(super) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize().unwrap()
}

pub(super) fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap()
}

/// Returns why the link `target` on `page` is broken, if it is.
fn problem(book: &Path, page: &Path, target: &str) -> Option<&'static str> {
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let path = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
    match path.canonicalize() {
        Err(_) => Some("no such file"),
        Ok(path) if page.starts_with(book) && !(path.starts_with(book) && path.is_file()) => {
            Some("not a file of the book")
        }
        Ok(path) => {
            (!anchor.is_empty() && !anchors(&read(&path)).contains(anchor)).then_some("no such heading")
        }
    }
}

#[test]
fn all_links_resolve() {
    let book = root().join("docs");
    let mut broken = Vec::new();
    for page in [pages(&root(), false), pages(&book, true)].concat() {
        for target in links(&read(&page)) {
            broken.extend(
                problem(&book, &page, target).map(|why| format!("{}: {target}: {why}", page.display())),
            );
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn each_page_is_in_the_table_of_contents_of_its_own_book() {
    let manual = root().join("docs");
    let records = manual.join("internals/adr");
    let (record_pages, manual_pages): (BTreeSet<_>, BTreeSet<_>) =
        pages(&manual, true).into_iter().partition(|page| page.starts_with(&records));
    for (book, mut expected) in [(manual, manual_pages), (records, record_pages)] {
        let summary = book.join("SUMMARY.md");
        expected.remove(&summary);
        let listed: BTreeSet<_> = links(&read(&summary)).map(|target| book.join(target)).collect();
        let wrong = Vec::from_iter(expected.symmetric_difference(&listed));
        assert!(wrong.is_empty(), "{} omits or wrongly lists {wrong:#?}", summary.display());
    }
}

#[test]
fn broken_links_are_found() {
    let page =
        "# A `b`, c_d\n[`x`](one.md) `[y](two.md)` [z](https://example.org)\n```\n# no\n[w](three.md)\n```";
    assert_eq!(Vec::from_iter(links(page)), ["one.md"]);
    assert_eq!(Vec::from_iter(anchors(page)), ["a-b-c_d"]);
    let book = root().join("docs");
    for (target, expected) in [
        ("SUMMARY.md", None),
        ("nothing.md", Some("no such file")),
        ("#nothing", Some("no such heading")),
        ("../README.md", Some("not a file of the book")),
    ] {
        assert_eq!(problem(&book, &book.join("SUMMARY.md"), target), expected, "{target}");
    }
}
