//! Hints for the operator, each with an optional command. The text and the command are built together, so that they always match.

use proto::NodeId;
use proto::status::RemedyCommand;

/// The text of a hint, and its command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Suggestion {
    pub(crate) message: String,
    pub(crate) command: Option<RemedyCommand>,
}

impl<W: Into<String>> From<W> for Suggestion {
    fn from(message: W) -> Self {
        Self { message: message.into(), command: None }
    }
}

impl Suggestion {
    /// Creates a hint whose command works on any machine that can reach the cluster. `message` embeds the command in the text.
    pub(crate) fn typed(line: impl Into<String>, message: impl FnOnce(&str) -> String) -> Self {
        Self::command(None, line.into(), message)
    }

    /// Creates a hint whose command must be run on the machine of `node`.
    pub(crate) fn typed_on(
        node: &NodeId,
        line: impl Into<String>,
        message: impl FnOnce(&str) -> String,
    ) -> Self {
        Self::command(Some(node.clone()), line.into(), message)
    }

    /// Creates the hint to start taskd on `node`. `message` embeds it in the text, and `unit` is the daemon's systemd unit.
    pub(crate) fn start(node: &NodeId, unit: Option<&str>, message: impl FnOnce(&str) -> String) -> Self {
        let start = format!("start taskd on {node}");
        match unit {
            Some(unit) => Self::typed_on(node, format!("systemctl start {unit}"), |line| {
                message(&format!("{start} ({line})"))
            }),
            None => message(&start).into(),
        }
    }

    fn command(on: Option<NodeId>, line: String, message: impl FnOnce(&str) -> String) -> Self {
        let is_safe = is_plain(&line);
        // A shell treats the brackets of an IPv6 address as a pattern.
        let quote = |arg: &str| if arg.contains('[') { format!("'{arg}'") } else { arg.to_owned() };
        let line = line.split(' ').map(quote).collect::<Vec<_>>().join(" ");
        Self { message: message(&line), command: is_safe.then_some(RemedyCommand { on, line }) }
    }
}

/// Returns true if the text has no shell syntax other than brackets. Users paste commands into a shell, and these contain data
/// from other nodes, such as addresses.
pub fn is_plain(text: &str) -> bool {
    text.chars().all(|letter| letter.is_ascii_alphanumeric() || " -_.,:@/[]".contains(letter))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_can_be_pasted_into_a_shell() {
        let command =
            |line: &str| Suggestion::command(None, line.to_owned(), str::to_owned).command.map(|it| it.line);
        assert_eq!(command("taskd --addr [fd00::1]:7 doctor").unwrap(), "taskd --addr '[fd00::1]:7' doctor");
        assert_eq!(command("taskd --addr 10.0.0.1:7 doctor").unwrap(), "taskd --addr 10.0.0.1:7 doctor");
        assert_eq!(command("taskd --addr $(id) doctor"), None);
    }
}
