//! The notes and events of a holder that other code parses.
//!
//! Reports have no field for failsafe mode, so nodes of all releases parse these texts. They must not change.

use std::fmt;

pub(crate) const FAILSAFE_HOLDING: &str = "holding the service in failsafe mode: the lease is not being renewed, but all nodes have promised not to take it";
pub(crate) const FAILSAFE_PROMISED: &str =
    "waiting for a failsafe promise to expire before acquiring the service";
const FAILSAFE_DENIED: &str = "cannot keep the addresses in failsafe mode: ";
const LAPSED: &str = "the lease was not renewed in time; removing the addresses until it is renewed";
const LOST: &str = "lost the service: ";

/// The reason why a tenure is abandoned when the holder detects a later one.
pub(crate) const SUPERSEDED: &str = "another node has acquired it since";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Note<'a> {
    /// The holder's authority is a promise.
    Holding,
    /// The node would acquire the service, but has promised not to.
    Promised,
    /// The tenure is dormant, because promises were denied for this reason.
    Denied(&'a str),
    /// The holder removes its addresses, because it has neither a lease nor a promise.
    Lapsed,
    /// The tenure was lost without a release, for this reason.
    Lost(&'a str),
}

impl<'a> Note<'a> {
    pub(crate) fn parse(text: &'a str) -> Option<Self> {
        match text {
            FAILSAFE_HOLDING => Some(Self::Holding),
            FAILSAFE_PROMISED => Some(Self::Promised),
            LAPSED => Some(Self::Lapsed),
            _ if let Some(why) = text.strip_prefix(FAILSAFE_DENIED) => Some(Self::Denied(why)),
            _ => text.strip_prefix(LOST).map(Self::Lost),
        }
    }

    /// Returns true if the tenure was lost because another node has acquired the service.
    pub(crate) fn is_superseded(self) -> bool {
        self == Self::Lost(SUPERSEDED)
    }
}

impl fmt::Display for Note<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Holding => f.write_str(FAILSAFE_HOLDING),
            Self::Promised => f.write_str(FAILSAFE_PROMISED),
            Self::Denied(why) => write!(f, "{FAILSAFE_DENIED}{why}"),
            Self::Lapsed => f.write_str(LAPSED),
            Self::Lost(why) => write!(f, "{LOST}{why}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_round_trip_through_their_text() {
        for note in [Note::Holding, Note::Promised, Note::Denied("x"), Note::Lapsed, Note::Lost("x")] {
            assert_eq!(Note::parse(&note.to_string()), Some(note));
        }
        let released = "lost the service: another node has acquired it since";
        assert!(Note::parse(released).is_some_and(Note::is_superseded));
    }
}
