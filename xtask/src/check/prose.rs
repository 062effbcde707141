//! `cargo xtask check prose`: rejects product code that decides by searching or comparing a message for people.
//!
//! Rewording the message would change the decision, and the compiler would not notice. The check reads the source text, so it
//! finds literals and constants, but not prose that passes through a variable or a function.

mod scan;

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail};

use self::scan::{Constants, Source};
use crate::workspace::Workspace;

/// The files below `crates/` that may match prose, each with the reason why no typed value exists.
const PARSERS: &[(&str, &str)] = &[
    // Texts of taskd that are stored, or that nodes of earlier releases send.
    ("dispatcher/task-store/src/database/repairs.rs", "the stored reason of its own acknowledgment"),
    ("dispatcher/task-store/src/record/end_cause.rs", "stored outcomes of attempts"),
    ("proto/src/arguments.rs", "the stored placeholder of a discarded payload"),
    ("proto/src/hint.rs", "the hints of the leader"),
    ("proto/src/message.rs", "messages in released wire types"),
    ("runner/src/loss.rs", "outcomes that shims of earlier releases record"),
    ("taskd/diagnosis/src/message.rs", "the status of other nodes"),
    ("taskd/setup/src/cluster/migration.rs", "the stored reason of its own pause"),
    ("vip/src/holder/note.rs", "the reports of other nodes"),
    ("vip/src/placement/reason.rs", "stored reasons for assignments"),
    // Keys and formats that contain a space.
    ("dispatcher/task-engine/src/start_conditions/locks.rs", "the lock keys of jobs"),
    ("vip/addresses/src/local_db.rs", "the checksum line of a stored file"),
    // Texts of other programs and libraries.
    ("archive/src/store/credentials.rs", "shell syntax in a credentials file"),
    ("archive/src/store/error.rs", "errors of object_store"),
    ("coord/ensemble/src/responses.rs", "responses of ZooKeeper"),
    ("coord/keeper/src/server/admin_commands.rs", "the kernel's list of process limits"),
    ("coord/src/limit.rs", "errors of zookeeper-client"),
    ("coord/src/relay/readiness.rs", "responses of ZooKeeper"),
    ("coord/src/standalone.rs", "responses of ZooKeeper"),
    ("runner/src/env_file.rs", "shell syntax in a file of variables"),
    ("proto/certificates/src/pem.rs", "the markers of PEM files"),
    ("runner/src/cgroup.rs", "the kernel's cgroup files"),
    ("support/cron/src/lib.rs", "errors of croner"),
    ("support/sections/src/lib.rs", "errors of the TOML parser"),
    ("support/text/src/suggestion.rs", "errors of serde"),
    ("taskd/cli/src/batch/lines.rs", "errors of serde_json"),
    ("taskd/cli/src/documents.rs", "the help that clap renders"),
    ("taskd/crontab/src/command.rs", "shell commands in crontabs"),
    ("taskd/keepalived/src/keywords.rs", "the keywords of keepalived"),
    ("taskd/node/src/coordination.rs", "responses of ZooKeeper"),
    ("vip/src/checks/probe.rs", "the kernel's names of executables"),
];

/// Checks the libraries and the main binaries of all crates in `crates/`.
pub(super) fn run(workspace: &Workspace) -> Result<()> {
    let crates = workspace.root.join("crates");
    let mut sources = Vec::new();
    for package in &workspace.packages {
        let Ok(folder) = package.folder.strip_prefix(&crates) else { continue };
        for root in ["src/lib.rs", "src/main.rs"].map(|root| folder.join(root)) {
            if crates.join(&root).exists() {
                read_module(&crates, &package.name, &root, &mut sources)?;
            }
        }
    }
    let violations = violations(&sources, PARSERS);
    if !violations.is_empty() {
        bail!(
            "{}\nDecide by a type, a code or a field. If the text is stored, or comes from another release or program, \
             parse it in a file that PARSERS in xtask/src/check/prose.rs lists",
            violations.join("\n")
        );
    }
    Ok(())
}

/// Reads the file at `path` below `crates`, and the files of the modules that it declares outside of test code.
fn read_module(crates: &Path, package: &str, path: &Path, sources: &mut Vec<Source>) -> Result<()> {
    let text = fs::read_to_string(crates.join(path))
        .with_context(|| format!("failed to read crates/{}", path.display()))?;
    let source = Source { package: package.to_owned(), path: path.display().to_string(), text };
    let mut directory = path.with_extension("");
    if ["lib", "main", "mod"].iter().any(|name| directory.ends_with(name)) {
        directory.pop();
    }
    for name in source.modules() {
        let file = directory.join(format!("{name}.rs"));
        let file = if crates.join(&file).exists() { file } else { directory.join(name).join("mod.rs") };
        read_module(crates, package, &file, sources)?;
    }
    sources.push(source);
    Ok(())
}

/// Describes each match of prose outside of `parsers`, and each entry of `parsers` whose file has none.
fn violations(sources: &[Source], parsers: &[(&str, &str)]) -> Vec<String> {
    let constants = Constants::of(sources);
    let mut stale = parsers.to_vec();
    let mut found = Vec::new();
    for source in sources {
        for (line, prose) in source.matched_prose(&constants) {
            stale.retain(|(path, _)| *path != source.path);
            if parsers.iter().all(|(path, _)| *path != source.path) {
                found.push(format!("crates/{}:{line}: matches the prose {prose}", source.path));
            }
        }
    }
    for (path, reason) in stale {
        found.push(format!("crates/{path} no longer parses {reason}: remove it from PARSERS"));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks files whose crate is the first part of their path.
    fn check(files: &[(&str, &str)], parsers: &[(&str, &str)]) -> Vec<String> {
        let source = |(path, text): &(&str, &str)| Source {
            package: path.split('/').next().unwrap().to_owned(),
            path: (*path).to_owned(),
            text: (*text).to_owned(),
        };
        violations(&files.iter().map(source).collect::<Vec<_>>(), parsers)
    }

    const WHY: (&str, &str) = ("a/why.rs", "fn f() {\n reason.contains(\"; use taskd job resume --\") }");

    #[test]
    fn a_search_for_a_hint_is_reported_with_its_place() {
        assert_eq!(
            check(&[WHY], &[]),
            ["crates/a/why.rs:2: matches the prose \"; use taskd job resume --\""]
        );
    }

    #[test]
    fn a_listed_parser_may_match_prose_and_must_do_so() {
        let parsers = [("a/why.rs", "old hints")];
        assert_eq!(check(&[WHY], &parsers), [""; 0]);
        let stale = ["crates/a/why.rs no longer parses old hints: remove it from PARSERS"];
        assert_eq!(check(&[("a/why.rs", "fn f() {}")], &parsers), stale);
        assert_eq!(check(&[], &parsers), stale);
    }

    #[test]
    fn searches_comparisons_and_patterns_are_found() {
        for text in [
            r#"text.strip_prefix("step ")"#,
            r#"text.starts_with(&format!("{host} is down"))"#,
            r##"text.replace(r#" or "#, "")"##,
            r#"text == "no room""#,
            r#"text.as_deref() != Some("no room")"#,
            r#""no room" == text"#,
            r#"match text { "no room" => 1 }"#,
            r#"match text { Some("no room") | None => 1 }"#,
            r#"match pair { ("no room", _) if is_late => 1 }"#,
            r#"matches!(text, "full" | "no room")"#,
            r#"["full", "no room"].contains(&text)"#,
            r#"const FULL: &str = "no room"; text.ends_with(Self::FULL)"#,
            r#"const FULL: [&str; 1] = ["no room"]; FULL.contains(&text)"#,
            r#"const FULL: &str = "no room"; const ALIAS: &str = FULL; text == ALIAS"#,
            r#"#[cfg(test)] mod tests { fn f() {} } text == "no room""#,
        ] {
            assert_eq!(check(&[("a/lib.rs", text)], &[]).len(), 1, "{text}");
        }
    }

    #[test]
    fn other_text_and_tests_are_ignored() {
        for text in [
            r#"text.starts_with("unix:") || text.split(", ").any(|it| it == "PRIVATE KEY")"#,
            r#"text.replace("%", "per cent")"#,
            r#"all.find(|it| it.fails("no room"))"#,
            r#"match code { 1 => "no room", _ => "no time" }"#,
            r#"if code == 1 { "no room" } else { "no time" }"#,
            r#"code == 1 && warn("no room") || is_late"#,
            r#"// text == "no room""#,
            r#"#[cfg(test)] mod tests { fn f() { text == "no room" } }"#,
            r#"#[cfg(feature = "testing")] fn f() { text == "no room" }"#,
        ] {
            assert_eq!(check(&[("a/lib.rs", text)], &[]), [""; 0], "{text}");
        }
    }

    #[test]
    fn a_constant_is_prose_wherever_it_can_be_imported() {
        for (visibility, path, own, count) in [
            ("pub", "b/lib.rs", "", 1),
            ("pub(crate)", "a/other.rs", "", 1),
            ("pub(crate)", "b/lib.rs", "", 0),
            ("pub", "b/lib.rs", r#"const FULL: &str = "full";"#, 0),
        ] {
            let definition = format!(r#"{visibility} const FULL: &str = "no room";"#);
            let user = format!("{own} fn f() {{ text == FULL }}");
            let found = check(&[("a/lib.rs", definition.as_str()), (path, user.as_str())], &[]);
            assert_eq!(found.len(), count, "{visibility} {path} {own}");
        }
    }
}
