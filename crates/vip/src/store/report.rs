//! Reports of the nodes.

use std::collections::BTreeMap;

use config_store::error::{CONTENDED_MAX, stale};
use coord::{CallFailure, Mode, Op, ReadBack, Undo, Write, WriteError};
use proto::NodeId;
use proto::vip::NodeReport;

use super::{DOCUMENT_BYTES_MAX, Garbage, ReadError, Store, StoreError, document};

impl Store {
    /// Returns the reports of all nodes with a session. A report that cannot be decoded is returned as an error. The reports may
    /// be slightly out of date, which can only delay a takeover.
    ///
    /// # Errors
    /// The coordination service did not respond.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn reports(&self) -> Result<BTreeMap<NodeId, Result<NodeReport, Garbage>>, ReadError> {
        let names = match self.link.children(&self.layout.vip_nodes()).await {
            Ok(names) => names,
            Err(error) if error.failure == CallFailure::NoNode => Vec::new(),
            Err(error) => return Err(error.into()),
        };
        let nodes: Vec<NodeId> = names.iter().filter_map(|name| name.parse().ok()).collect();
        let paths: Vec<String> = nodes.iter().map(|node| self.layout.vip_node(node)).collect();
        let read = futures::future::try_join_all(paths.iter().map(|path| self.link.get(path))).await?;
        let mut reports = BTreeMap::new();
        for ((node, path), read) in nodes.into_iter().zip(&paths).zip(read) {
            match document::report(path, &node, read.as_ref()) {
                Ok(Some(found)) => drop(reports.insert(node, Ok(found.value))),
                Ok(None) => {}
                Err(garbage) => drop(reports.insert(node, Err(garbage))),
            }
        }
        Ok(reports)
    }

    /// Writes this node's report, which exists for as long as the session. Calls must not overlap: of two concurrent calls,
    /// either may win.
    ///
    /// # Errors
    /// See [`StoreError`]. `NotOurs` lasts until the session of this node's earlier daemon, or of another node with the same
    /// name, has expired.
    ///
    /// # Cancel safety
    /// The report is written or not.
    pub async fn put_report(&self, report: &NodeReport) -> Result<(), StoreError> {
        let path = self.layout.vip_node(&report.node);
        let data = document::encode(report);
        if data.len() > DOCUMENT_BYTES_MAX {
            return Err(StoreError::TooLarge { path, bytes: data.len(), max: DOCUMENT_BYTES_MAX });
        }
        for _ in 0..CONTENDED_MAX {
            let (op, read_back) = match self.link.exists(&path).await? {
                None => {
                    let mode = Mode::Ephemeral;
                    let op = Op::Create { path: path.clone(), data: data.clone(), mode };
                    (op, ReadBack::OwnEphemeral { path: path.clone() })
                }
                Some(stat) if stat.ephemeral_owner == Some(self.link.session_id()) => {
                    let version = Some(stat.version);
                    let op = Op::Set { path: path.clone(), data: data.clone(), version };
                    (op, ReadBack::Data { path: path.clone(), data: data.clone() })
                }
                Some(stat) => {
                    let owner = stat.ephemeral_owner.map_or("none".into(), |owner| owner.to_string());
                    return Err(StoreError::NotOurs { path, owner });
                }
            };
            // A late write needs no undo: the next call replaces the report, and it expires with the session.
            let write = Write { ops: vec![op], read_back, undo: Undo::Keep };
            match self.link.write(write, self.link.call_deadline()).await {
                Ok(_) => return Ok(()),
                Err(error) if stale(&error) => {}
                Err(source) => {
                    return Err(StoreError::Write { what: format!("write {path}"), source });
                }
            }
        }
        Err(StoreError::Contended { path })
    }

    /// Deletes the report of `node`, if this session wrote it.
    ///
    /// # Errors
    /// See [`StoreError`].
    ///
    /// # Cancel safety
    /// The report is deleted or not.
    pub async fn remove_report(&self, node: &NodeId) -> Result<(), StoreError> {
        let path = self.layout.vip_node(node);
        let ours = self.link.exists(&path).await?;
        let Some(stat) = ours.filter(|stat| stat.ephemeral_owner == Some(self.link.session_id())) else {
            return Ok(());
        };
        let delete = Op::Delete { path: path.clone(), version: Some(stat.version) };
        let read_back = ReadBack::Gone { path: path.clone() };
        let write = Write { ops: vec![delete], read_back, undo: Undo::Keep };
        match self.link.write(write, self.link.call_deadline()).await {
            Ok(_) | Err(WriteError::Rejected { reason: coord::Rejection::NoNode, .. }) => Ok(()),
            Err(source) => Err(StoreError::Write { what: format!("remove {path}"), source }),
        }
    }
}
