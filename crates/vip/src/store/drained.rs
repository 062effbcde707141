//! Drained nodes, which hold no service.

use std::collections::BTreeMap;

use config_store::error::{CONTENDED_MAX, stale};
use coord::{Op, ReadBack, Undo, Write};
use proto::NodeId;
use proto::vip::Drained;

use super::{DOCUMENT_BYTES_MAX, ReadError, Store, StoreError, document};

/// Upper bound on the nodes that are drained at the same time, including names that no node has.
pub const DRAINED_MAX: usize = 1_000;

impl Store {
    /// Returns the nodes that operators have drained, so that they hold no service.
    ///
    /// # Errors
    /// See [`ReadError`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn drained(&self) -> Result<BTreeMap<NodeId, Drained>, ReadError> {
        let path = self.layout.drained();
        let node = self.link.get(&path).await?;
        Ok(document::drained(&path, node.as_ref())?.map(|found| found.value).unwrap_or_default())
    }

    /// Drains a node, so that it holds no service until [`undrain`](Self::undrain). Returns false if the node was drained
    /// already; the first reason is kept then. At most [`DRAINED_MAX`] nodes can be drained.
    ///
    /// # Errors
    /// See [`StoreError`].
    ///
    /// # Cancel safety
    /// The node is drained or not.
    pub async fn drain(&self, node: &NodeId, drained: Drained) -> Result<bool, StoreError> {
        self.change_drained(|nodes| {
            let new = !nodes.contains_key(node);
            if new {
                nodes.insert(node.clone(), drained.clone());
            }
            new
        })
        .await
    }

    /// Allows a drained node to hold services again. Returns false if it was not drained.
    ///
    /// # Errors
    /// See [`StoreError`].
    ///
    /// # Cancel safety
    /// The node is undrained or not.
    pub async fn undrain(&self, node: &NodeId) -> Result<bool, StoreError> {
        self.change_drained(|nodes| nodes.remove(node).is_some()).await
    }

    pub(crate) async fn change_drained(
        &self,
        mut change: impl FnMut(&mut BTreeMap<NodeId, Drained>) -> bool,
    ) -> Result<bool, StoreError> {
        let path = self.layout.drained();
        for _ in 0..CONTENDED_MAX {
            let Some(node) = self.link.get(&path).await? else {
                self.link.ensure(&path).await?;
                continue;
            };
            let mut nodes =
                document::drained(&path, Some(&node))?.map(|found| found.value).unwrap_or_default();
            let before = nodes.len();
            if !change(&mut nodes) {
                return Ok(false);
            }
            if nodes.len() > DRAINED_MAX && nodes.len() > before {
                return Err(StoreError::TooMany { path, max: DRAINED_MAX });
            }
            let data = document::encode(&nodes);
            if data.len() > DOCUMENT_BYTES_MAX {
                return Err(StoreError::TooLarge { path, bytes: data.len(), max: DOCUMENT_BYTES_MAX });
            }
            let set = Op::Set { path: path.clone(), data: data.clone(), version: Some(node.stat.version) };
            let read_back = ReadBack::Data { path: path.clone(), data };
            let write = Write { ops: vec![set], read_back, undo: Undo::Keep };
            match self.link.write(write, self.link.call_deadline()).await {
                Ok(_) => return Ok(true),
                Err(error) if stale(&error) => {}
                Err(source) => {
                    return Err(StoreError::Write { what: format!("change {path}"), source });
                }
            }
        }
        Err(StoreError::Contended { path })
    }
}
