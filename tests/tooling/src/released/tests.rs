use std::process::Command;
use std::thread;

use harness::process;
use tempfile::TempDir;

use super::*;

/// Creates the repository `full`, its clone `shallow`, the source tree `tarball` and the directory
/// `published`. Prints the first commit, which has the binary of release 1 and the source of release 6.
const SETUP: &str = r#"
export GIT_CONFIG_GLOBAL=/dev/null
commit() { git add . && git -c user.name=test -c user.email=test@example.invalid commit -qm "$1"; }
binary() { printf '#!/bin/sh\necho taskd %s %s\n' "$1" "$2"; }
mkdir -p full/src full/tests/released/1 published/1 published/2 published/6 tarball
binary 0.1.0 published | xz >published/1/taskd.xz
binary 0.9.0 published | xz >published/2/taskd.xz
binary 0.6.0 published | xz >published/6/taskd.xz
cd full
git init -q
binary 0.1.0 history | xz --format=lzma >tests/released/1/taskd.lzma
printf '[workspace]\n[package]\nname = "taskd"\nversion = "0.6.0"\nedition = "2024"\n' >Cargo.toml
printf 'version = 4\n[[package]]\nname = "taskd"\nversion = "0.6.0"\n' >Cargo.lock
echo 'fn main() { println!("taskd 0.6.0 built"); }' >src/main.rs
commit release
git rev-parse HEAD
git rm -qr src tests
commit later
git clone -q --depth 1 "file://$PWD" ../shallow
"#;

struct Sources {
    dir: TempDir,
    commit: &'static str,
}

impl Sources {
    fn create() -> Option<Self> {
        harness::program_or_skip("git")?;
        harness::program_or_skip("xz")?;
        let dir = tempfile::tempdir().unwrap();
        let commit = process::run(Command::new("sh").args(["-ec", SETUP]).current_dir(&dir), "").unwrap();
        Some(Self { dir, commit: commit.leak().trim() })
    }

    fn cache(&self, repository: &str) -> Cache {
        Cache {
            dir: self.dir.path().join(format!("cache-{repository}")),
            repository: self.dir.path().join(repository),
            packed_commit: self.commit.to_owned(),
            published: None,
        }
    }

    fn cache_with_directory(&self, repository: &str) -> Cache {
        Cache { published: Some(self.dir.path().join("published")), ..self.cache(repository) }
    }

    fn release(&self, format: u32) -> Release {
        Release { commit: self.commit, ..Release::of_format(format).unwrap() }
    }
}

/// Returns the source that a fake binary reports.
fn source(binary: Result<PathBuf>) -> String {
    let output = process::run(&mut Command::new(binary.unwrap()), "").unwrap();
    output.split_whitespace().last().unwrap().to_owned()
}

fn unavailable(binary: Result<PathBuf>) -> String {
    if_available(binary).unwrap().unwrap_err().to_string()
}

#[test]
fn concurrent_callers_unpack_a_binary_from_the_history() {
    let Some(sources) = Sources::create() else { return };
    let cache = sources.cache_with_directory("full");
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| assert_eq!(source(cache.find(sources.release(1))), "history"));
        }
    });
}

#[test]
fn missing_history_is_reported_unless_the_directory_has_the_binary() {
    let Some(sources) = Sources::create() else { return };
    for (repository, hint) in [("shallow", "git fetch --unshallow"), ("tarball", "has no Git history")] {
        for release in [sources.release(1), sources.release(6)] {
            let message = unavailable(sources.cache(repository).ensure(release));
            assert!(message.contains(hint) && message.contains(DIRECTORY), "{message}");
            assert_eq!(source(sources.cache_with_directory(repository).find(release)), "published");
        }
    }
}

#[test]
fn binary_of_another_version_is_rejected_and_not_cached() {
    let Some(sources) = Sources::create() else { return };
    let found = sources.cache_with_directory("tarball").find(sources.release(2));
    let error = format!("{:#}", if_available(found).unwrap_err());
    assert!(error.contains("2/taskd.xz") && error.contains("taskd 0.9.0"), "{error}");
    unavailable(sources.cache("tarball").find(sources.release(2)));
}

#[test]
fn only_ensure_builds_and_a_published_binary_replaces_the_build() {
    let Some(sources) = Sources::create() else { return };
    let cache = sources.cache("full");
    let release = sources.release(6);
    assert!(unavailable(cache.find(release)).contains("cargo xtask released"));
    assert_eq!(source(cache.ensure(release)), "built");
    assert_eq!(source(cache.find(release)), "built");
    assert_eq!(source(sources.cache_with_directory("full").find(release)), "published");
}

#[test]
fn table_lists_every_fixture_directory() {
    let entries = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../released")).unwrap();
    let mut formats: Vec<u32> =
        entries.filter_map(|entry| entry.unwrap().file_name().to_str()?.parse().ok()).collect();
    formats.sort_unstable();
    assert_eq!(formats, RELEASES.iter().map(|release| release.format).collect::<Vec<_>>());
}
