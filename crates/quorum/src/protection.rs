//! Protects the cluster's data in ZooKeeper once all members have the same credentials, and reports the nodes that prevent this.
//!
//! Each member's record identifies its credentials. While any member has none, all members create their znodes with an open ACL
//! ([`coord::Protection`]). Once the last member has credentials, the leader restricts the ACL of `<root>/cluster`, which makes
//! the others restrict their new znodes, and then the ACLs of all existing znodes. A node without credentials can no longer join
//! after that. To avoid locking out a node that was merely overlooked, the leader also waits for absent nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coord::{Access, AccessError, CallError, Changed, Layout, Link, Op, ReadBack, Rejection, Undo, Write};
use coord::{WriteError, change_access, open_node};
use ordered::OrderByKey as _;
use proto::NodeId;
use proto::finding::Advice;
use proto::level::{Feature, names};
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};

use crate::calls::{CONTENDED_MAX, list_members};
use crate::known::KnownNodes;
use crate::record::{decode_or_default, encode};
use crate::view::Member;

/// The value that a member publishes in place of its credentials' fingerprint if it deliberately leaves its data unprotected.
const KEPT_OPEN: &str = "open";

/// Field of the cluster's record that is present while an operator has removed the protection.
const OPENED: &str = "opened";

/// Pause before the leader tries again to protect the data.
const RETRY: Duration = Duration::from_secs(10);

/// Returns the fingerprint of the credentials for a member's record: 16 bits of their hash, enough to distinguish two passwords
/// but too few to recover one. Returns `None` without credentials.
pub(crate) fn fingerprint(options: &coord::Options) -> Option<String> {
    let (scheme, credentials) = options.auth.as_ref()?;
    if options.protection.is_kept_open() {
        return Some(KEPT_OPEN.to_owned());
    }
    let hash = Sha256::new().chain_update(scheme).chain_update(":").chain_update(credentials).finalize();
    Some(format!("{:02x}{:02x}", hash[0], hash[1]))
}

/// Returns whether the cluster's record `data` shows that an operator has removed the protection.
pub(crate) fn is_opened(data: &[u8]) -> bool {
    serde_json::from_slice::<Map<String, Value>>(data).is_ok_and(|record| record.contains_key(OPENED))
}

/// The nodes that are relevant to the protection of the cluster's data.
#[derive(Debug)]
pub(crate) struct Nodes<'a> {
    pub(crate) members: Vec<&'a Member>,
    /// Nodes that have left the cluster and may return.
    pub(crate) away: Vec<NodeId>,
}

/// Names the nodes that could not read the cluster's data if it were protected, with a hint.
///
/// Returns `None` if all could, and also if no member has credentials, because protection is then not wanted.
pub(crate) fn obstacle(nodes: &Nodes<'_>) -> Option<Advice> {
    let (mut without, mut older, mut kept_open) = (Vec::new(), Vec::new(), Vec::new());
    let mut groups: BTreeMap<&str, Vec<&NodeId>> = BTreeMap::new();
    for member in &nodes.members {
        match member.credentials.as_deref() {
            Some(KEPT_OPEN) => kept_open.push(&member.node),
            Some(theirs) => groups.entry(theirs).or_default().push(&member.node),
            None if !Feature::ZooKeeperCredentials.is_available_at(member.level) => older.push(&member.node),
            None => without.push(&member.node),
        }
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.order_by_key(|group| std::cmp::Reverse(group.len()));
    let first = *groups.iter().flatten().chain(&kept_open).next()?;
    let list = |nodes: &[&NodeId]| names(nodes.iter().copied());
    let verb =
        |nodes: &[&NodeId], one: &'static str, many: &'static str| if nodes.len() == 1 { one } else { many };
    if !without.is_empty() {
        let (nodes, have) = (list(&without), verb(&without, "has", "have"));
        return Some(Advice::new(
            &format!("{nodes} {have} no ZooKeeper credentials"),
            format!("set coordination.auth_file on {nodes} to match {first}, and restart taskd there"),
        ));
    }
    if !older.is_empty() {
        let (nodes, run) = (list(&older), verb(&older, "runs", "run"));
        return Some(Advice::new(
            &format!("{nodes} {run} a release that does not report whether it has credentials"),
            format!("upgrade {nodes}, and set coordination.auth_file to match {first}"),
        ));
    }
    if let [most, others @ ..] = &groups[..]
        && !others.is_empty()
    {
        let others = names(others.iter().flatten().copied());
        return Some(Advice::new(
            &format!("the credentials of {others} differ from those of {}", list(most)),
            format!("copy the coordination.auth_file file from {first} to {others}, and restart taskd there"),
        ));
    }
    if !kept_open.is_empty() {
        let (nodes, set) = (list(&kept_open), verb(&kept_open, "sets", "set"));
        return Some(Advice::new(
            &format!("{nodes} {set} coordination.acl = \"open\""),
            format!("remove that setting on {nodes}, and restart taskd there"),
        ));
    }
    if !nodes.away.is_empty() {
        let away: Vec<_> = nodes.away.iter().collect();
        let (nodes, are) = (list(&away), verb(&away, "is", "are"));
        return Some(Advice::new(
            &format!("{nodes} {are} offline and may have no ZooKeeper credentials"),
            format!(
                "start {nodes} with the same coordination.auth_file as {first}; if a node will not \
                 return, run taskd node forget NODE"
            ),
        ));
    }
    None
}

/// Reason why the ACLs of the cluster's data were not changed, or only in part.
#[derive(Debug, thiserror::Error)]
pub enum ProtectError {
    /// A node would lose access to the data. Nothing was changed.
    #[error("nothing was changed: {0}")]
    Obstacle(String),
    /// There is no cluster below this root.
    #[error("no cluster found under {0}: check --coordination HOSTS/ROOT")]
    NoCluster(String),
    /// The ACLs of some znodes could not be changed.
    #[error(transparent)]
    Access(#[from] AccessError),
    /// The cluster's record could not be written.
    #[error("failed to write the cluster record")]
    Record(#[source] WriteError),
}

impl From<CallError> for ProtectError {
    fn from(error: CallError) -> Self {
        Self::Access(error.into())
    }
}

/// Restricts the cluster's data to clients with the credentials in `options`. Rejected if any node has different credentials or
/// none. Calls `on_progress` with the progress.
///
/// # Errors
/// See [`ProtectError`]. A repeated call resumes where this one stopped.
///
/// # Cancel safety
/// Safe: protected znodes remain protected.
pub async fn protect(
    link: &Link,
    options: &coord::Options,
    on_progress: impl FnMut(Changed) + Send,
) -> Result<Changed, ProtectError> {
    let layout = Layout::of(options);
    let members = list_members(link, &layout, Arc::default()).await?;
    let known = link.get(&layout.nodes()).await?;
    let known: KnownNodes =
        known.map(|node| decode_or_default(&layout.nodes(), &node.data)).unwrap_or_default();
    let away = known.absent().into_iter().map(|absent| absent.node).collect();
    if let Some(obstacle) = obstacle(&Nodes { members: members.values().collect(), away }) {
        return Err(ProtectError::Obstacle(obstacle.to_string()));
    }
    let ours = fingerprint(options);
    if members.values().any(|member| member.credentials != ours) {
        let obstacle = "these credentials differ from those of the nodes: pass a node's configuration file with --config";
        return Err(ProtectError::Obstacle(obstacle.to_owned()));
    }
    set_access(link, &layout, Access::Credentials, on_progress).await
}

/// Lets every client of the ensemble use the cluster's data, until [`protect`] is called. Required before nodes revert to a
/// release or a configuration without credentials. Calls `on_progress` with the progress.
///
/// # Errors
/// See [`ProtectError`]. A repeated call resumes where this one stopped.
///
/// # Cancel safety
/// Safe: unprotected znodes remain unprotected.
pub async fn unprotect(
    link: &Link,
    options: &coord::Options,
    on_progress: impl FnMut(Changed) + Send,
) -> Result<Changed, ProtectError> {
    set_access(link, &Layout::of(options), Access::Everybody, on_progress).await
}

/// Applies `access` to the cluster's record, then notifies all members to use it for new znodes, and then applies it to the
/// existing znodes.
pub(crate) async fn set_access(
    link: &Link,
    layout: &Layout,
    access: Access,
    on_progress: impl FnMut(Changed) + Send,
) -> Result<Changed, ProtectError> {
    let path = layout.cluster();
    link.set_access(&path, access).await?;
    link.learn_access().await?;
    for _ in 0..CONTENDED_MAX {
        let Some(node) = link.get(&path).await? else {
            return Err(ProtectError::NoCluster(layout.root().to_owned()));
        };
        // The write triggers the members' watches even if the content is unchanged.
        let data = with_access(&node.data, access);
        let ops = vec![Op::Set { path: path.clone(), data: data.clone(), version: Some(node.stat.version) }];
        let write = Write { ops, read_back: ReadBack::Data { path: path.clone(), data }, undo: Undo::Keep };
        match link.write(write, link.call_deadline()).await {
            Ok(_) => return Ok(change_access(link, layout, access, on_progress).await?),
            Err(WriteError::Rejected { reason: Rejection::BadVersion, .. }) => {}
            Err(error) => return Err(ProtectError::Record(error)),
        }
    }
    Err(ProtectError::Record(WriteError::Unknown))
}

/// Returns the cluster's record `data`, updated to show whether an operator has removed the protection.
fn with_access(data: &[u8], access: Access) -> Vec<u8> {
    let Ok(mut record) = serde_json::from_slice::<Map<String, Value>>(data) else { return data.to_vec() };
    match access {
        Access::Everybody => record.insert(OPENED.to_owned(), true.into()),
        Access::Credentials => record.remove(OPENED),
    };
    encode(&record)
}

/// Protects the cluster's data on the leader, and retries until that succeeds or an operator removes the protection. Does nothing
/// if the data is already protected.
pub(crate) async fn protect_until_done(link: Link, layout: Layout) {
    match open_node(&link, &layout).await {
        Ok(None) => return,
        Ok(Some(path)) => tracing::debug!(%path, "znode is accessible to every ZooKeeper client"),
        Err(error) => tracing::debug!(%error, "cannot check whether the cluster's data is protected"),
    }
    tracing::info!("every node has ZooKeeper credentials; protecting the cluster's data");
    loop {
        match set_access(&link, &layout, Access::Credentials, |_| {}).await {
            Ok(Changed { changed, .. }) => {
                tracing::info!(changed, "the cluster's data is now accessible only with the credentials");
                return;
            }
            Err(ProtectError::Access(AccessError::Overruled)) => return,
            Err(error) => {
                tracing::warn!(
                    error = text::with_causes(&error),
                    "cannot protect the cluster's data; retrying"
                );
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node: &str, level: u32, credentials: Option<&str>) -> Member {
        Member {
            sequence: 1,
            path: String::new(),
            node: node.parse().unwrap(),
            incarnation: proto::Incarnation::from_u128(1),
            address: String::new(),
            labels: BTreeMap::new(),
            version: String::new(),
            level,
            credentials: credentials.map(str::to_owned),
            tls: None,
        }
    }

    #[test]
    fn nodes_that_would_be_locked_out_are_named() {
        type Node = (&'static str, u32, Option<&'static str>);
        let rows: [(&[Node], &[&str], Option<&str>); 10] = [
            (&[("n1", 2, None), ("n2", 1, None)], &["n3"], None),
            (&[("n1", 2, Some("a")), ("n2", 2, Some("a"))], &[], None),
            (
                &[("n1", 2, Some("a")), ("n2", 2, None), ("n3", 2, None)],
                &[],
                Some("n2 and n3 have no ZooKeeper credentials"),
            ),
            (&[("n1", 2, Some("a")), ("n2", 1, None)], &[], Some("n2 runs a release that does not report")),
            (
                &[("n1", 2, Some("b")), ("n2", 2, Some("a")), ("n3", 2, Some("a"))],
                &[],
                Some(
                    "the credentials of n1 differ from those of n2 and n3: copy the \
                     coordination.auth_file file from n2 to n1",
                ),
            ),
            (
                &[("n1", 2, Some("a")), ("n2", 2, Some("open"))],
                &[],
                Some("n2 sets coordination.acl = \"open\""),
            ),
            (&[("n1", 2, Some("open")), ("n2", 2, None)], &[], Some("n2 has no ZooKeeper credentials")),
            (&[("n1", 2, Some("a"))], &["n2"], Some("n2 is offline and may have no ZooKeeper credentials")),
            (&[("n1", 2, Some("a")), ("n2", 2, None)], &["n3"], Some("n2 has no ZooKeeper credentials")),
            (&[], &["n1"], None),
        ];
        for (members, away, expected) in rows {
            let members: Vec<_> =
                members.iter().map(|(node, level, credentials)| member(node, *level, *credentials)).collect();
            let away = away.iter().map(|node| node.parse().unwrap()).collect();
            let found = obstacle(&Nodes { members: members.iter().collect(), away });
            let matches = match (&found, expected) {
                (Some(found), Some(expected)) => found.starts_with(expected) && found.contains(": "),
                (found, expected) => found.is_none() && expected.is_none(),
            };
            assert!(matches, "{members:?}: {found:?} instead of {expected:?}");
        }
    }

    #[test]
    fn a_fingerprint_tells_passwords_apart_and_keeps_them() {
        let of = |password: &str| {
            let auth = Some(("digest".to_owned(), password.as_bytes().to_vec()));
            fingerprint(&coord::Options { auth, ..coord::Options::new("h", "/r") }).unwrap()
        };
        assert_eq!((of("u:a"), of("u:a").len()), (of("u:a"), 4));
        assert_ne!(of("u:a"), of("u:b"));
        assert_eq!(fingerprint(&coord::Options::new("h", "/r")), None);
    }

    #[test]
    fn the_wish_of_an_operator_is_kept_in_the_record() {
        let before = br#"{"uuid":"x","format":2,"restored_from":"y"}"#;
        let opened = with_access(before, Access::Everybody);
        assert_eq!([is_opened(before), is_opened(&opened)], [false, true]);
        let after = with_access(&opened, Access::Credentials);
        let read = |data: &[u8]| serde_json::from_slice::<Value>(data).unwrap();
        assert_eq!(read(&after), read(before));
    }
}
