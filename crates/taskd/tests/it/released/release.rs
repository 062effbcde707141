//! One release: its directory in `tests/released/`, its binary, and its compatibility guarantees.

use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use tooling::released::{self, OLDEST, PREVIOUS, RELEASES};
use tooling::workspace::Workspace;

use crate::support::node::{TASKD, taskd};

#[derive(Debug)]
pub(crate) struct Release {
    row: released::Release,
    /// The directory's name: the format version that was released.
    name: String,
    dir: PathBuf,
}

impl Release {
    fn new(row: released::Release) -> Self {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(row.fixtures());
        Self { row, name: row.format.to_string(), dir }
    }

    /// Returns every release, oldest first.
    pub(crate) fn all() -> Vec<Self> {
        RELEASES.iter().copied().map(Self::new).collect()
    }

    pub(crate) fn of_level(level: u32) -> Self {
        Self::new(released::Release::of_format(level).unwrap())
    }

    pub(crate) fn oldest() -> Self {
        Self::new(OLDEST)
    }

    /// Returns the newest release, from which the current version is an upgrade.
    pub(crate) fn previous() -> Self {
        Self::new(PREVIOUS)
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The highest feature level that the release supports.
    pub(crate) fn level(&self) -> u32 {
        self.row.format
    }

    pub(crate) fn has_archive(&self) -> bool {
        self.level() >= proto::level::THIRD
    }

    /// Returns true if `program`, which is the release's binary or the current one, is at least release 0.4.0.
    pub(crate) fn is_fourth_or_later(&self, program: &Path) -> bool {
        program == Path::new(TASKD) || self.level() >= proto::level::FOURTH
    }

    /// The release's version, such as `0.2.0`.
    pub(crate) fn version(&self) -> &'static str {
        self.row.version
    }

    /// Every release that has the HTTP API, metrics, access rules and feature levels: all but the first.
    pub(crate) fn since_second() -> Vec<Self> {
        Self::all().split_off(1)
    }

    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.dir.join(file)
    }

    pub(crate) fn read(&self, file: &str) -> String {
        let path = self.path(file);
        fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
    }

    /// Writes the release's `every-key.toml` into `dir`, along with the files that it names, and returns its path.
    pub(crate) fn every_key(&self, dir: &Path) -> PathBuf {
        let etc = dir.join("etc");
        fs::DirBuilder::new().recursive(true).mode(0o700).create(etc.join("secrets")).unwrap();
        fs::write(etc.join("access.toml"), "operator = [\"user:root\"]\n").unwrap();
        fs::write(etc.join("archive.credentials"), "AWS_ACCESS_KEY_ID = id\nAWS_SECRET_ACCESS_KEY = key\n")
            .unwrap();
        for args in [&["cert", "ca"][..], &["cert", "node", "n1", "--out", "."]] {
            let made = taskd(args).args(["--dir", "ca"]).current_dir(&etc).output().unwrap();
            assert!(made.status.success(), "{made:?}");
        }
        let file = dir.join("every-key.toml");
        fs::write(&file, self.read("every-key.toml").replace("/etc/taskd", etc.to_str().unwrap())).unwrap();
        file
    }

    /// Returns the released binary for x86-64 Linux. If it is unavailable, marks the test as skipped.
    pub(crate) fn program_or_skip(&self) -> Option<PathBuf> {
        self.row.find_or_skip().unwrap()
    }

    /// Returns the released binary for a long test, which fails without it.
    pub(crate) fn program(&self) -> PathBuf {
        self.row.find(&Workspace::load().unwrap()).unwrap()
    }

    /// Fails with each message in `broken`, as a violation of the first guarantee.
    pub(crate) fn keeps_working(&self, broken: &[String]) {
        self.promise("promise 1 (what was written for release", "keeps working)", broken);
    }

    /// Fails with each message in `broken`, as a violation of the second guarantee.
    pub(crate) fn opens_whole(&self, broken: &[String]) {
        self.promise("promise 2 (what was stored with release", "opens whole)", broken);
    }

    fn promise(&self, promise: &str, kept: &str, broken: &[String]) {
        let sentences: Vec<_> =
            broken.iter().map(|broken| format!("{promise} {} {kept}: {broken}", self.name)).collect();
        assert!(sentences.is_empty(), "\n{}", sentences.join("\n"));
    }
}
