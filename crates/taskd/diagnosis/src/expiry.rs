//! The certificates that nodes, ZooKeeper servers and clients present, and warnings about their expiry.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::ensemble::EnsembleStatus;
use proto::notify::{CertificateExpiry, EXPIRY_WARNING_MS};
use proto::status::{ClusterStatus, MemberStatus};

use crate::encryption::responding;
use crate::finding::Finding;
use crate::input::StatusInput;
use crate::message::RENEW_SERVER;
use crate::phrases::span;

/// Returns all certificates that a status lists.
pub fn certificates(status: &ClusterStatus) -> Vec<CertificateExpiry> {
    let servers = of_servers(status.coordination.ensemble.as_deref());
    of_nodes(&status.members).chain(servers).chain(client_facing_certificates(&status.members)).collect()
}

fn of_nodes(members: &[MemberStatus]) -> impl Iterator<Item = CertificateExpiry> {
    responding(members).filter_map(|(MemberStatus { node, .. }, encryption)| {
        Some(CertificateExpiry {
            subject: format!("certificate of {node}"),
            expires_ms: encryption.step.as_ref().and(encryption.expires_ms)?,
            hint: format!(
                "run `taskd cert node {node}` on the machine that has the CA, replace the certificate file on \
                 {node}, and reload taskd; if the CA expires too, begin with `taskd cert ca --renew`"
            ),
        })
    })
}

fn of_servers(ensemble: Option<&EnsembleStatus>) -> impl Iterator<Item = CertificateExpiry> {
    ensemble.into_iter().flat_map(|it| &it.servers).filter_map(|server| {
        Some(CertificateExpiry {
            subject: format!("certificate of ZooKeeper server {}", server.address),
            expires_ms: server.certificate_expires_ms?,
            hint: RENEW_SERVER.to_owned(),
        })
    })
}

/// Returns the certificates of HTTPS listeners and of clients, on which the cluster itself does not depend.
pub fn client_facing_certificates(members: &[MemberStatus]) -> Vec<CertificateExpiry> {
    let mut found = Vec::new();
    let mut clients = BTreeMap::new();
    for (MemberStatus { node, .. }, encryption) in responding(members) {
        found.extend(encryption.http_expires_ms.map(|expires_ms| CertificateExpiry {
            subject: format!("HTTPS certificate of {node}"),
            expires_ms,
            hint: format!("replace the file in http.cert on {node}"),
        }));
        for (name, expires_ms) in &encryption.expiring_clients {
            let earliest = clients.entry(name).or_insert(expires_ms);
            *earliest = expires_ms.min(earliest);
        }
    }
    found.extend(clients.into_iter().map(|(name, expires_ms)| CertificateExpiry {
        subject: format!("certificate of client {name}"),
        expires_ms: *expires_ms,
        hint: "issue a new one with `taskd cert client`, and restart the client with it".to_owned(),
    }));
    found
}

/// Describes a certificate that expires soon or has expired. Returns `None` for any other.
pub fn expiry_warning(certificate: &CertificateExpiry, now_ms: u64) -> Option<String> {
    let subject = &certificate.subject;
    match certificate.expires_ms.checked_sub(now_ms) {
        None => Some(format!("the {subject} has expired")),
        Some(ms @ ..EXPIRY_WARNING_MS) => {
            Some(format!("the {subject} expires in {}", span(Duration::from_millis(ms))))
        }
        Some(_) => None,
    }
}

fn warning(certificate: CertificateExpiry, now_ms: u64) -> Option<Finding> {
    Some(Finding::new(expiry_warning(&certificate, now_ms)?, certificate.hint))
}

/// Reports the expiring certificates of nodes and of ZooKeeper servers.
pub(crate) fn findings(input: &StatusInput) -> impl Iterator<Item = Finding> {
    let nodes = of_nodes(&input.members).filter_map(|certificate| {
        let has_expired = certificate.expires_ms < input.wall_ms;
        let mut finding = warning(certificate, input.wall_ms)?;
        finding.message.extend(has_expired.then_some(" and is rejected by other nodes"));
        Some(finding)
    });
    nodes.chain(of_servers(input.service.ensemble.as_deref()).filter_map(|it| warning(it, input.wall_ms)))
}

/// Reports the other expiring certificates, which do not degrade the cluster.
pub(crate) fn notes(input: &StatusInput) -> impl Iterator<Item = Finding> {
    client_facing_certificates(&input.members).into_iter().filter_map(|it| warning(it, input.wall_ms))
}
