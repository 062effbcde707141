//! `taskd audit`: requests pages until there are enough entries.

use client::Client;
use proto::audit::{AuditAnswer, AuditEntry, AuditGap};

use super::args::AuditArgs;
use super::failure::Failure;
use super::output::{self, Output, Tone, clean, date, json, table};
use crate::exit::Exit;

const HEADER: [&str; 5] = ["TIME", "CALLER", "NODE", "RESULT", "REQUEST"];

/// The number of hexadecimal digits in a task ID.
const ID_DIGITS: usize = 32;

pub(super) async fn run(client: &Client, output: Output, args: &AuditArgs) -> Result<Exit, Failure> {
    let mut entries: Vec<AuditEntry> = Vec::new();
    let mut until_ms = None;
    let (more, missing) = loop {
        let page = client.audit(args.filter(entries.len(), until_ms)).await?;
        let known = entries.len();
        // Pages overlap by one millisecond, because several entries can have the same timestamp.
        let new: Vec<_> = page.entries.into_iter().filter(|entry| !entries.contains(entry)).collect();
        entries.extend(new);
        until_ms = entries.last().map(|last| last.at_ms + 1);
        if !page.more || entries.len() == known || entries.len() >= args.limit as usize {
            break (page.more, page.missing);
        }
    };
    let structured =
        || serde_json::json!({ "entries": json(&entries), "more": more, "missing": json(&missing) });
    output.either(structured, || table(&HEADER, &entries.iter().map(row).collect::<Vec<_>>()))?;
    if !output.is_json() {
        if let Some(last) = entries.last().filter(|_| more) {
            let (count, until) = (entries.len(), date(last.at_ms));
            output::eprint_line(&format!(
                "showing {count} entries; increase --limit, or use --until {until} for the next page"
            ));
        }
        for AuditGap { node, why } in &missing {
            output::eprint_line(&format!("entries may be missing: node {node} {}", clean(why)));
        }
    }
    Ok(Exit::Ok)
}

fn row(entry: &AuditEntry) -> (Tone, Vec<String>) {
    let tone = match entry.answer {
        AuditAnswer::Done => Tone::Plain,
        AuditAnswer::Refused | AuditAnswer::Failed => Tone::Bad,
        AuditAnswer::Unknown => Tone::Busy,
    };
    let cells = vec![
        date(entry.at_ms),
        entry.who.clone(),
        entry.node.to_string(),
        entry.answer.to_string(),
        what(entry),
    ];
    (tone, cells)
}

/// Describes a request: its name, objects, details and error message.
fn what(entry: &AuditEntry) -> String {
    const OBJECTS_MAX: usize = 3;
    const CHARS_MAX: usize = 160;
    let mut what = entry.call.replace('_', " ");
    for object in entry.on.iter().take(OBJECTS_MAX) {
        let is_id = object.len() == ID_DIGITS && object.bytes().all(|byte| byte.is_ascii_hexdigit());
        what.push(' ');
        what.push_str(if is_id { &object[..output::SHORT_DIGITS] } else { object });
    }
    if entry.on.len() > OBJECTS_MAX {
        what.push_str(" …");
    }
    if let Some(detail) = &entry.detail {
        what.push_str(&format!(" ({detail})"));
    }
    if let Some(message) = &entry.message {
        what.push_str(&format!(": {message}"));
    }
    output::shorten(&what, CHARS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_tells_what_was_done_with_which_objects() {
        let mut entry: AuditEntry = serde_json::from_value(serde_json::json!({
            "at_ms": 5, "node": "n2", "who": "user:ada", "from": "unix", "call": "retry_with_dependents",
            "on": ["0123456789abcdef0123456789abcdef", "backup"], "answer": "done", "added_later": 1,
        }))
        .expect("an entry of a later release");
        assert_eq!(what(&entry), "retry with dependents 0123456789ab backup");
        entry.on.extend(["n1".to_owned(), "n2".to_owned()]);
        (entry.call, entry.detail) = ("submit".to_owned(), Some("50 tasks".to_owned()));
        entry.message = Some("the queue is full".to_owned());
        assert_eq!(what(&entry), "submit 0123456789ab backup n1 … (50 tasks): the queue is full");
    }
}
