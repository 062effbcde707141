//! Encoding and decoding of the documents.

use std::collections::BTreeMap;

use coord::{Node, SessionId};
use proto::placement::NODE_LABEL;
use proto::vip::{Backend, ConfigText, Drained, NodeReport, ServiceName};
use proto::{Incarnation, NodeId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Assignment, Garbage, Holder, Term};

/// Upper bound on a document, in bytes. The configuration has a limit of its own.
pub const DOCUMENT_BYTES_MAX: usize = 256 * 1024;

/// Result of reading a document: `None` if it does not exist, or an error if it cannot be decoded.
pub type Document<T> = Result<Option<Found<T>>, Garbage>;

/// Document that was read, with its version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found<T> {
    /// Decoded content of the document.
    pub value: T,
    /// Version of the document. A write can demand this version, so that it fails if the document was changed since.
    pub version: i32,
    /// Number of the transaction that wrote the document. A later document has a higher number, even after a deletion.
    pub mark: i64,
    /// Session that owns the document if it is ephemeral, or `None` if it is persistent.
    pub owner: Option<SessionId>,
}

pub(super) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    // Fails only for maps whose keys are not strings, which no document has.
    serde_json::to_vec(value).unwrap_or_default()
}

fn found<T>(path: &str, node: &Node, value: Result<T, String>) -> Document<T> {
    let Node { stat, .. } = node;
    match value {
        Ok(value) => {
            let (version, mark, owner) = (stat.version, stat.mzxid, stat.ephemeral_owner);
            Ok(Some(Found { value, version, mark, owner }))
        }
        Err(reason) => Err(Garbage { path: path.to_owned(), reason }),
    }
}

fn json<T: DeserializeOwned>(node: &Node) -> Result<T, String> {
    serde_json::from_slice(&node.data).map_err(|error| error.to_string())
}

/// Decodes an ephemeral document, which disappears with its session. Rejects a document that belongs to no session, such as one
/// from a backup, because it would never disappear.
fn ephemeral<T: DeserializeOwned>(node: &Node) -> Result<T, String> {
    if node.stat.ephemeral_owner.is_none() {
        return Err("the znode is not ephemeral and will never expire; delete it".into());
    }
    json(node)
}

pub(super) fn assignment(path: &str, service: &ServiceName, node: Option<&Node>) -> Document<Assignment> {
    let Some(node) = node else { return Ok(None) };
    let value = json::<Assignment>(node).and_then(|assignment| {
        let other = format!("the record belongs to service {}", assignment.service);
        (assignment.service == *service).then_some(assignment).ok_or(other)
    });
    found(path, node, value)
}

pub(super) fn holder(path: &str, node: Option<&Node>) -> Document<Holder> {
    node.map_or(Ok(None), |node| found(path, node, ephemeral(node)))
}

/// Decodes a service's `term`. Contents that cannot be decoded count as [`Term::Unknown`], because some node may have the
/// addresses.
pub(super) fn term(node: Option<&Node>) -> Option<Found<Term>> {
    let node = node?;
    let (version, mark, owner) = (node.stat.version, node.stat.mzxid, node.stat.ephemeral_owner);
    Some(Found { value: json(node).unwrap_or(Term::Unknown), version, mark, owner })
}

pub(super) fn report(path: &str, of: &NodeId, node: Option<&Node>) -> Document<NodeReport> {
    let Some(node) = node else { return Ok(None) };
    let value = ephemeral::<NodeReport>(node).and_then(|report| {
        let other = format!("the record belongs to node {}", report.node);
        (report.node == *of).then_some(report).ok_or(other)
    });
    // Nodes of release 0.1.0 do not include their own name.
    let value = value.map(|mut report| {
        report.labels.insert(NODE_LABEL.to_owned(), of.to_string());
        report
    });
    found(path, node, value)
}

/// Returns a substitute for a report that cannot be decoded. It shows the node as present, but unable to hold any service.
pub(super) fn stand_in(of: &NodeId, node: &Node, garbage: &Garbage) -> Found<NodeReport> {
    let (version, mark, owner) = (node.stat.version, node.stat.mzxid, node.stat.ephemeral_owner);
    let value = NodeReport {
        node: of.clone(),
        incarnation: Incarnation::from_u128(0),
        // A dry run never takes precedence over another node.
        backend: Backend::DryRun,
        why_dry: None,
        unreadable: Some(garbage.to_string()),
        stopping: false,
        labels: BTreeMap::new(),
        services: BTreeMap::new(),
    };
    Found { value, version, mark, owner }
}

/// Decodes the list of nodes that operators have drained. An empty document means that there never was one.
pub(super) fn drained(path: &str, node: Option<&Node>) -> Document<BTreeMap<NodeId, Drained>> {
    let Some(node) = node else { return Ok(None) };
    let value = if node.data.is_empty() { Ok(BTreeMap::new()) } else { json(node) };
    found(path, node, value)
}

/// Decodes the cluster's configuration. An empty document means that none was applied yet, which counts as revision 0.
pub(super) fn config(path: &str, node: Option<&Node>) -> Document<ConfigText> {
    let Some(node) = node else { return Ok(None) };
    found(path, node, Ok(config_store::decode(path, &node.data)?.config))
}

#[cfg(test)]
mod tests {
    use coord::Stat;
    use proptest::prelude::*;

    use super::*;

    fn node(data: &[u8], owner: Option<i64>) -> Node {
        let stat = Stat { version: 3, ephemeral_owner: owner.map(SessionId), ..Stat::default() };
        Node { data: data.to_vec(), stat }
    }

    #[test]
    fn what_is_no_document_names_its_path() {
        let web = "web".parse().expect("a service's name");
        let n1 = "n1".parse().expect("a node's name");
        let elsewhere = br#"{"service":"db","order":[],"revision":1,"epoch":1,"why":""}"#;
        let free = br#"{"state":"free","node":null,"release":null}"#;
        let rows: [(&str, Option<Garbage>); 7] = [
            ("EOF", assignment("/p", &web, Some(&node(b"", None))).err()),
            ("belongs to service db", assignment("/p", &web, Some(&node(elsewhere, None))).err()),
            ("not ephemeral", holder("/p", Some(&node(b"{}", None))).err()),
            ("missing field", holder("/p", Some(&node(b"{}", Some(1)))).err()),
            ("expected", report("/p", &n1, Some(&node(b"\xff", Some(1)))).err()),
            ("header line is not terminated", config("/p", Some(&node(b"{}", None))).err()),
            ("invalid header line", config("/p", Some(&node(b"{}\ntext", None))).err()),
        ];
        for (what, garbage) in rows {
            let garbage = garbage.unwrap_or_else(|| panic!("{what}: it was read"));
            assert_eq!(garbage.path, "/p");
            assert!(garbage.to_string().contains(what), "{garbage} does not say {what}");
        }
        let free = term(Some(&node(free, None))).expect("it is there");
        assert_eq!((free.version, free.value.wait().as_millis()), (3, 0));
        let for_ever = format!(
            r#"{{"state":"held","node":"n1","take":"{}","grace_ms":{}}}"#,
            uuid::Uuid::nil(),
            u64::MAX
        );
        for edited in [b"".as_slice(), b"{}", br#"{"state":"lost"}"#, b"\xff", for_ever.as_bytes()] {
            let edited = term(Some(&node(edited, None))).expect("it is there");
            assert_eq!(
                (edited.version, edited.value.wait()),
                (3, crate::store::GRACE_MAX),
                "{:?}",
                edited.value
            );
        }
        assert_eq!(drained("/p", Some(&node(b"", None))).expect("none").expect("there").value.len(), 0);
    }

    proptest! {
        #[test]
        fn no_bytes_make_it_panic(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let web = "web".parse().expect("a service's name");
            let n1 = "n1".parse().expect("a node's name");
            let node = node(&bytes, Some(1));
            let _ = (assignment("/p", &web, Some(&node)), holder("/p", Some(&node)), term(Some(&node)));
            let _ = (report("/p", &n1, Some(&node)), drained("/p", Some(&node)), config("/p", Some(&node)));
        }
    }
}
