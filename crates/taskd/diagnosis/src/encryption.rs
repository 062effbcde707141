//! Encryption between the members: missing certificates, and the next step of a TLS rollout.

use std::collections::BTreeMap;

use proto::NodeId;
use proto::level::names;
use proto::status::{EncryptionStatus, MemberStatus};

use crate::finding::Finding;
use crate::input::StatusInput;
use crate::members::UNREACHABLE;

/// Values of `tls.peers` as members report them, in the order in which an operator sets them.
const STEPS: [&str; 3] = ["accept", "dial", "require"];

pub(crate) fn responding(
    members: &[MemberStatus],
) -> impl Iterator<Item = (&MemberStatus, &EncryptionStatus)> {
    let responders = members.iter().filter(|member| member.phase != UNREACHABLE);
    responders.filter_map(|member| Some((member, member.encryption.as_ref()?)))
}

/// Reports members whose connections are not encrypted although those of others are.
pub(crate) fn findings(input: &StatusInput) -> Vec<Finding> {
    let mut found = Vec::new();
    let (with, without): (Vec<_>, Vec<_>) =
        responding(&input.members).partition(|(_, encryption)| encryption.step.is_some());
    if !with.is_empty() && !without.is_empty() {
        let nodes = names(without.iter().map(|(member, _)| &member.node));
        let has = if without.len() == 1 { "has" } else { "have" };
        found.push(Finding::new(
            format!("{nodes} {has} no certificate, so some connections between nodes are not encrypted"),
            format!(
                "on {nodes}: install a node certificate (taskd cert node), set tls.cert, and reload taskd"
            ),
        ));
    }
    for (member, encryption) in &with {
        let node = &member.node;
        for (address, why) in &encryption.unencrypted {
            let Some(other) = input.members.iter().find(|other| other.address == *address) else { continue };
            if without.iter().any(|(known, _)| known.node == other.node) {
                continue;
            }
            found.push(Finding::new(
                format!("the connection from {node} to {} is not encrypted: {why}", other.node),
                format!(
                    "issue a certificate for {} from the same CA (taskd cert node) and reload taskd \
                     on that node",
                    other.node
                ),
            ));
        }
    }
    found
}

/// Describes the next step of a TLS rollout. Returns `None` if the rollout is complete, or if a member lacks a usable
/// certificate.
pub(crate) fn next_step(input: &StatusInput) -> Option<String> {
    let mut at: BTreeMap<usize, Vec<&NodeId>> = BTreeMap::new();
    let is_member = |address: &String| input.members.iter().any(|member| member.address == *address);
    for (member, encryption) in responding(&input.members) {
        let step = STEPS.into_iter().position(|step| encryption.step.as_deref() == Some(step))?;
        if encryption.unencrypted.keys().any(is_member) {
            return None;
        }
        at.entry(step).or_default().push(&member.node);
    }
    let (least, behind) = at.first_key_value()?;
    let next = *STEPS.get(least + 1)?;
    let (description, also) = match next {
        "require" => ("every connection can be encrypted", " and remove node.insecure"),
        _ => ("every node accepts encrypted connections", ""),
    };
    Some(format!(
        "{description}; next, set tls.peers = \"{next}\"{also} on {}, then reload taskd",
        names(behind.iter().copied())
    ))
}
