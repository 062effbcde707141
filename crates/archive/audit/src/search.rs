//! Search in the audit log of this node, from the newest entry to the oldest.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proto::NodeId;
use proto::audit::{AuditAnswer, AuditEntry, AuditFilter, AuditGap, AuditPage, ENTRIES_MAX};
use tokio_util::sync::CancellationToken;

use crate::Audit;
use crate::files::{self, LINE_BYTES_MAX, Series, time};

/// Number of bytes that are read at a time.
const BLOCK_BYTES: usize = 64 * 1024;

/// Upper bound on the size of a page, in bytes. A node may hold the pages of many members at a time.
const PAGE_BYTES_MAX: usize = 1024 * 1024;

/// Number of consecutive entries older than the requested time after which a search stops. One is not enough, because a machine's
/// clock can be wrong for a while after boot.
const OLDER_MAX: u32 = 1_000;

/// Minimum length of a task ID prefix that matches.
const PREFIX_DIGITS_MIN: usize = 4;

/// Default number of entries on a page.
const ENTRIES: u32 = 100;

/// Upper bound on the time of a search. The whole log takes about half a second if the disk is fast.
const SEARCH_WITHIN: Duration = Duration::from_secs(2);

/// Returns the number of entries that `filter` requests.
fn limit(filter: &AuditFilter) -> usize {
    filter.limit.unwrap_or(ENTRIES).min(ENTRIES_MAX) as usize
}

impl Audit {
    /// Returns this node's entries that match `filter`, newest first. Reads on a blocking thread, which stops soon after the
    /// future is dropped.
    pub async fn search(&self, filter: AuditFilter) -> AuditPage {
        let gap = |why: String| AuditPage {
            missing: vec![AuditGap { node: self.node().clone(), why }],
            ..AuditPage::default()
        };
        // The thread holds the permit, so a hung disk blocks a bounded number of threads.
        let Ok(permit) = Arc::clone(self.searches()).acquire_owned().await else {
            return gap("is shutting down".to_owned());
        };
        let cancelled = CancellationToken::new();
        let (_guard, directory) = (cancelled.clone().drop_guard(), self.directory().to_owned());
        let searched = lifecycle::spawn_blocking(move || {
            let _permit = permit;
            let until = Instant::now() + SEARCH_WITHIN;
            search(&directory, &filter, &|| cancelled.is_cancelled() || Instant::now() >= until)
        });
        match searched.await {
            Ok(Ok((mut page, given_up))) => {
                if let Some(back_to_ms) = given_up {
                    page.missing = gap(format!(
                        "searched its audit log only back to {}",
                        text::date_in_seconds(back_to_ms)
                    ))
                    .missing;
                }
                page
            }
            Ok(Err(error)) => gap(format!("cannot read its audit log: {error}")),
            Err(error) => gap(format!("failed to search its audit log: {error}")),
        }
    }
}

/// Searches the log in `directory`. If `give_up` has stopped the search, also returns the time back to which it is complete.
fn search(
    directory: &Path,
    filter: &AuditFilter,
    give_up: &dyn Fn() -> bool,
) -> io::Result<(AuditPage, Option<u64>)> {
    let (mut pages, mut given_up) = (Pages::new(filter), None);
    for series in Series::ALL {
        let (page, back_to_ms) = search_series(directory, series, filter, give_up)?;
        given_up = given_up.max(back_to_ms);
        pages.add(page);
    }
    Ok((pages.finish(), given_up))
}

fn search_series(
    directory: &Path,
    series: Series,
    filter: &AuditFilter,
    give_up: &dyn Fn() -> bool,
) -> io::Result<(AuditPage, Option<u64>)> {
    let (limit, since_ms, parts) = (limit(filter), filter.since_ms.unwrap_or(0), parts(filter));
    let mut page = AuditPage::default();
    let (mut bytes, mut older, mut last_ms) = (0, 0, 0);
    let files = match files::list(directory, series) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        listed => listed?,
    };
    for (_, path) in files.into_iter().rev() {
        let mut blocks = match File::open(path) {
            // The writer has just deleted the file.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            opened => Blocks::new(opened?)?,
        };
        while let Some(lines) = blocks.previous()? {
            for line in lines.rsplit(|byte| *byte == b'\n') {
                // Skip lines that a crash has truncated.
                let Some((at_ms, line)) =
                    std::str::from_utf8(line).ok().and_then(|line| Some((time(line)?, line)))
                else {
                    continue;
                };
                last_ms = at_ms;
                older = if at_ms < since_ms { older + 1 } else { 0 };
                if older == OLDER_MAX {
                    return Ok((page, None));
                }
                if !parts.iter().all(|part| line.contains(part.as_str())) {
                    continue;
                }
                let Ok(entry) = serde_json::from_str::<AuditEntry>(line) else { continue };
                if !matches(filter, &entry) {
                    continue;
                }
                bytes += line.len();
                if page.entries.len() == limit || bytes > PAGE_BYTES_MAX {
                    page.more = true;
                    return Ok((page, None));
                }
                page.entries.push(entry);
            }
            if give_up() {
                return Ok((page, Some(last_ms)));
            }
        }
    }
    Ok((page, None))
}

/// Returns substrings that occur in the line of every entry that matches `filter`. Searching for them is five times as fast as
/// parsing each line.
fn parts(filter: &AuditFilter) -> Vec<String> {
    let on = filter
        .on
        .as_deref()
        .map(|on| on.get(..PREFIX_DIGITS_MIN).filter(|_| is_hexadecimal(on)).unwrap_or(on));
    let denied = filter.refused.then_some(AuditAnswer::Refused.as_str());
    let texts = [on, filter.who.as_deref(), denied].into_iter().flatten();
    let written = texts.filter_map(|text| serde_json::to_string(text).ok());
    written.filter_map(|text| Some(text.strip_prefix('"')?.strip_suffix('"')?.to_owned())).collect()
}

/// Returns true if an entry meets all conditions of `filter`.
pub fn matches(filter: &AuditFilter, entry: &AuditEntry) -> bool {
    let of = |who: &String| {
        entry.who == *who || entry.who.split_once(':').is_some_and(|(_, name)| name == who.as_str())
    };
    filter.since_ms.is_none_or(|since| entry.at_ms >= since)
        && filter.until_ms.is_none_or(|until| entry.at_ms < until)
        && (!filter.refused || entry.answer == AuditAnswer::Refused)
        && filter.who.as_ref().is_none_or(of)
        && filter.on.as_ref().is_none_or(|on| entry.on.iter().any(|object| is_same(object, on)))
}

/// Returns true if `object` is `wanted`, or if one is a task ID and the other a prefix of it.
fn is_same(object: &str, wanted: &str) -> bool {
    const ID: usize = 32;
    let (short, long) = if object.len() < wanted.len() { (object, wanted) } else { (wanted, object) };
    object == wanted
        || (long.len() == ID
            && short.len() >= PREFIX_DIGITS_MIN
            && is_hexadecimal(long)
            && long.starts_with(short))
}

fn is_hexadecimal(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Merges pages of several logs into one.
#[derive(Debug)]
pub struct Pages {
    limit: usize,
    page: AuditPage,
    /// The archive's entries, most of which are copies of the members' entries.
    archived: Vec<AuditEntry>,
    /// The latest time at which a truncated page ends. Entries before it may be missing.
    complete_from_ms: u64,
}

impl Pages {
    /// Creates an empty page for the entries that `filter` requests.
    pub fn new(filter: &AuditFilter) -> Self {
        Self { limit: limit(filter), page: AuditPage::default(), archived: Vec::new(), complete_from_ms: 0 }
    }

    /// Adds the entries of another log.
    pub fn add(&mut self, page: AuditPage) {
        if let Some(last) = page.entries.last().filter(|_| page.more) {
            self.complete_from_ms = self.complete_from_ms.max(last.at_ms);
        }
        let AuditPage { entries, more, missing } = &mut self.page;
        entries.extend(page.entries);
        entries.sort_by_key(|entry| std::cmp::Reverse(entry.at_ms));
        *more |= page.more || entries.len() > self.limit;
        entries.truncate(self.limit);
        missing.extend(page.missing);
    }

    /// Adds the archive's entries. An entry that a member has also returned appears only once, regardless of the order of the
    /// calls. Identical entries in one log are separate requests, and all of them are kept.
    pub fn add_archived(&mut self, page: AuditPage) {
        if let Some(last) = page.entries.last().filter(|_| page.more) {
            self.complete_from_ms = self.complete_from_ms.max(last.at_ms);
        }
        self.page.more |= page.more;
        self.page.missing.extend(page.missing);
        self.archived.extend(page.entries);
    }

    /// Adds a member whose entries are missing.
    pub fn miss(&mut self, node: NodeId, why: impl Into<String>) {
        self.page.missing.push(AuditGap { node, why: why.into() });
    }

    /// Returns the merged page, without the entries from before the time from which it is complete.
    pub fn finish(mut self) -> AuditPage {
        let mut entries = std::mem::take(&mut self.archived);
        for entry in &self.page.entries {
            if let Some(copy) = entries.iter().position(|archived| archived == entry) {
                entries.remove(copy);
            }
        }
        self.add(AuditPage { entries, ..AuditPage::default() });
        self.page.entries.retain(|entry| entry.at_ms >= self.complete_from_ms);
        self.page.missing.sort_by(|one, other| one.node.cmp(&other.node));
        self.page.missing.dedup_by(|one, other| one.node == other.node);
        self.page
    }
}

/// Reads a file backwards, in blocks of whole lines.
struct Blocks {
    file: File,
    /// The number of unread bytes at the start of the file.
    left: u64,
    /// End of a line whose beginning is before `left`.
    rest: Vec<u8>,
}

impl Blocks {
    fn new(file: File) -> io::Result<Self> {
        Ok(Self { left: file.metadata()?.len(), file, rest: Vec::new() })
    }

    /// Returns the lines before those of the last call. None at the beginning of the file.
    fn previous(&mut self) -> io::Result<Option<Vec<u8>>> {
        if self.left == 0 {
            return Ok(None);
        }
        let size = usize::try_from(self.left).map_or(BLOCK_BYTES, |left| left.min(BLOCK_BYTES));
        let mut block = vec![0; size];
        self.left -= size as u64;
        self.file.read_exact_at(&mut block, self.left)?;
        block.append(&mut self.rest);
        if self.left > 0 {
            let first = block.iter().position(|byte| *byte == b'\n').map_or(block.len(), |end| end + 1);
            let lines = block.split_off(first);
            if block.len() <= LINE_BYTES_MAX {
                self.rest = block;
            }
            block = lines;
        }
        Ok(Some(block))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn entry(at_ms: u64, who: &str, on: &[&str], answer: AuditAnswer) -> AuditEntry {
        AuditEntry {
            at_ms,
            node: "n1".parse().unwrap(),
            who: who.to_owned(),
            from: "unix".to_owned(),
            call: "cancel".to_owned(),
            on: on.iter().map(ToString::to_string).collect(),
            detail: None,
            answer,
            message: None,
        }
    }

    fn write(path: &Path, entries: impl IntoIterator<Item = AuditEntry>) {
        let lines = entries.into_iter().map(|entry| serde_json::to_string(&entry).unwrap() + "\n");
        fs::write(path, lines.collect::<String>()).unwrap();
    }

    fn times(directory: &Path, filter: &AuditFilter) -> (Vec<u64>, bool) {
        let (page, given_up) = search(directory, filter, &|| false).unwrap();
        assert_eq!(given_up, None);
        (page.entries.iter().map(|entry| entry.at_ms).collect(), page.more)
    }

    #[test]
    fn filters_match_objects_callers_and_times() {
        let id = "0123456789abcdef0123456789abcdef";
        let entry = entry(50, "user:ada", &[id, "backup", "n2", "say \"hi\""], AuditAnswer::Done);
        let with = |change: fn(&mut AuditFilter)| {
            let mut filter = AuditFilter::default();
            change(&mut filter);
            matches(&filter, &entry)
        };
        type Change = fn(&mut AuditFilter);
        let rows: [(Change, bool); 17] = [
            (|f| f.on = Some("say \"hi\"".to_owned()), true),
            (|_| {}, true),
            (|f| f.on = Some("0123456789abcdef0123456789abcdef".to_owned()), true),
            (|f| f.on = Some("0123".to_owned()), true),
            (|f| f.on = Some("0123456789ABCDEF".to_owned()), false),
            (|f| f.on = Some("012".to_owned()), false),
            (|f| f.on = Some("1234".to_owned()), false),
            (|f| f.on = Some("backup".to_owned()), true),
            (|f| f.on = Some("back".to_owned()), false),
            (|f| f.on = Some("n2".to_owned()), true),
            (|f| f.who = Some("ada".to_owned()), true),
            (|f| f.who = Some("user:ada".to_owned()), true),
            (|f| f.who = Some("group:ada".to_owned()), false),
            (|f| f.refused = true, false),
            (|f| f.since_ms = Some(50), true),
            (|f| f.since_ms = Some(51), false),
            (|f| f.until_ms = Some(50), false),
        ];
        for (row, (change, expected)) in rows.into_iter().enumerate() {
            assert_eq!(with(change), expected, "row {row}");
            let mut filter = AuditFilter::default();
            change(&mut filter);
            let line = serde_json::to_string(&entry).unwrap();
            let has_parts = parts(&filter).iter().all(|part| line.contains(part.as_str()));
            assert!(has_parts || !expected, "row {row}");
        }
    }

    #[test]
    fn entries_come_newest_first_from_all_files() {
        let dir = tempfile::tempdir().unwrap();
        let of = |times: std::ops::Range<u64>| {
            times.map(|at_ms| entry(at_ms, "user:ada", &["a task with a name"], AuditAnswer::Done))
        };
        // Several blocks, and a line that a crash has truncated.
        write(&dir.path().join("orders-00000009.jsonl"), of(0..2_000));
        write(&dir.path().join("orders-00000010.jsonl"), of(2_001..2_100));
        write(&dir.path().join("submissions-00000001.jsonl"), of(2_000..2_001));
        let cut = dir.path().join("orders-00000010.jsonl");
        let text = fs::read_to_string(&cut).unwrap();
        fs::write(&cut, format!("{{\"at_ms\":5,\"no\n{text}{{\"at_ms\":7")).unwrap();

        let all = AuditFilter { limit: Some(u32::MAX), ..AuditFilter::default() };
        assert_eq!(times(dir.path(), &all), ((1_100..2_100).rev().collect(), true));
        let older = AuditFilter { until_ms: Some(1_100), ..all.clone() };
        assert_eq!(times(dir.path(), &older), ((100..1_100).rev().collect(), true));
        let oldest = AuditFilter { until_ms: Some(100), ..all };
        assert_eq!(times(dir.path(), &oldest), ((0..100).rev().collect(), false));
        assert_eq!(times(&dir.path().join("none"), &AuditFilter::default()), (Vec::new(), false));
    }

    #[test]
    fn a_clock_that_was_wrong_for_a_while_hides_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let times_written = [5_000, 5_001, 1, 2, 3, 5_002];
        let entries = times_written.map(|at_ms| entry(at_ms, "user:ada", &[], AuditAnswer::Done));
        write(&dir.path().join("orders-00000001.jsonl"), entries);
        let filter = AuditFilter { since_ms: Some(5_000), ..AuditFilter::default() };
        assert_eq!(times(dir.path(), &filter), (vec![5_002, 5_001, 5_000], false));
    }

    #[test]
    fn a_search_that_is_given_up_says_how_far_it_came() {
        let dir = tempfile::tempdir().unwrap();
        let entries = (0..2_000).map(|at_ms| entry(at_ms, "user:ada", &[], AuditAnswer::Done));
        write(&dir.path().join("orders-00000001.jsonl"), entries);
        let filter = AuditFilter { who: Some("bob".to_owned()), ..AuditFilter::default() };
        let (page, given_up) = search(dir.path(), &filter, &|| true).unwrap();
        assert_eq!(page, AuditPage::default());
        let back_to_ms = given_up.unwrap();
        assert!((1_000..1_999).contains(&back_to_ms), "one block was read: {back_to_ms}");
    }

    #[test]
    fn merged_pages_have_no_holes() {
        let page = |times: &[u64], more| AuditPage {
            entries: times.iter().map(|at_ms| entry(*at_ms, "user:ada", &[], AuditAnswer::Done)).collect(),
            more,
            missing: Vec::new(),
        };
        let merged = |limit, parts: [AuditPage; 2]| {
            let mut pages = Pages::new(&AuditFilter { limit: Some(limit), ..AuditFilter::default() });
            parts.into_iter().for_each(|part| pages.add(part));
            let page = pages.finish();
            (page.entries.iter().map(|entry| entry.at_ms).collect::<Vec<_>>(), page.more)
        };
        assert_eq!(merged(9, [page(&[6, 4], false), page(&[5, 3], false)]), (vec![6, 5, 4, 3], false));
        assert_eq!(merged(3, [page(&[6, 4], false), page(&[5, 3], false)]), (vec![6, 5, 4], true));
        // The second log's page is truncated, and that log may have entries between 3 and 5.
        assert_eq!(merged(9, [page(&[6, 3], false), page(&[7, 5], true)]), (vec![7, 6, 5], true));

        let with_archive = |limit, members, archived| {
            let mut pages = Pages::new(&AuditFilter { limit: Some(limit), ..AuditFilter::default() });
            pages.add_archived(archived);
            pages.add(members);
            let page = pages.finish();
            (page.entries.iter().map(|entry| entry.at_ms).collect::<Vec<_>>(), page.more)
        };
        let (members, archived) = (page(&[7, 6, 6, 5], false), page(&[6, 5, 5, 4], false));
        assert_eq!(with_archive(6, members.clone(), archived.clone()), (vec![7, 6, 6, 5, 5, 4], false));
        assert_eq!(with_archive(5, members.clone(), archived), (vec![7, 6, 6, 5, 5], true));
        assert_eq!(with_archive(9, members, page(&[6], true)), (vec![7, 6, 6], true));
    }
}
