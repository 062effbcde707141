//! One release: its directory in `tests/released/`, its binary, and its compatibility guarantees.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use lzma_rust2::LzmaReader;

use crate::support::node::{TASKD, taskd};

#[derive(Debug)]
pub(crate) struct Release {
    /// The directory's name: the format version that was released.
    name: String,
    dir: PathBuf,
}

impl Release {
    /// Returns every release that has a directory, oldest first.
    pub(crate) fn all() -> Vec<Self> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/released");
        let entries = fs::read_dir(&root).unwrap().map(|entry| entry.unwrap().path());
        let mut dirs: Vec<_> = entries.filter(|path| path.is_dir()).collect();
        dirs.sort();
        assert!(!dirs.is_empty(), "{} has no release", root.display());
        let name = |dir: &Path| dir.file_name().unwrap().to_str().unwrap().to_owned();
        dirs.into_iter().map(|dir| Self { name: name(&dir), dir }).collect()
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The highest feature level that the release supports.
    pub(crate) fn level(&self) -> u32 {
        self.name.parse().unwrap()
    }

    pub(crate) fn has_archive(&self) -> bool {
        self.level() >= proto::level::THIRD
    }

    /// Returns true if `program`, which is the release's binary or the current one, is at least release 0.4.0.
    pub(crate) fn is_fourth_or_later(&self, program: &Path) -> bool {
        program == Path::new(TASKD) || self.level() >= proto::level::FOURTH
    }

    /// The release's version, such as `0.2.0`.
    pub(crate) fn version(&self) -> String {
        format!("0.{}.0", self.name)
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

    /// Returns the released binary for x86-64 Linux. It is unpacked once, into cargo's temporary directory for tests.
    pub(crate) fn program(&self) -> PathBuf {
        let packed = self.path("taskd.lzma");
        let bytes = fs::metadata(&packed).unwrap().len();
        let program = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("taskd-{}-{bytes}", self.name));
        if program.exists() {
            return program;
        }
        // Tests run as concurrent processes: one unpacks the binary, and the others wait.
        let lock = File::create(program.with_extension("lock")).unwrap();
        lock.lock().unwrap();
        if !program.exists() {
            let part = program.with_extension("part");
            let from = BufReader::new(File::open(&packed).unwrap());
            let mut from = LzmaReader::new_mem_limit(from, u32::MAX, None).unwrap();
            let mut to =
                OpenOptions::new().write(true).create(true).truncate(true).mode(0o755).open(&part).unwrap();
            io::copy(&mut from, &mut to).unwrap();
            drop(to);
            fs::rename(&part, &program).unwrap();
        }
        program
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
