//! Runs rustdoc on libraries of the workspace, and reads its JSON output.
//!
//! `cargo doc` would first check every dependency again, so rustdoc is called directly with the files of an existing build. The
//! JSON output is unstable and requires `RUSTC_BOOTSTRAP=1`, which only rustdoc sees.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::{env, fs, thread};

use anyhow::{Context, Result, anyhow, ensure};
use rustdoc_types::Crate;
use serde::Deserialize;

use crate::cargo::{Library, Product};

/// Options that make rustdoc describe every item, whether or not the documentation shows it.
pub(crate) const JSON: [&str; 4] =
    ["-Zunstable-options", "--output-format=json", "--document-private-items", "--document-hidden-items"];

/// Describes the libraries with these crate names, one per CPU at a time. Fails if rustdoc warns about any of them.
pub(crate) fn describe(product: &Product, names: Vec<String>) -> Result<Vec<(String, Crate)>> {
    let queue = Mutex::new(names);
    let next = || queue.lock().ok()?.pop();
    let work = || Vec::from_iter(std::iter::from_fn(next).map(|name| (describe_one(product, &name), name)));
    let cpus = thread::available_parallelism().map_or(1, usize::from);
    let mut described = Vec::new();
    thread::scope(|scope| {
        for worker in Vec::from_iter((0..cpus).map(|_| scope.spawn(work))) {
            described.extend(worker.join().map_err(|_| anyhow!("a thread panicked"))?);
        }
        anyhow::Ok(())
    })?;
    // The order of the crates decides the numbering of unnamed types.
    described.sort_by(|(_, a), (_, b)| a.cmp(b));
    described.into_iter().map(|(content, name)| Ok((name, content?))).collect()
}

fn describe_one(product: &Product, name: &str) -> Result<Crate> {
    let library = product.libraries.get(name).with_context(|| format!("no library {name}"))?;
    let folder = product.target.join("public-api");
    let mut command = command(name, library, &folder);
    // Cargo replaces the compiled file whenever a source or a dependency changes.
    let compiled = fs::metadata(&library.compiled).and_then(|file| file.modified())?;
    let inputs = format!("{compiled:?} {command:?}");
    let stamp = folder.join(format!("{name}.inputs"));
    if !fs::read_to_string(&stamp).is_ok_and(|previous| previous == inputs) {
        // A failed run may leave output that belongs to other inputs.
        let _ = fs::remove_file(&stamp);
        let status = command.status().context("failed to run rustdoc")?;
        ensure!(status.success(), "rustdoc failed for the crate {name} ({status})");
        fs::write(&stamp, inputs).with_context(|| format!("failed to write {}", stamp.display()))?;
    }
    read(&folder.join(format!("{name}.json")))
}

fn command(name: &str, library: &Library, output: &Path) -> Command {
    let mut command = Command::new(env::var_os("RUSTDOC").unwrap_or_else(|| "rustdoc".into()));
    command
        .env("RUSTC_BOOTSTRAP", "1")
        .env("CARGO_PKG_VERSION", &library.version)
        .args(JSON)
        .args(["--deny=warnings", "--crate-type=lib", "--crate-name", name, "--edition", &library.edition])
        .args(library.features.iter().map(|feature| format!("--cfg=feature=\"{feature}\"")))
        .args(library.externs.iter().map(|(name, file)| format!("--extern={name}={}", file.display())))
        .arg("--out-dir")
        .args([output, &library.source]);
    let folders: BTreeSet<&Path> = library.externs.values().filter_map(|file| file.parent()).collect();
    command.args(folders.iter().map(|folder| format!("-Ldependency={}", folder.display())));
    command
}

/// Reads what rustdoc wrote.
pub(crate) fn read(path: &Path) -> Result<Crate> {
    #[derive(Deserialize)]
    struct Format {
        format_version: u32,
    }
    let text = fs::read_to_string(path).with_context(|| format!("failed to read {}", path.display()))?;
    let described = serde_json::from_str::<Crate>(&text);
    let format = match (&described, serde_json::from_str::<Format>) {
        (Ok(described), _) => described.format_version,
        // Another format may not even be readable.
        (Err(_), read) => read(&text).map_or(rustdoc_types::FORMAT_VERSION, |format| format.format_version),
    };
    ensure!(
        format == rustdoc_types::FORMAT_VERSION,
        "this toolchain's rustdoc writes format {format}, and this program reads {}: set `rustdoc-types` in Cargo.toml to \
         \"0.{format}\"",
        rustdoc_types::FORMAT_VERSION
    );
    described.with_context(|| format!("failed to read {}", path.display()))
}
