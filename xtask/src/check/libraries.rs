//! `cargo xtask check libraries`: an application can embed a node beside its database library.
//!
//! Cargo allows one version of `libsqlite3-sys` in a lock file, even if the application never compiles it.

use std::fs;

use anyhow::{Context, Result};
use harness::process;

use crate::workspace::Workspace;

/// The dependencies of the applications. `docs/guides/embedding.md` lists the same versions.
const LIBRARIES: [&str; 5] = [
    r#"sqlx = { version = "0.9", features = ["postgres", "mysql", "sqlite", "runtime-tokio"] }"#,
    r#"sea-orm = { version = "2", features = ["sqlx-postgres", "sqlx-sqlite", "runtime-tokio"] }"#,
    r#"diesel = { version = "2", features = ["postgres", "sqlite"] }"#,
    r#"rusqlite = "0.43""#,
    r#"rusqlite = "0.44""#,
];

pub(super) fn run(workspace: &Workspace) -> Result<()> {
    let dir = workspace.target.join("libraries");
    fs::create_dir_all(dir.join("src"))?;
    fs::write(dir.join("src/lib.rs"), "")?;
    let manifest = dir.join("Cargo.toml");
    let taskd = workspace.root.join("crates/taskd");
    for library in LIBRARIES {
        let text = format!(
            "[workspace]\n[package]\nname = \"application\"\nedition = \"2024\"\n[dependencies]\n\
             taskd = {{ path = {taskd:?}, default-features = false }}\n{library}\n"
        );
        fs::write(&manifest, text)?;
        process::run(workspace.cargo(&["generate-lockfile", "--manifest-path"]).arg(&manifest), "")
            .with_context(|| format!("an application with an embedded node cannot use {library}"))?;
    }
    Ok(())
}
