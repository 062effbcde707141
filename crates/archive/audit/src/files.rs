//! The files of the audit log. The files of a series are numbered from oldest to newest, and can be read while they are written.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

/// Extension of the files: one JSON object on each line.
const EXTENSION: &str = "jsonl";

/// Upper bound on the length of a line, in bytes. Longer lines are ignored.
pub(crate) const LINE_BYTES_MAX: usize = 1024 * 1024;

/// Error of a change to the audit log's files.
#[derive(Debug, thiserror::Error)]
#[error("failed to {action} {}: {source}", path.display())]
pub(crate) struct FileError {
    action: &'static str,
    path: PathBuf,
    source: io::Error,
}

/// A sequence of rotated files, whose names start with the name of the series. Each series has its own disk quota, so that
/// frequent submissions do not evict the entries of operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(const_into_str)]
pub(crate) enum Series {
    /// Operators' requests, and all denied requests.
    #[strum(to_string = "orders-")]
    Orders,
    /// Submissions of tasks.
    #[strum(to_string = "submissions-")]
    Submissions,
}

impl Series {
    pub(crate) const ALL: [Self; 2] = [Self::Orders, Self::Submissions];
}

/// Writes lines to the newest file of a series, and deletes the oldest file when there are too many.
#[derive(Debug)]
pub(crate) struct Files {
    series: Series,
    directory: PathBuf,
    files_max: usize,
    file_bytes_max: u64,
    newest: Option<Newest>,
}

/// The file that is being written.
#[derive(Debug)]
struct Newest {
    number: u64,
    path: PathBuf,
    file: File,
    bytes: u64,
}

impl Files {
    /// Creates a writer for a series in `directory`. No file is created before the first line.
    pub(crate) fn new(series: Series, directory: PathBuf, files_max: usize, file_bytes_max: u64) -> Self {
        Self { series, directory, files_max: files_max.max(1), file_bytes_max, newest: None }
    }

    /// Appends a line, which has to end with a newline character. After an error, none of it is in the file, and the next call
    /// opens the file again.
    pub(crate) fn append(&mut self, line: &[u8]) -> Result<(), FileError> {
        let mut newest = match self.newest.take() {
            // The file may have been deleted externally.
            Some(newest) if newest.file.metadata().is_ok_and(|file| file.nlink() > 0) => newest,
            _ => self.open()?,
        };
        let bytes = line.len() as u64;
        if newest.bytes > 0 && newest.bytes + bytes > self.file_bytes_max {
            newest = self.create(newest.number + 1)?;
        }
        if let Err(source) = newest.file.write_all(line) {
            // A part of the line may have been written. If it cannot be removed, `open` terminates it with a newline.
            let _ = newest.file.set_len(newest.bytes);
            return Err(FileError { action: "write to", path: newest.path, source });
        }
        newest.bytes += bytes;
        self.newest = Some(newest);
        Ok(())
    }

    /// Opens the newest file to continue it, or creates the first one.
    fn open(&self) -> Result<Newest, FileError> {
        let failed = |action, path: &Path| {
            let path = path.to_owned();
            move |source| FileError { action, path, source }
        };
        let directory = &self.directory;
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)
            .map_err(failed("create", directory))?;
        let listed = list(directory, self.series).map_err(failed("list", directory))?;
        let Some((number, path)) = listed.into_iter().next_back() else { return self.create(1) };
        let mut file =
            OpenOptions::new().read(true).append(true).open(&path).map_err(failed("open", &path))?;
        let mut bytes = file.metadata().map_err(failed("read", &path))?.len();
        let mut last = [b'\n'];
        if bytes > 0 {
            file.read_exact_at(&mut last, bytes - 1).map_err(failed("read", &path))?;
        }
        // A crash has truncated the last line.
        if last != *b"\n" {
            file.write_all(b"\n").map_err(failed("write to", &path))?;
            bytes += 1;
        }
        Ok(Newest { number, path, file, bytes })
    }

    /// Creates the file `number`, after deleting files until there is room for it.
    fn create(&self, number: u64) -> Result<Newest, FileError> {
        let directory = &self.directory;
        let listed = list(directory, self.series).map_err(|source| FileError {
            action: "list",
            path: directory.clone(),
            source,
        })?;
        let surplus = (listed.len() + 1).saturating_sub(self.files_max);
        for (_, path) in listed.into_iter().take(surplus) {
            fs::remove_file(&path).map_err(|source| FileError { action: "delete", path, source })?;
        }
        let path = directory.join(format!("{}{number:08}.{EXTENSION}", self.series.into_str()));
        match OpenOptions::new().read(true).append(true).create_new(true).mode(0o600).open(&path) {
            Ok(file) => Ok(Newest { number, path, file, bytes: 0 }),
            Err(source) => Err(FileError { action: "create", path, source }),
        }
    }
}

/// Returns the number and path of each file of a series in `directory`, the oldest first.
pub(crate) fn list(directory: &Path, series: Series) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let stem = path.file_stem().filter(|_| path.extension().is_some_and(|found| found == EXTENSION));
        let number = stem.and_then(|stem| stem.to_str()?.strip_prefix(series.into_str())?.parse().ok());
        if let Some(number) = number {
            files.push((number, path));
        }
    }
    files.sort_unstable();
    Ok(files)
}

/// Returns the time of an entry, which is its first field.
pub(crate) fn time(line: &str) -> Option<u64> {
    line.strip_prefix("{\"at_ms\":")?.split(',').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn texts(directory: &Path) -> Vec<(u64, String)> {
        let files = list(directory, Series::Orders).unwrap().into_iter();
        files.map(|(number, path)| (number, fs::read_to_string(path).unwrap())).collect()
    }

    #[test]
    fn a_full_file_is_followed_by_another_and_the_oldest_goes() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join("audit");
        let mut files = Files::new(Series::Orders, directory.clone(), 3, 8);
        for line in ["one\n", "two\n", "a long line\n", "3\n", "4\n", "5\n", "6\n", "7\n", "8\n"] {
            files.append(line.as_bytes()).unwrap();
        }
        let expected = [(2, "a long line\n"), (3, "3\n4\n5\n6\n"), (4, "7\n8\n")];
        assert_eq!(texts(&directory), expected.map(|(number, text)| (number, text.to_owned())));
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&directory), 0o700);
        assert_eq!(mode(&list(&directory, Series::Orders).unwrap()[0].1), 0o600);
    }

    #[test]
    fn a_cut_line_is_ended_and_a_deleted_file_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("orders-00000007.jsonl"), "whole\ncu").unwrap();
        fs::write(dir.path().join("submissions-00000008.jsonl"), "another series").unwrap();
        let mut files = Files::new(Series::Orders, dir.path().to_owned(), 3, 100);
        files.append(b"next\n").unwrap();
        assert_eq!(texts(dir.path()), [(7, "whole\ncu\nnext\n".to_owned())]);
        fs::remove_file(dir.path().join("orders-00000007.jsonl")).unwrap();
        files.append(b"after\n").unwrap();
        assert_eq!(texts(dir.path()), [(1, "after\n".to_owned())]);
    }
}
