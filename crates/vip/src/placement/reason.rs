//! The stored reason for an assignment. Only this module parses its text.

/// Prefix of the leader's reason if no node can hold a service. It is stored, and nodes of every release match on it.
pub(super) const STORED_NO_ELIGIBLE_NODE: &str = "nobody can have it";

/// Displayed in place of [`STORED_NO_ELIGIBLE_NODE`].
pub(crate) const NO_ELIGIBLE_NODE: &str = "no eligible node";

/// The leader's stored reason for an assignment. `Display` prints it for operators.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reason<'a> {
    /// No node can hold the service. The text lists the obstacles after a colon.
    NoEligibleNode(&'a str),
    Other(&'a str),
}

impl<'a> Reason<'a> {
    pub(crate) fn parse(stored: &'a str) -> Self {
        stored.strip_prefix(STORED_NO_ELIGIBLE_NODE).map_or(Self::Other(stored), Self::NoEligibleNode)
    }
}

impl std::fmt::Display for Reason<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::NoEligibleNode(obstacles) => write!(f, "{NO_ELIGIBLE_NODE}{obstacles}"),
            Self::Other(reason) => f.write_str(reason),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_text_is_recognized() {
        let reason = Reason::parse("nobody can have it: n1 is drained");
        assert_eq!(reason.to_string(), "no eligible node: n1 is drained");
        assert!(matches!(Reason::parse("n1 is preferred"), Reason::Other(_)));
    }
}
