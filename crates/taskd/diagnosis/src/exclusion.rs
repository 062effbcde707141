//! Members that the others deny, or that lack required TLS.

use proto::status::MemberStatus;

use crate::finding::Finding;
use crate::input::{Excluded, StatusInput};

/// Reports each excluded member.
pub(crate) fn findings(input: &StatusInput) -> impl Iterator<Item = Finding> {
    input
        .excluded
        .iter()
        .map(|Excluded { node, problem, hint, .. }| Finding::new(format!("{node} {problem}"), hint.clone()))
}

/// Returns whether a member is excluded. The exclusion explains why it neither responds nor accepts tasks.
pub(crate) fn covers(input: &StatusInput, member: &MemberStatus) -> bool {
    input.excluded.iter().any(|excluded| excluded.address == member.address)
}

/// Returns the exclusion of the responding node.
pub(crate) fn own(input: &StatusInput) -> Option<&Excluded> {
    input.excluded.iter().find(|excluded| excluded.is_own)
}

/// Reports that the responding node cannot query the leader because it is excluded, or returns `None` if it is not.
pub(crate) fn cut_off(input: &StatusInput) -> Option<Finding> {
    let Excluded { node, problem, hint, .. } = own(input)?;
    let leader = input.leader.as_ref().filter(|leader| leader.node != *node && leader.serving)?;
    let message =
        format!("{node} {problem}; {} is recorded as the leader (epoch {})", leader.node, leader.epoch);
    Some(Finding::new(message, hint.clone()))
}
