//! Changes of TLS state in ZooKeeper: the ephemeral znodes `<root>/tls/_c_<uuid>-z-<revision>`.
//!
//! A member record never changes, so a reload publishes an update that overrides it. Updates never change either, and are
//! read only once. A member's highest revision applies. Updates of former members are ignored until their session expires.

use std::collections::BTreeMap;
use std::sync::Arc;

use coord::{CallError, CallFailure, Mode, Op, ReadBack, Undo, Write, WriteError};

use super::TlsState;
use crate::calls::{CONTENDED_MAX, Calls};
use crate::record::{decode, encode};
use crate::view::Member;

/// The published updates, by znode name. `None` represents an update that cannot be decoded.
#[derive(Clone, Debug, Default)]
pub(crate) struct Updates(BTreeMap<String, Option<Arc<TlsState>>>);

/// Reason why a TLS state was not published.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PublishError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// Returns the start of the names of a member's updates: the name of its member znode without the sequence.
fn prefix(member_path: &str) -> &str {
    let name = member_path.rsplit('/').next().unwrap_or_default();
    name.trim_end_matches(|letter: char| letter.is_ascii_digit())
}

impl Updates {
    /// Returns the updates of the member at `path`, oldest first.
    fn of(&self, path: &str) -> impl Iterator<Item = (&String, &Option<Arc<TlsState>>)> {
        let prefix = prefix(path).to_owned();
        self.0.range(prefix.clone()..).take_while(move |(name, _)| name.starts_with(&prefix))
    }

    /// Returns the current state of a member, or `None` if it has published none that this release can decode.
    pub(crate) fn state(&self, member: &Member) -> Option<Arc<TlsState>> {
        self.of(&member.path).last().map_or(&member.tls, |(_, state)| state).clone()
    }
}

impl Calls {
    /// Reads the updates that are not in `known`. Call this before listing the members: in the other order, a member that
    /// leaves in between would appear with the outdated state of its record.
    pub(crate) async fn tls_updates(&self, mut known: Updates) -> Result<Updates, CallError> {
        let dir = self.layout.tls();
        for _ in 0..CONTENDED_MAX {
            let names = match self.link.children(&dir).await {
                Err(CallError { failure: CallFailure::NoNode, .. }) => Vec::new(),
                listed => listed?,
            };
            known.0.retain(|name, _| names.binary_search(name).is_ok());
            for name in &names {
                if !known.0.contains_key(name)
                    && let Some(node) = self.link.get(&format!("{dir}/{name}")).await?
                {
                    known.0.insert(name.clone(), decode(&node.data).ok().map(Arc::new));
                }
            }
            // Otherwise an update has been replaced since the listing.
            if known.0.len() == names.len() {
                return Ok(known);
            }
        }
        let failure = CallFailure::Other("the child znodes keep changing".into());
        Err(CallError { operation: "list", path: dir, failure })
    }

    /// Replaces this member's updates in `known` by one with `state`, in one transaction.
    pub(crate) async fn publish_tls(&self, state: &TlsState, known: &Updates) -> Result<(), PublishError> {
        let (dir, prefix) = (self.layout.tls(), prefix(&self.member.path));
        let former: Vec<_> = known.of(&self.member.path).map(|(name, _)| name).collect();
        let revision = former.last().and_then(|name| name.strip_prefix(prefix)?.parse::<u32>().ok());
        // Zero-padded, so that names sort by revision.
        let path = format!("{dir}/{prefix}{:010}", u64::from(revision.unwrap_or(0)) + 1);
        let deletes = former.iter().map(|name| Op::Delete { path: format!("{dir}/{name}"), version: None });
        let create = Op::Create { path: path.clone(), data: encode(state), mode: Mode::Ephemeral };
        self.write_tls(deletes.chain([create]).collect(), ReadBack::OwnEphemeral { path }).await
    }

    /// Notifies all nodes that members conflict.
    pub(crate) async fn announce_tls_conflict(&self) -> Result<(), PublishError> {
        let (path, data) = (self.layout.tls(), encode(&(&self.options.node, self.options.clock.wall().0)));
        let set = Op::Set { path: path.clone(), data: data.clone(), version: None };
        self.write_tls(vec![set], ReadBack::Data { path, data }).await
    }

    async fn write_tls(&self, ops: Vec<Op>, read_back: ReadBack) -> Result<(), PublishError> {
        // Created on demand, because a cluster without TLS never needs it.
        self.link.ensure(&self.layout.tls()).await?;
        let write = Write { ops, read_back, undo: Undo::Keep };
        self.link.write(write, self.options.coord.call_deadline).await?;
        Ok(())
    }
}
