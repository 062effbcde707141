//! Taking a service again in a new session, if no other node has taken it in between.

use config_store::error::{CONTENDED_MAX, stale};
use coord::{Mode, Op, ReadBack, Undo, Write, WriteError};
use serde::Serialize;
use uuid::Uuid;

use super::{Holder, ReadError, Store, TakeError, TakeRejection, Taken, Term, document};

/// The content of `term` after a tenure was resumed. It keeps the ID of the take, so that the holder recognizes its term even if
/// it never learned the outcome of an earlier attempt. Readers ignore `resume`, which makes the content unique to each write.
#[derive(Serialize)]
struct ResumedTerm {
    #[serde(flatten)]
    term: Term,
    resume: Uuid,
}

impl Store {
    /// Makes this session the holder of a service that an earlier session of the same daemon has taken, and whose wait is over.
    /// An existing `holder` of that daemon is replaced without a vacancy. `member` is the path of this session's member node, and
    /// `resume` is a random ID for this call.
    ///
    /// # Errors
    /// [`TakeError::Refused`] if the term belongs to another take or is gone. After any other error, the service may have been
    /// resumed, and the call can be repeated with the same `taken`, also in a later session.
    ///
    /// # Cancel safety
    /// As after such an error.
    pub(crate) async fn resume(
        &self,
        taken: Taken,
        holder: &Holder,
        member: &str,
        resume: Uuid,
    ) -> Result<Taken, TakeError> {
        let term = Term::Held { node: taken.node.clone(), take: taken.take, grace: taken.grace };
        let data = document::encode(&ResumedTerm { term, resume });
        let (holder_path, term_path) =
            (self.layout.vip_holder(&taken.service), self.layout.vip_term(&taken.service));
        for _ in 0..CONTENDED_MAX {
            // The term is read first. Every take changes its version, so the write cannot delete the holder of a later take.
            let version = self.own_term_version(&taken).await?;
            let old = self.link.get(&holder_path).await.map_err(ReadError::from)?;
            let mut ops = vec![Op::Check { path: member.to_owned(), version: 0 }];
            match document::holder(&holder_path, old.as_ref()) {
                Ok(None) => {}
                Ok(Some(old))
                    if (&old.value.node, old.value.incarnation) == (&holder.node, holder.incarnation) =>
                {
                    ops.push(Op::Delete { path: holder_path.clone(), version: Some(old.version) });
                }
                Ok(Some(_)) | Err(_) => return Err(TakeError::Refused(TakeRejection::Held)),
            }
            ops.extend([
                Op::Create {
                    path: holder_path.clone(),
                    data: document::encode(holder),
                    mode: Mode::Ephemeral,
                },
                Op::Set { path: term_path.clone(), data: data.clone(), version: Some(version) },
            ]);
            let read_back = ReadBack::Data { path: term_path.clone(), data: data.clone() };
            let sent = self.clock.now();
            // A holder that is created too late stays, because it keeps other nodes away until the next call replaces it.
            match self.link.write(Write { ops, read_back, undo: Undo::Keep }, self.link.call_deadline()).await
            {
                Ok(_) => return Ok(Taken { term_version: coord::next_version(version), sent, ..taken }),
                // The old session has expired, or another write came first.
                Err(error @ WriteError::Rejected { op: 1.., .. }) if stale(&error) => {}
                Err(WriteError::Rejected { reason, .. }) => return Err(TakeError::Failed(reason)),
                Err(WriteError::Unknown) => return Err(TakeError::Unknown),
                Err(WriteError::Ended(ended)) => return Err(TakeError::Ended(ended)),
            }
        }
        Err(TakeError::Unknown)
    }

    /// Returns the version of the service's term if it still belongs to `taken`. The version is higher than the recorded one if
    /// the response to an earlier attempt to resume was lost.
    async fn own_term_version(&self, taken: &Taken) -> Result<i32, TakeError> {
        let node = self.link.get(&self.layout.vip_term(&taken.service)).await.map_err(ReadError::from)?;
        let term = document::term(node.as_ref()).ok_or(TakeError::Refused(TakeRejection::NoTerm))?;
        let is_own = matches!(term.value, Term::Held { take, .. } if take == taken.take)
            && term.version.wrapping_sub(taken.term_version) >= 0;
        if is_own { Ok(term.version) } else { Err(TakeError::Refused(TakeRejection::Overtaken)) }
    }
}
