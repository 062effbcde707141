//! The modeled coordination service: one virtual IP's documents, and sessions.

use std::collections::BTreeMap;
use std::time::Duration;

use uuid::Uuid;

use crate::holder::Assigned;
use crate::store::Term;

/// The server's state of a session.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) node: usize,
    /// The number of times that the session was renewed. An expiry that was scheduled before the latest renewal is ignored.
    pub(super) heard: u64,
    pub(super) alive: bool,
}

#[derive(Debug)]
pub(super) struct HolderNode {
    pub(super) node: usize,
    pub(super) session: u64,
    pub(super) take: Uuid,
}

/// The sessions and documents.
#[derive(Debug)]
pub(super) struct Service {
    pub(super) sessions: BTreeMap<u64, Session>,
    pub(super) assignment: Option<Assigned>,
    pub(super) mark: i64,
    pub(super) holder: Option<HolderNode>,
    pub(super) term: (i32, Term),
}

/// The document that has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Doc {
    Assignment,
    Holder,
    Term,
}

impl Service {
    pub(super) fn new() -> Self {
        let term = (0, Term::Free { node: None, release: None });
        Self { sessions: BTreeMap::new(), assignment: None, mark: 0, holder: None, term }
    }

    /// `multi` [check assignment, create holder, set term]. Returns the previous term and the recorded grace.
    pub(super) fn take(
        &mut self,
        session: u64,
        version: i32,
        grace: Duration,
        take: Uuid,
        name: &proto::NodeId,
    ) -> Result<(Term, Duration), String> {
        if self.assignment.as_ref().is_none_or(|assigned| assigned.version != version) {
            return Err("the assignment has another version".to_owned());
        }
        if self.holder.is_some() {
            return Err("there is a holder".to_owned());
        }
        let found = self.term.1.clone();
        let grace = match &found {
            Term::Free { .. } => grace,
            Term::Held { .. } | Term::Unknown => grace.max(self.term.1.wait()),
        };
        let node = self.sessions.get(&session).map_or(0, |session| session.node);
        self.holder = Some(HolderNode { node, session, take });
        self.term = (self.term.0 + 1, Term::Held { node: name.clone(), take, grace });
        Ok((found, grace))
    }

    /// `multi` [delete holder, set term free], or [delete holder, check term]. Returns whether it succeeded.
    pub(super) fn release(&mut self, term_version: i32, free: bool, name: &proto::NodeId) -> bool {
        if self.holder.is_none() || self.term.0 != term_version {
            return false;
        }
        self.holder = None;
        if free {
            self.term = (self.term.0 + 1, Term::Free { node: Some(name.clone()), release: None });
        }
        true
    }

    /// `multi` [delete the node's old holder, create holder, set term], if the term still belongs to `take`. Returns true if it does.
    pub(super) fn resume(&mut self, node: usize, session: u64, take: Uuid) -> bool {
        let is_own = matches!(self.term.1, Term::Held { take: held, .. } if held == take)
            && self.holder.as_ref().is_none_or(|holder| holder.node == node);
        if is_own {
            self.holder = Some(HolderNode { node, session, take });
            self.term.0 += 1;
        }
        is_own
    }

    /// A lease's probe: [check holder version 0, check term].
    pub(super) fn proves(&self, term_version: i32) -> bool {
        self.holder.is_some() && self.term.0 == term_version
    }

    /// Expires a session, and returns whether it held the service.
    pub(super) fn expire(&mut self, session: u64) -> bool {
        if let Some(known) = self.sessions.get_mut(&session) {
            known.alive = false;
        }
        self.holder.take_if(|holder| holder.session == session).is_some()
    }
}
