//! Hints for the operator, each with an optional command. The text and the command are built together, so that they always match.

use proto::NodeId;
use proto::status::RemedyCommand;

/// The text of a hint, and its command.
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
    /// Creates a hint whose command works on any machine that can reach the cluster. `words` embeds the command in the text.
    pub(crate) fn typed(line: impl Into<String>, words: impl FnOnce(&str) -> String) -> Self {
        Self::command(None, line.into(), words)
    }

    /// Creates a hint whose command must be run on the machine of `node`.
    pub(crate) fn typed_on(
        node: &NodeId,
        line: impl Into<String>,
        words: impl FnOnce(&str) -> String,
    ) -> Self {
        Self::command(Some(node.clone()), line.into(), words)
    }

    /// Creates the hint to start taskd on `node`. `words` embeds it in the text, and `unit` is the daemon's systemd unit.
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

/// Returns true if the text needs no shell quoting. Users paste commands into a shell, and these contain data from other nodes,
/// such as addresses.
pub fn is_plain(text: &str) -> bool {
    text.chars().all(|letter| letter.is_ascii_alphanumeric() || " -_.,:@/[]".contains(letter))
}
