//! The layout of human-readable messages: failures come first, and space goes to names, then details, then output.

use ordered::OrderByKey as _;
use proto::runner::TAIL_BYTES_MAX;

use super::plain::{one_line, printable};
use super::{Entry, Message};

/// The first line of output whose beginning is missing.
const CUT: &str = "[earlier output omitted]";
/// The last line of a message that lacks the details or the output of an event.
const OMITTED: &str = "[some details or output omitted]";
/// The maximum length of the event in a title, in bytes.
const TITLE_BYTES_MAX: usize = 130;
/// The maximum length of the event and its cause in a title, in bytes. Some services reject more than 250.
const TITLE_WITH_CAUSE_BYTES_MAX: usize = 220;
/// The smallest part of an output that is worth showing, in bytes.
const OUTPUT_BYTES_MIN: usize = 160;

/// The markup of a message. Events are given with their labels.
pub(super) struct Style {
    /// Names an event and its subject.
    pub(super) name: fn(&str, &Entry) -> String,
    /// Returns the text that follows the name.
    pub(super) details: fn(&Entry) -> String,
    /// Returns the text that follows the details.
    pub(super) output: fn(&str) -> String,
}

impl Entry {
    fn urgency(&self) -> u8 {
        match self.event {
            "failed" | "failing" => 0,
            "node_lost" | "degraded" => 1,
            "late" | "backlog" | "overlong" => 2,
            "approval" | "missed" | "vip_moved" => 3,
            _ => 4,
        }
    }
}

impl Message<'_> {
    /// Returns the entries with their labels, the most urgent first.
    pub(super) fn by_urgency(&self) -> Vec<(String, &Entry)> {
        let labeled = self.entries.iter().enumerate().map(|(index, entry)| {
            // Reordering must not suggest that a later failure was resolved.
            let relapses = |(other, later): (usize, &Entry)| {
                later.subject == entry.subject
                    && later.urgency() <= 2
                    && (&later.at, other) > (&entry.at, index)
            };
            let is_outdated = entry.urgency() == 4 && self.entries.iter().enumerate().any(relapses);
            (entry.label() + if is_outdated { " earlier" } else { "" }, entry)
        });
        let mut entries: Vec<_> = labeled.collect();
        entries.order_by_key(|(_, entry)| entry.urgency());
        entries
    }

    /// Returns one line that names the most urgent event, with the cause of a failure, and counts the others.
    pub(crate) fn title(&self) -> String {
        let Some((label, first)) = self.by_urgency().into_iter().next() else { return String::new() };
        let mut title = text::excerpt(&format!("{label}: {}", one_line(&first.subject)), TITLE_BYTES_MAX);
        if first.urgency() <= 1 && !first.reason.is_empty() {
            title =
                text::shorten(&format!("{title}: {}", one_line(&first.reason)), TITLE_WITH_CAUSE_BYTES_MAX);
        }
        match self.events() - first.count {
            0 => title,
            more => format!("{title} (and {})", text::counted(more, "more event")),
        }
    }

    /// Names every event, and adds details and then output as far as they fit into `bytes_max`.
    pub(super) fn layout(&self, style: &Style, bytes_max: usize) -> String {
        let entries = self.by_urgency();
        let mut blocks: Vec<_> = entries.iter().map(|(label, entry)| (style.name)(label, entry)).collect();
        let mut room =
            bytes_max.saturating_sub(OMITTED.len() + blocks.iter().map(|it| it.len() + 1).sum::<usize>());
        let (mut is_complete, mut outputs) = (true, Vec::new());
        for (block, (_, entry)) in blocks.iter_mut().zip(&entries) {
            let details = (style.details)(entry);
            if details.len() > room {
                is_complete = false;
                continue;
            }
            room -= details.len();
            block.push_str(&details);
            let output = entry.output.as_deref().map(printable).filter(|output| !output.trim().is_empty());
            outputs.extend(output.map(|output| (block, output)));
        }
        let count = outputs.len();
        for (index, (block, output)) in outputs.into_iter().enumerate() {
            let share = (room / (count - index)).max(2 * OUTPUT_BYTES_MIN).min(room);
            match fit(output.trim_end(), style, share) {
                Some(text) => {
                    room -= text.len();
                    block.push_str(&text);
                }
                None => is_complete = false,
            }
        }
        blocks.extend((!is_complete).then(|| OMITTED.to_owned()));
        blocks.join("\n")
    }
}

/// Returns as much of the end of an output as fits into `bytes_max` with its markup.
fn fit(mut output: &str, style: &Style, bytes_max: usize) -> Option<String> {
    let mut text = (style.output)(output);
    while text.len() > bytes_max {
        if output.len() < OUTPUT_BYTES_MIN {
            return None;
        }
        output = &output[output.ceil_char_boundary(output.len() / 8)..];
        text = (style.output)(&format!("{CUT}\n{output}"));
    }
    Some(text)
}

/// Marks output that has reached the limit of what runners report. They cut at a character, up to three bytes earlier.
pub(super) fn mark_tail(output: &str) -> String {
    if output.len() + 3 >= TAIL_BYTES_MAX { format!("{CUT}\n{output}") } else { output.to_owned() }
}
