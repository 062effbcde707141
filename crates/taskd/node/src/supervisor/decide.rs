//! Decides the dispatcher's next transition from the role that the quorum publishes. Pure.

use proto::Epoch;
use quorum::Standing;

/// State of the dispatcher, as far as it matters for its next start or stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SlotNow {
    Idle,
    /// There is no dispatcher because this node has resigned from this term. The resignation is not complete yet.
    Spent(Epoch),
    /// A dispatcher for this term is starting or running.
    Active(Epoch),
    Stopping,
}

/// Next step for the dispatcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Nothing,
    Boot(Epoch),
    Stop,
    /// Confirm that all of this node's work as the leader of this term has stopped.
    ReportEnded(Epoch),
}

/// Decides whether to start or stop the dispatcher, from this node's role in the leader election.
///
/// **Invariant** The end of a term is confirmed only while no dispatcher is running or stopping. The confirmation lets another
/// node take over early, which is safe only after all work of this term has stopped.
pub(crate) fn next(role: Standing, slot: SlotNow, node_stops: bool) -> Next {
    match (role, slot) {
        (Standing::Elected(term) | Standing::Suspended(term), SlotNow::Spent(epoch))
            if term == epoch && !node_stops =>
        {
            Next::Nothing
        }
        (_, SlotNow::Spent(_)) => next(role, SlotNow::Idle, node_stops),
        (_, SlotNow::Stopping) => Next::Nothing,
        (Standing::Elected(epoch), SlotNow::Idle) if !node_stops => Next::Boot(epoch),
        (Standing::Elected(term) | Standing::Suspended(term), SlotNow::Active(epoch))
            if term == epoch && !node_stops =>
        {
            Next::Nothing
        }
        (_, SlotNow::Active(_)) => Next::Stop,
        (Standing::Resigning(epoch), SlotNow::Idle) => Next::ReportEnded(epoch),
        (Standing::Elected(epoch) | Standing::Suspended(epoch), SlotNow::Idle) if node_stops => {
            Next::ReportEnded(epoch)
        }
        (Standing::Follower | Standing::Elected(_) | Standing::Suspended(_), SlotNow::Idle) => Next::Nothing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table() {
        use Next::*;
        use SlotNow::*;
        use Standing::*;
        let (old, new) = (Epoch(3), Epoch(4));
        let rows = [
            // The columns are the role, the slot, whether the node is stopping, and the expected step.
            (Follower, Idle, false, Nothing),
            (Follower, Active(old), false, Stop),
            (Elected(new), Idle, false, Boot(new)),
            (Elected(new), Active(new), false, Nothing),
            (Elected(new), Active(old), false, Stop),
            (Elected(new), Stopping, false, Nothing),
            (Suspended(new), Active(new), false, Nothing),
            (Suspended(new), Idle, false, Nothing),
            (Suspended(new), Active(old), false, Stop),
            (Resigning(new), Active(new), false, Stop),
            (Resigning(new), Stopping, false, Nothing),
            (Resigning(new), Idle, false, ReportEnded(new)),
            (Elected(new), Idle, true, ReportEnded(new)),
            (Elected(new), Active(new), true, Stop),
            (Suspended(new), Idle, true, ReportEnded(new)),
            (Follower, Idle, true, Nothing),
            (Elected(new), Spent(new), false, Nothing),
            (Suspended(new), Spent(new), false, Nothing),
            (Resigning(new), Spent(new), false, ReportEnded(new)),
            (Elected(new), Spent(old), false, Boot(new)),
            (Elected(new), Spent(new), true, ReportEnded(new)),
            (Follower, Spent(old), false, Nothing),
        ];
        for (role, slot, stops, expected) in rows {
            assert_eq!(next(role, slot, stops), expected, "{role:?}, {slot:?}, node stops: {stops}");
        }
    }
}
