//! The entries that contain the messages of a workflow.

use proto::TaskId;

use super::Database;
use crate::record::Owner;

/// The name prefix of unread messages. `SEQUENCE/KEY`, a line break and the topic follow, so that one entry has all of them.
const UNREAD: &str = "message/";

/// The name prefix of the keys of read messages. `SEQUENCE/KEY` follows.
const READ: &str = "read/";

/// The name prefix of the workflows that unread messages can start. `SEQUENCE/KEY` follows.
const START: &str = "start/";

/// The parts of the name of a message's entry.
#[derive(Clone, Copy, Debug)]
pub struct Envelope<'a> {
    /// The position among the workflow's events.
    pub sequence: u64,
    /// The key by which a repetition is recognized.
    pub key: &'a str,
    /// The topic. It is empty for a read message.
    pub topic: &'a str,
}

impl<'a> Envelope<'a> {
    fn parse(suffix: &'a str) -> Option<Self> {
        let (sequence, rest) = suffix.split_once('/')?;
        let (key, topic) = rest.split_once('\n').unwrap_or((rest, ""));
        Some(Self { sequence: sequence.parse().ok()?, key, topic })
    }

    /// Returns the name of the entry with the content of the unread message.
    pub fn unread_name(&self) -> String {
        format!("{UNREAD}{:020}/{}\n{}", self.sequence, self.key, self.topic)
    }

    /// Returns the name of the entry with the workflow that the unread message can start.
    pub fn start_name(&self) -> String {
        format!("{START}{:020}/{}", self.sequence, self.key)
    }

    /// Returns the name of the entry that remains once the message has been read.
    pub fn read_name(&self) -> String {
        format!("{READ}{:020}/{}", self.sequence, self.key)
    }
}

impl Database {
    /// The name of the entry that marks a workflow as a [recipient](Self::is_recipient). It is true if a message
    /// has started the workflow.
    pub const RECIPIENT_ENTRY: &str = "recipient";

    /// Returns true if a workflow has accepted a message for its unique key.
    pub fn is_recipient(&self, id: TaskId) -> bool {
        self.has_entry(Owner::Task(id), Self::RECIPIENT_ENTRY)
    }

    /// Returns the unread messages of a workflow, oldest first.
    pub fn unread_messages(&self, id: TaskId) -> impl Iterator<Item = Envelope<'_>> {
        self.entry_suffixes(Owner::Task(id), UNREAD).filter_map(Envelope::parse)
    }

    /// Returns the read messages whose keys a workflow retains, oldest first.
    pub fn read_messages(&self, id: TaskId) -> impl Iterator<Item = Envelope<'_>> {
        self.entry_suffixes(Owner::Task(id), READ).filter_map(Envelope::parse)
    }
}
