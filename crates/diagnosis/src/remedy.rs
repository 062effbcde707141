//! Remedies: what a person should do, in words, and the command to type if there is one. Both are made together, so that they never
//! differ.

use proto::NodeId;
use proto::status::RemedyCommand;

/// A remedy in words, and its command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Remedy {
    pub(crate) words: String,
    pub(crate) command: Option<RemedyCommand>,
}

impl<W: Into<String>> From<W> for Remedy {
    fn from(words: W) -> Self {
        Self { words: words.into(), command: None }
    }
}

impl Remedy {
    /// Returns a remedy whose command works wherever `taskd` reaches the cluster. `words` puts the command into a sentence.
    pub(crate) fn typed(line: impl Into<String>, words: impl FnOnce(&str) -> String) -> Self {
        Self::command(None, line.into(), words)
    }

    /// Returns a remedy whose command has to be typed on the machine of `node`.
    pub(crate) fn typed_on(
        node: &NodeId,
        line: impl Into<String>,
        words: impl FnOnce(&str) -> String,
    ) -> Self {
        Self::command(Some(node.clone()), line.into(), words)
    }

    /// Returns the advice to start taskd on `node` again. `words` puts that into a sentence. `unit` is the daemon's unit.
    pub(crate) fn start(node: &NodeId, unit: Option<&str>, words: impl FnOnce(&str) -> String) -> Self {
        let start = format!("start taskd on {node}");
        match unit {
            Some(unit) => Self::typed_on(node, format!("systemctl start {unit}"), |line| {
                words(&format!("{start} ({line})"))
            }),
            None => words(&start).into(),
        }
    }

    fn command(on: Option<NodeId>, line: String, words: impl FnOnce(&str) -> String) -> Self {
        let words = words(&line);
        Self { words, command: is_plain(&line).then_some(RemedyCommand { on, line }) }
    }
}

/// True if a shell takes the text as it is. Commands are pasted there, and contain what other nodes have said, such as addresses.
pub fn is_plain(text: &str) -> bool {
    text.chars().all(|letter| letter.is_ascii_alphanumeric() || " -_.,:@/[]".contains(letter))
}
