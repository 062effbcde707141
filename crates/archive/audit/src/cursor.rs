//! Reads the audit log forward from a cursor, so that the archive can copy every entry once.
//!
//! A cursor names the last entry that was read from each series, by its file, offset and time. If that entry no longer exists,
//! because its file was rotated away, deleted or truncated by a power failure, reading resumes with the entries that are newer.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};
use std::path::Path;
use std::sync::Arc;

use proto::audit::AuditEntry;

use crate::Audit;
use crate::files::{self, LINE_BYTES_MAX, Series, time};

/// The location and time of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Position {
    file: u64,
    offset: u64,
    at_ms: u64,
}

/// The last entry that was read from each of [`Series::ALL`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Cursor([Option<Position>; Series::ALL.len()]);

impl Cursor {
    /// Parses a cursor. A damaged position counts as the beginning, which repeats entries but loses none.
    fn parse(text: &str) -> Self {
        let mut parts = text.trim().split(',');
        Self(std::array::from_fn(|_| {
            let mut numbers = parts.next()?.split(':').map(|number| number.parse().ok());
            Some(Position { file: numbers.next()??, offset: numbers.next()??, at_ms: numbers.next()?? })
        }))
    }

    fn text(self) -> String {
        let text = |Position { file, offset, at_ms }| format!("{file}:{offset}:{at_ms}");
        self.0.map(|position| position.map(text).unwrap_or_default()).join(",")
    }
}

impl Audit {
    /// Returns the entries after `cursor`, oldest first, and the cursor that follows them. An empty cursor is the beginning of the
    /// log. Stops after the entry that reaches `bytes_max`. If there are no entries, the cursor is returned unchanged.
    ///
    /// # Errors
    /// A file cannot be read.
    pub async fn read_after(&self, cursor: &str, bytes_max: usize) -> io::Result<(Vec<AuditEntry>, String)> {
        let (entries, next) = self.read(Cursor::parse(cursor), None, bytes_max).await?;
        let next = if entries.is_empty() { cursor.to_owned() } else { next.text() };
        Ok((entries, next))
    }

    /// Returns the entries that [`read_after`](Self::read_after) has returned for `cursor` together with `end`, even if the log has
    /// grown since. Entries that have been rotated away are missing.
    ///
    /// # Errors
    /// A file cannot be read.
    pub async fn read_between(&self, cursor: &str, end: &str) -> io::Result<Vec<AuditEntry>> {
        Ok(self.read(Cursor::parse(cursor), Some(Cursor::parse(end)), usize::MAX).await?.0)
    }

    async fn read(
        &self,
        after: Cursor,
        end: Option<Cursor>,
        bytes_max: usize,
    ) -> io::Result<(Vec<AuditEntry>, Cursor)> {
        // The thread holds the permit, so a hung disk blocks a bounded number of threads.
        let permit = Arc::clone(self.searches()).acquire_owned().await.map_err(io::Error::other)?;
        let directory = self.directory().to_owned();
        let reading = lifecycle::spawn_blocking(move || {
            let _permit = permit;
            read(&directory, after, end, bytes_max)
        });
        reading.await.map_err(io::Error::other)?
    }
}

fn read(
    directory: &Path,
    mut cursor: Cursor,
    end: Option<Cursor>,
    bytes_max: usize,
) -> io::Result<(Vec<AuditEntry>, Cursor)> {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    for (index, series) in Series::ALL.into_iter().enumerate() {
        let (last, end) = (&mut cursor.0[index], end.map(|end| end.0[index]));
        if end == Some(*last) || (bytes >= bytes_max && !entries.is_empty()) {
            continue;
        }
        visit_after(directory, series, *last, &mut |position, line| {
            let place = |position: Position| (position.file, position.offset);
            if end.is_some_and(|end| end.is_none_or(|end| place(position) > place(end))) {
                return false;
            }
            // Skip a line that a crash has truncated.
            if let Ok(entry) = serde_json::from_str::<AuditEntry>(line) {
                entries.push(entry);
                bytes += line.len();
                *last = Some(position);
            }
            bytes < bytes_max || entries.is_empty()
        })?;
    }
    entries.sort_by_key(|entry| entry.at_ms);
    Ok((entries, cursor))
}

/// Calls `visit` with each complete line of a series that follows `last`, until it returns false.
fn visit_after(
    directory: &Path,
    series: Series,
    last: Option<Position>,
    visit: &mut dyn FnMut(Position, &str) -> bool,
) -> io::Result<()> {
    let listed = match files::list(directory, series) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        listed => listed?,
    };
    let mut resumed = None;
    if let Some(last) = last
        && let Some((number, path)) = listed.iter().find(|(number, _)| *number == last.file)
    {
        let mut is_intact = false;
        visit_file(path, *number, last.offset, &mut |position, _| {
            is_intact = position == last;
            false
        })?;
        resumed = is_intact.then_some(last);
    }
    for (number, path) in listed {
        let is_new = |position: Position| match (resumed, last) {
            (Some(last), _) => position != last,
            (None, Some(last)) => position.file > last.file || position.at_ms > last.at_ms,
            (None, None) => true,
        };
        let from = match resumed {
            Some(last) if number < last.file => continue,
            Some(last) if number == last.file => last.offset,
            _ => 0,
        };
        if !visit_file(&path, number, from, &mut |position, line| !is_new(position) || visit(position, line))?
        {
            break;
        }
    }
    Ok(())
}

/// Calls `visit` with each complete line of a file from `offset` on. Returns false as soon as `visit` does.
fn visit_file(
    path: &Path,
    number: u64,
    mut offset: u64,
    visit: &mut dyn FnMut(Position, &str) -> bool,
) -> io::Result<bool> {
    let mut file = match File::open(path) {
        // The writer has just deleted the file.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
        opened => opened?,
    };
    let Some(length) = file.metadata()?.len().checked_sub(offset) else { return Ok(true) };
    file.seek(SeekFrom::Start(offset))?;
    let (mut reader, mut line) = (BufReader::new(file.take(length)), Vec::new());
    loop {
        line.clear();
        let count = reader.by_ref().take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut line)?;
        if count == 0 {
            return Ok(true);
        }
        let text = line.strip_suffix(b"\n").and_then(|text| std::str::from_utf8(text).ok());
        if let Some((at_ms, text)) = text.and_then(|text| Some((time(text)?, text)))
            && !visit(Position { file: number, offset, at_ms }, text)
        {
            return Ok(false);
        }
        offset += count as u64;
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::files::Files;

    fn line(at_ms: u64) -> String {
        format!(r#"{{"at_ms":{at_ms},"node":"n1","who":"a","from":"unix","call":"c","answer":"done"}}"#)
            + "\n"
    }

    /// Reads from `cursor` and advances it. Returns the times of the entries.
    fn next(directory: &Path, cursor: &mut String, bytes_max: usize) -> Vec<u64> {
        let (entries, next) = read(directory, Cursor::parse(cursor), None, bytes_max).unwrap();
        *cursor = next.text();
        entries.iter().map(|entry| entry.at_ms).collect()
    }

    #[test]
    fn every_entry_is_read_once_across_rotations() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join("audit");
        let mut cursor = String::new();
        assert!(next(&directory, &mut cursor, 1).is_empty());
        let two_lines = 2 * line(10).len() as u64;
        let [mut orders, mut submissions] =
            Series::ALL.map(|series| Files::new(series, directory.clone(), 2, two_lines));
        let append = |files: &mut Files, times: &[u64]| {
            times.iter().for_each(|at_ms| files.append(line(*at_ms).as_bytes()).unwrap());
        };
        append(&mut orders, &[10, 10, 13]);
        append(&mut submissions, &[11]);
        assert_eq!(next(&directory, &mut cursor, 0), [10]);
        let before = Cursor::parse(&cursor);
        assert_eq!(next(&directory, &mut cursor, 9_999), [10, 11, 13]);

        // The clock jumps backward.
        append(&mut orders, &[12]);
        append(&mut submissions, &[14]);
        let (repeated, _) = read(&directory, before, Some(Cursor::parse(&cursor)), usize::MAX).unwrap();
        assert_eq!(repeated.iter().map(|entry| entry.at_ms).collect::<Vec<_>>(), [10, 11, 13]);
        assert_eq!(next(&directory, &mut cursor, 9_999), [12, 14]);

        // The cursor's file is rotated away.
        append(&mut orders, &[12, 21, 22]);
        assert_eq!(next(&directory, &mut cursor, 9_999), [12, 21, 22]);
        assert!(next(&directory, &mut cursor, 9_999).is_empty());
    }

    #[test]
    fn damaged_files_neither_repeat_nor_hide_entries() {
        let dir = tempfile::tempdir().unwrap();
        let mut cursor = "damaged".to_owned();
        let cut = "{\"at_ms\":35,\"no\n";
        let rows = [
            (7, line(10) + &line(20)[..30], vec![10], "a line is being written"),
            (7, line(10) + &line(20), vec![20], "the line is complete"),
            (7, line(10) + &line(20) + cut + &line(40), vec![40], "a crash has cut a line"),
            (7, line(10), vec![], "a power failure has truncated the file"),
            (7, [10, 50, 60, 70, 80].map(line).concat(), vec![50, 60, 70, 80], "the file has grown again"),
            (1, line(90), vec![90], "all files were deleted"),
        ];
        for (number, text, expected, case) in rows {
            let _ = fs::remove_file(dir.path().join("orders-00000007.jsonl"));
            fs::write(dir.path().join(format!("orders-{number:08}.jsonl")), text).unwrap();
            assert_eq!(next(dir.path(), &mut cursor, 9_999), expected, "{case}");
        }
    }
}
