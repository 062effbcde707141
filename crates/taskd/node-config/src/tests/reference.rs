//! Generates `docs/reference/configuration.md` from the annotated example files.
//!
//! `etc/taskd.toml` consists of blocks that are separated by empty lines. A block has an optional section header, a comment in
//! Markdown, an optional `# Flag:` line and at most one key. A key that is commented out shows an example instead of its default.

use std::collections::BTreeSet;
use std::fs;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/configuration.md");
const NODE: &str = include_str!("../../../../../etc/taskd.toml");
const ACCESS: &str = include_str!("../../../../../etc/access.toml");
const CLUSTER: &str = include_str!("../../../../../docs/examples/cluster.toml");
const VIPS: &str = include_str!("../../../../../docs/examples/vips.toml");

const INTRODUCTION: &str = "\
# Configuration

<!-- Generated from etc/taskd.toml, etc/access.toml and docs/examples by crates/taskd/node-config/src/tests/reference.rs. -->

taskd has three configuration files, which all use TOML.

| File | Contents | Applied with |
|---|---|---|
| [Node configuration file](#node-configuration-file) | Settings of one node | `taskd serve --config FILE` |
| [Cluster configuration file](#cluster-configuration-file) | Virtual IPs, jobs, schedules, quotas and notification targets | `taskd config apply FILE` |
| [Access rules file](#access-rules-file) | Roles of users, groups and tokens | `access.file` on every node |

## Node configuration file

The package installs this file as `/etc/taskd/taskd.toml`.";

const CLUSTER_INTRODUCTION: &str = "\
## Cluster configuration file

Schedules and the steps of jobs accept the [task options](task-schema.md) as keys. [Jobs](../concepts/jobs.md) and
[Notifications](../guides/notifications.md) describe the keys of those sections. [`taskd config`](cli.md#taskd-config) lists every
service key with its default.

`taskd config check`, `diff` and `apply` also accept a directory, so that each team can have its own file. They read the `.toml` files
in it and in its subdirectories, follow symbolic links, and skip hidden entries and editor backups. Files can refer to each other's
jobs, but each entry must be in one file. The cluster stores the files as one text, in the order of their paths. A directory without
`.toml` files is an error.

`taskd config check` warns about text such as `{volumne}` that looks like a placeholder but is not replaced, and about
[other likely mistakes](schedules.md#warnings).";

/// A block of `etc/taskd.toml`.
#[derive(Default)]
struct Block {
    section: &'static str,
    starts_section: bool,
    comment: Vec<&'static str>,
    flag: Option<&'static str>,
    /// The key and its value.
    setting: Option<(&'static str, &'static str)>,
    is_example: bool,
}

fn blocks() -> Vec<Block> {
    let mut blocks: Vec<Block> = Vec::new();
    for lines in NODE.split("\n\n") {
        let section = blocks.last().map_or("", |block| block.section);
        let mut block = Block { section, ..Block::default() };
        for line in lines.lines() {
            if let Some(header) = line.strip_prefix('[') {
                block.section = header.trim_end_matches(']');
                block.starts_section = true;
            } else if let Some(flag) = line.strip_prefix("# Flag: ") {
                block.flag = Some(flag);
            } else if line == "#" || line.starts_with("# ") {
                block.comment.push(line[1..].trim());
            } else {
                assert!(block.setting.is_none() && !block.comment.is_empty(), "{line} needs its own comment");
                block.setting = Some(line.trim_start_matches('#').split_once(" = ").expect(line));
                block.is_example = line.starts_with('#');
            }
        }
        blocks.push(block);
    }
    blocks
}

/// Returns a comment as Markdown, with the paths of manual pages turned into links.
fn prose(comment: &[&str]) -> String {
    let text = comment.join("\n");
    for plain in text.split('`').step_by(2) {
        assert!(!plain.contains(['<', '*', '[']) && !plain.contains("--"), "use backticks in {plain:?}");
    }
    let link = |word: &str| match word.strip_prefix("docs/").and_then(|path| path.split_once(".md")) {
        Some((page, rest)) => format!("[{page}](../{page}.md){rest}"),
        None => word.to_owned(),
    };
    text.split_inclusive([' ', '\n']).map(link).collect()
}

fn page() -> String {
    let blocks = blocks();
    let (header, blocks) = blocks.split_first().unwrap();
    // The first paragraph of the header describes the example file itself.
    let usage = header.comment.iter().position(|line| line.is_empty()).unwrap() + 1;
    let mut parts = vec![INTRODUCTION.to_owned(), prose(&header.comment[usage..])];
    for block in blocks {
        let section = block.section;
        if block.starts_section {
            parts.push(format!("### `[{section}]`"));
        }
        let Some((key, value)) = block.setting else {
            parts.push(prose(&block.comment));
            continue;
        };
        let label = if block.is_example { "Example" } else { "Default" };
        let variable = format!("TASKD_{section}__{key}").to_uppercase();
        let flag = block.flag.map(|flag| format!("\n- Flag: `{flag}`")).unwrap_or_default();
        parts.push(format!("#### `{section}.{key}`"));
        parts.push(prose(&block.comment));
        parts.push(format!("- {label}: `{value}`\n- Environment variable: `{variable}`{flag}"));
    }
    parts.push(CLUSTER_INTRODUCTION.to_owned());
    parts.push(format!("```toml\n{CLUSTER}```"));
    parts.push(format!("### Virtual IPs\n\n```toml\n{VIPS}```"));
    parts.push("## Access rules file\n\nSee [Access control](../guides/access-control.md).".to_owned());
    parts.push(format!("```toml\n{ACCESS}```\n"));
    parts.join("\n\n")
}

#[test]
fn every_accepted_key_is_documented() {
    let mut accepted = BTreeSet::new();
    for (section, keys) in crate::extract::reference().unwrap().into_dict().unwrap() {
        accepted.extend(keys.into_dict().unwrap().into_keys().map(|key| format!("{section}.{key}")));
    }
    let documented: BTreeSet<_> = blocks()
        .iter()
        .filter_map(|block| block.setting.map(|(key, _)| format!("{}.{key}", block.section)))
        .collect();
    assert_eq!(documented, accepted);
}

#[test]
fn the_example_access_rules_are_valid() {
    access::Rules::parse(ACCESS).unwrap();
}

#[test]
fn the_committed_configuration_reference_is_up_to_date() {
    if std::env::var_os("TASKD_WRITE_DOCS").is_some() {
        return fs::write(PAGE, page()).unwrap();
    }
    assert!(
        fs::read_to_string(PAGE).unwrap_or_default() == page(),
        "docs/reference/configuration.md is out of date: run TASKD_WRITE_DOCS=1 cargo test -p taskd-node-config committed"
    );
}
