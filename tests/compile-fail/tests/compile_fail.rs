//! Programs that must not compile, and the compiler's messages for them. `TASKD_BLESS=1` rewrites the `.stderr` files.
//!
//! The compiler is called directly on the libraries that were built for this test. `trybuild` would build all their
//! dependencies a second time, which takes a minute.

#![expect(clippy::unwrap_used, reason = "a helper of a test fails the test")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

#[test]
fn transitions_that_do_not_exist_do_not_compile() {
    assert_eq!(check_all("tests/ui", "runner"), 4);
}

#[test]
fn kinds_and_worker_phases_are_checked() {
    assert_eq!(check_all("tests/ui/worker", "taskd_worker"), 2);
}

#[test]
fn misuse_is_explained() {
    assert_eq!(check_all("tests/ui/derive", "typestate_derive"), 8);
}

/// Compares the errors of each program in `dir` with its `.stderr` file, and returns the number of programs.
fn check_all(dir: &str, library: &str) -> usize {
    let mut programs = files(Path::new(dir));
    programs.retain(|path| path.extension().is_some_and(|extension| extension == "rs"));
    for program in &programs {
        let (actual, expected) = (errors(program, library), program.with_extension("stderr"));
        if std::env::var_os("TASKD_BLESS").is_some() {
            fs::write(&expected, &actual).unwrap();
        }
        let is_same = fs::read_to_string(&expected).is_ok_and(|expected| expected == actual);
        assert!(is_same, "the errors differ from {}:\n{actual}", expected.display());
    }
    programs.len()
}

fn errors(program: &Path, library: &str) -> String {
    let test = std::env::current_exe().unwrap();
    let deps = test.parent().unwrap();
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap();
    let output = Command::new(std::env::var_os("RUSTC").unwrap_or("rustc".into()))
        .current_dir(workspace)
        .arg(Path::new("tests/compile-fail").join(program))
        .args(["--edition=2024", "--emit=metadata", "--color=never", "--diagnostic-width=140", "-Adead_code"])
        .args(["--out-dir", env!("CARGO_TARGET_TMPDIR")])
        .arg(format!("-Ldependency={}", deps.display()))
        .arg(format!("--extern={library}={}", newest(deps, library).display()))
        .output()
        .unwrap();
    assert!(!output.status.success(), "{} compiles", program.display());
    normalize(&String::from_utf8(output.stderr).unwrap(), workspace)
}

/// Finds a library among its builds with different features. Cargo has just brought one of them up to date, so the newest is
/// built from the current source.
fn newest(deps: &Path, library: &str) -> PathBuf {
    let prefix = format!("lib{library}-");
    let builds = files(deps).into_iter().filter(|path| {
        let name = path.file_name().unwrap().to_string_lossy();
        name.starts_with(&prefix) && (name.ends_with(".rlib") || name.ends_with(".so"))
    });
    builds.max_by_key(|path| path.metadata().unwrap().modified().unwrap()).unwrap()
}

/// Removes the workspace's location, line numbers and the closing summary, so that unrelated edits change no expectation.
fn normalize(stderr: &str, workspace: &Path) -> String {
    let stderr = stderr.replace(&format!("{}/", workspace.display()), "");
    let mut text = String::new();
    for line in stderr.lines().take_while(|line| !line.starts_with("error: aborting due to")) {
        let line = line.trim_start_matches(|c: char| c == ' ' || c.is_ascii_digit());
        let is_location = line.starts_with("--> ") || line.starts_with("::: ");
        text += if is_location { line.split_inclusive(".rs").next().unwrap() } else { line };
        text.push('\n');
    }
    text.trim_end().to_owned() + "\n"
}

fn files(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect()
}
