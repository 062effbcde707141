//! Output formatting: tables for users, JSON for scripts, and colors only on a terminal.

use std::io::{self, IsTerminal, Write};

use anstream::adapter::strip_str;
use comfy_table::{ContentArrangement, Table, presets};
use proto::task::{TaskState, TaskView};
use serde_json::Value;
pub(super) use text::shorten_chars as shorten;
pub(super) use view::json;

use super::args::Format;
use crate::exit::Exit;
use crate::failure::Failure;

const RED: &str = "\x1b[31m";
const GREEN: &str = "\x1b[32m";
const YELLOW: &str = "\x1b[33m";
const BOLD: &str = "\x1b[1m";
const PLAIN: &str = "\x1b[0m";

/// The semantic style of a line, which determines its color on a terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tone {
    Plain,
    Good,
    Busy,
    Bad,
    Title,
}

impl Tone {
    pub(super) fn of(state: TaskState) -> Self {
        match state {
            TaskState::Scheduled | TaskState::Blocked | TaskState::Queued | TaskState::Cancelled => {
                Self::Plain
            }
            TaskState::Running | TaskState::Retrying | TaskState::Cancelling => Self::Busy,
            TaskState::Succeeded => Self::Good,
            TaskState::Failed | TaskState::TimedOut | TaskState::Lost | TaskState::Dead => Self::Bad,
        }
    }

    pub(super) fn paint(self, text: &str) -> String {
        let colour = match self {
            Self::Plain => return text.to_owned(),
            Self::Good => GREEN,
            Self::Busy => YELLOW,
            Self::Bad => RED,
            Self::Title => BOLD,
        };
        format!("{colour}{text}{PLAIN}")
    }
}

/// Output format that the user has selected: text or JSON.
#[derive(Clone, Copy, Debug)]
pub(super) struct Output {
    format: Format,
}

impl From<Format> for Output {
    fn from(format: Format) -> Self {
        Self { format }
    }
}

impl Output {
    pub(super) fn is_json(self) -> bool {
        self.format == Format::Json
    }

    /// Prints the result of a command that has succeeded; see [`either`](Self::either).
    pub(super) fn finish(
        self,
        json: impl FnOnce() -> Value,
        text: impl FnOnce() -> String,
    ) -> Result<Exit, Failure> {
        self.either(json, text)?;
        Ok(Exit::Ok)
    }

    /// Prints `json` in JSON format, otherwise `text`.
    ///
    /// # Errors
    /// stdout cannot be written.
    pub(super) fn either(
        self,
        json: impl FnOnce() -> Value,
        text: impl FnOnce() -> String,
    ) -> io::Result<()> {
        if self.is_json() { line(&pretty(&json())) } else { line(&text()) }
    }
}

/// Prints one or more lines to stdout. Colors are removed unless stdout is a terminal and `NO_COLOR` is not set.
///
/// # Errors
/// stdout cannot be written.
pub(super) fn line(text: &str) -> io::Result<()> {
    let mut out = anstream::stdout().lock();
    writeln!(out, "{text}")?;
    out.flush()
}

/// Writes bytes to stdout unchanged.
///
/// # Errors
/// stdout cannot be written.
pub(super) fn raw(bytes: &[u8]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(bytes)?;
    out.flush()
}

/// Prints a hint or an error to stderr. Write errors are ignored.
pub(super) fn eprint_line(text: &str) {
    let _ = writeln!(anstream::stderr().lock(), "{text}");
}

/// Returns true if stderr is a terminal, in which case progress and hints are worth printing.
pub(super) fn progress_is_seen() -> bool {
    io::stderr().is_terminal()
}

/// Prints a warning and, on a terminal, prompts for confirmation. Returns true without a terminal.
///
/// # Errors
/// stdin cannot be read.
pub(super) fn confirm(odd: &str, question: &str) -> io::Result<bool> {
    eprint_line(&format!("taskd: {odd}"));
    if !(io::stdin().is_terminal() && progress_is_seen()) {
        return Ok(true);
    }
    prompt(question)
}

/// Prompts with a yes/no question, and returns true if the user confirms.
///
/// # Errors
/// stdin cannot be read.
pub(super) fn prompt(question: &str) -> io::Result<bool> {
    let _ = write!(anstream::stderr().lock(), "{question} [y/N] ");
    let mut reply = String::new();
    io::stdin().read_line(&mut reply)?;
    Ok(matches!(reply.trim().to_lowercase().as_str(), "y" | "yes"))
}

/// Formats a table with a header. Each row has a tone, which determines its color.
pub(super) fn table(header: &[&str], rows: &[(Tone, Vec<String>)]) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(header.iter().copied());
    for (_, row) in rows {
        table.add_row(row.iter().map(|cell| clean(cell)));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    let tones = std::iter::once(Tone::Title).chain(rows.iter().map(|(tone, _)| *tone));
    let lines: Vec<_> = table.lines().zip(tones).map(|(line, tone)| tone.paint(line.trim_end())).collect();
    lines.join("\n")
}

/// Sanitizes untrusted text for printing: one line, without control characters.
pub(super) fn clean(text: &str) -> String {
    strip_str(text).to_string().chars().map(|c| if is_unprintable(c) { ' ' } else { c }).collect()
}

/// Returns true for control characters, and for those that reorder the surrounding text.
pub(super) fn is_unprintable(character: char) -> bool {
    character.is_control() || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Formats a list of names and values in two columns.
pub(super) fn fields(rows: &[(&str, String)]) -> String {
    let width = rows.iter().map(|(name, _)| name.chars().count()).max().unwrap_or(0);
    let lines: Vec<_> =
        rows.iter().map(|(name, value)| format!("{name:<width$}  {}", clean(value))).collect();
    lines.join("\n")
}

/// Formats JSON. Also escapes the C1 control characters, which JSON permits but terminals interpret.
pub(super) fn pretty(value: &Value) -> String {
    let mut text = String::new();
    for character in serde_json::to_string_pretty(value).unwrap_or_default().chars() {
        match character {
            '\u{80}'..='\u{9f}' => text.push_str(&format!("\\u{:04x}", u32::from(character))),
            _ => text.push(character),
        }
    }
    text
}

/// The number of digits in an abbreviated task ID, which every command accepts. Among a million tasks, the probability of a
/// collision is about 1 in 600.
pub(super) const SHORT_DIGITS: usize = 12;

/// Returns the first [`SHORT_DIGITS`] digits of a task ID.
pub(super) fn short(id: proto::TaskId) -> String {
    id.to_string().chars().take(SHORT_DIGITS).collect()
}

/// Returns a task's title for tables: its name, its job, or its command.
pub(super) fn title(task: &TaskView) -> String {
    const CHARS_MAX: usize = 40;
    if let Some(name) = &task.spec.name {
        return shorten(name, CHARS_MAX);
    }
    if let Some(job) = &task.spec.rules().job {
        return shorten(job.as_str(), CHARS_MAX);
    }
    match serde_json::from_slice::<proto::task::ExecPayload>(&task.spec.payload) {
        Ok(payload) if task.spec.kind == "exec" => shorten(&payload.argv.join(" "), CHARS_MAX),
        _ => task.spec.kind.clone(),
    }
}

/// Formats a duration for people: "532 ms", "1.5 s", "5 h 52 min".
pub(super) fn span(ms: u64) -> String {
    if ms < 1_000 { format!("{ms} ms") } else { text::span(std::time::Duration::from_millis(ms)) }
}

/// Like [`span`], for a cell of a table. Unless stdout is a terminal, the result is one word, because scripts select columns by
/// position.
pub(super) fn span_cell(ms: u64) -> String {
    if !cfg!(test) && io::stdout().is_terminal() { span(ms) } else { span_word(ms) }
}

/// Like [`ago`], for a cell of a table.
pub(super) fn ago_cell(ms: u64) -> String {
    span_cell(now_ms().saturating_sub(ms))
}

fn span_word(ms: u64) -> String {
    let seconds = ms / 1_000;
    match seconds {
        0 => format!("{ms}ms"),
        1..60 => format!("{seconds}.{}s", ms % 1_000 / 100),
        60..3_600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        3_600..86_400 => format!("{}h{:02}m", seconds / 3_600, seconds % 3_600 / 60),
        _ => format!("{}d{:02}h", seconds / 86_400, seconds % 86_400 / 3_600),
    }
}

/// Formats the time from `started_ms` to `finished_ms`, or to the present if that is not set, for a cell of a table. Returns "-" if
/// nothing has started.
pub(super) fn elapsed(started_ms: Option<u64>, finished_ms: Option<u64>) -> String {
    elapsed_ms(started_ms, finished_ms).map_or_else(|| "-".to_owned(), span_cell)
}

/// Formats the duration of a run, or of a task's latest attempt.
pub(super) fn duration(task: &TaskView) -> String {
    duration_ms(task).map_or_else(|| "-".to_owned(), span)
}

/// Like [`duration`], for a cell of a table.
pub(super) fn duration_cell(task: &TaskView) -> String {
    duration_ms(task).map_or_else(|| "-".to_owned(), span_cell)
}

fn duration_ms(task: &TaskView) -> Option<u64> {
    match task.attempts.last() {
        Some(attempt) => elapsed_ms(Some(attempt.assigned_ms), attempt.ended_ms.or(task.finished_ms)),
        None => elapsed_ms(task.run_started_ms, task.finished_ms),
    }
}

/// Returns the time from `started_ms` to `finished_ms`, or to the present if that is not set.
pub(super) fn elapsed_ms(started_ms: Option<u64>, finished_ms: Option<u64>) -> Option<u64> {
    started_ms.map(|started| finished_ms.unwrap_or_else(now_ms).saturating_sub(started))
}

/// Formats the time since `ms`, in milliseconds since 1970.
pub(super) fn ago(ms: u64) -> String {
    span(now_ms().saturating_sub(ms))
}

/// Returns the wall clock in milliseconds since 1970, for display.
pub(super) fn now_ms() -> u64 {
    use clock::Clock as _;
    clock::BootClock.wall().0
}

/// Formats `ms` since 1970 as a date and time in UTC.
pub(super) fn date(ms: u64) -> String {
    humantime::format_rfc3339_millis(std::time::UNIX_EPOCH + std::time::Duration::from_millis(ms)).to_string()
}

/// Formats a number of tasks: "1 task", "2,000 tasks".
pub(super) fn tasks(number: u64) -> String {
    text::counted(number, "task")
}

/// Formats a number of bytes with a unit.
pub(super) fn bytes(bytes: u64) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let mut value = bytes as f64 / 1024.0;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    format!("{value:.1} {}", UNITS[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_for_people() {
        let spans = [0, 999, 1_550, 61_000, 3_600_000, 90_000_000].map(span_word);
        assert_eq!(spans, ["0ms", "999ms", "1.5s", "1m01s", "1h00m", "1d01h"]);
        assert_eq!([999, 1_500, 21_120_000].map(span), ["999 ms", "1.5 s", "5 h 52 min"]);
        assert_eq!([0, 1_023, 1_536, 8 << 20].map(bytes), ["0 B", "1023 B", "1.5 KiB", "8.0 MiB"]);
    }

    #[test]
    fn json_contains_no_control_characters() {
        assert_eq!(pretty(&"\x1b[H\u{9b}Hä".into()), r#""\u001b[H\u009bHä""#);
    }

    #[test]
    fn a_table_obeys_nobody() {
        let rows = [(Tone::Plain, vec!["a".to_owned(), "\x1b[2Jevil\nname".to_owned()])];
        assert_eq!(strip_str(&table(&["ID", "NAME"], &rows)).to_string(), "ID  NAME\na   evil name");
    }
}
