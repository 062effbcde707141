//! Adds `llms.txt`, an index of the manual for language models, to the rendered book.
//!
//! The index is derived from `SUMMARY.md` and the pages in each build. It links to the pages' Markdown, which
//! is published beside their HTML.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

const INTRODUCTION: &str = "# taskd\n\n\
    > taskd runs tasks, schedules, pipelines and workflows, and manages virtual IPs, on a few Linux\n\
    > machines. It has a CLI, an HTTP API, and SDKs for Python, TypeScript and Rust.\n\n\
    [openapi.json](openapi.json) describes the HTTP API, and [task.schema.json](task.schema.json) the\n\
    options of a task.\n";

/// The heading of the pages that precede the first part of the book.
const FIRST_SECTION: &str = "Overview";
/// In the format of `llms.txt`, this heading marks the pages that a reader may omit.
const OPTIONAL_SECTION: &str = "Optional";

#[derive(Debug)]
struct Page<'a> {
    section: &'a str,
    title: &'a str,
    path: &'a str,
}

/// Writes `llms.txt` and the Markdown of each page from `docs` into `book`.
pub(super) fn publish(docs: &Path, book: &Path) -> Result<()> {
    let summary = read(&docs.join("SUMMARY.md"))?;
    let mut pages = pages(&summary);
    pages.sort_by_key(|page| page.section == OPTIONAL_SECTION);
    let mut index = INTRODUCTION.to_owned();
    for section in pages.chunk_by(|a, b| a.section == b.section) {
        index += &format!("\n## {}\n\n", section[0].section);
        for Page { title, path, .. } in section {
            let text = read(&docs.join(path))?;
            let description = first_sentence(&text).map(|it| format!(": {it}")).unwrap_or_default();
            index += &format!("- [{title}]({path}){description}\n");
            write(&book.join(path), &text)?;
        }
    }
    write(&book.join("llms.txt"), &index)
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("failed to read {}", path.display()))
}

fn write(path: &Path, text: &str) -> Result<()> {
    let created = path.parent().map_or(Ok(()), fs::create_dir_all);
    created
        .and_then(|()| fs::write(path, text))
        .with_context(|| format!("failed to write {}", path.display()))
}

fn pages(summary: &str) -> Vec<Page<'_>> {
    let mut part = FIRST_SECTION;
    let mut pages = Vec::new();
    // The first line is the title of the summary itself.
    for line in summary.lines().skip(1) {
        part = line.strip_prefix("# ").unwrap_or(part);
        let link = line.trim_start_matches([' ', '-']).strip_prefix('[').and_then(|it| it.strip_suffix(')'));
        // An entry without a path only groups other entries.
        if let Some((title, path)) = link.and_then(|it| it.split_once("](")).filter(|it| !it.1.is_empty()) {
            let section = if path.starts_with("internals/") { OPTIONAL_SECTION } else { part };
            pages.push(Page { section, title, path });
        }
    }
    pages
}

/// Returns the sentence that follows a page's title, without links, whose targets are relative to the page.
fn first_sentence(page: &str) -> Option<String> {
    let mut paragraphs = page.split("\n\n").map(str::trim).filter(|it| !it.starts_with("<!--"));
    let paragraph =
        paragraphs.nth(1).filter(|it| !it.starts_with(['#', '|', '-']) && !it.starts_with("```"))?;
    let mut text = paragraph.split_whitespace().collect::<Vec<_>>().join(" ");
    while let Some((before, rest)) = text.split_once("](") {
        // A label can contain pairs of brackets, as in `[archive]`.
        let is_balanced = |label: &str| label.matches('[').count() == label.matches(']').count();
        let mut splits = before.rmatch_indices('[').map(|(at, _)| (&before[..at], &before[at + 1..]));
        let (start, label) = splits.find(|(_, label)| is_balanced(label))?;
        text = format!("{start}{label}{}", rest.split_once(')')?.1);
    }
    let sentence = text.split(". ").next()?.trim_end_matches(['.', ':']);
    Some(format!("{sentence}."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_description_is_the_first_sentence_without_links() {
        for (page, expected) in [
            ("# A\n\nOne [b](b.md#c) in `a.toml`,\nand [c](c.md). Two.\n", Some("One b in `a.toml`, and c.")),
            ("<!-- Generated -->\n\n# A\n\n`a` has these:\n\n- b\n", Some("`a` has these.")),
            ("# A\n\nEach [`[b]`](b.md) has one.\n", Some("Each `[b]` has one.")),
            ("# A\n\n## B\n\nText.\n", None),
            ("# A\n\n| B |\n", None),
        ] {
            assert_eq!(first_sentence(page).as_deref(), expected, "{page}");
        }
    }

    #[test]
    fn the_index_links_to_a_copy_of_every_page() {
        let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
        let book = crate::workspace::Workspace::load().unwrap().run_dir().unwrap();
        publish(&docs, book.path()).unwrap();
        let index = read(&book.path().join("llms.txt")).unwrap();
        let listed = read(&docs.join("SUMMARY.md")).unwrap().matches(".md)").count();
        assert_eq!(index.lines().filter(|line| line.starts_with("- [")).count(), listed);
        for path in index.split("](").skip(1).map(|rest| rest.split_once(')').unwrap().0) {
            // mdBook itself copies the files that are not pages.
            let directory = if path.ends_with(".md") { book.path() } else { &docs };
            assert!(directory.join(path).is_file(), "{path}");
        }
    }
}
